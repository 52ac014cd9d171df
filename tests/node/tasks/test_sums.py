"""Newton's method, secure aggregation and analyses: defaults, conflicts and consent at each entry point."""

from operator import attrgetter

import pytest
import tomli_w

from bflnode.consensus.chain.sum_terms import Method
from bflnode.consensus.chain.terms import Election
from bflnode.fl.models.model_file import ModelDescription
from bflnode.fl.sums.newton.engine import DEFAULT_ROUNDS
from bflnode.fl.tensors.weights import parse
from bflnode.node.config.home import HomeError
from bflnode.node.membership.founding.genesis import found
from bflnode.node.membership.founding.network_file import draft_for_tables
from bflnode.node.models.model_files import content_id, with_description
from bflnode.node.privacy.policy import load_policies
from bflnode.node.tasks.builder import with_default_participants
from bflnode.node.tasks.publish import build_draft
from bflnode.node.tasks.task_file import nest, parse_settings
from bflnode.node.testnets.folder import load_testnet
from tests.node.command_line import complaint, read, run
from tests.node.membership.founding.founders import agreement, member

SITES = ("east", "north", "south", "west")
COLUMNS = {"pain": {"levels": [0, 1, 2]}, "age": {"centre": 50, "scale": 20}}
SCHEMA = {"target": "ill", "classes": {"no": [0], "yes": [1]}, "columns": COLUMNS}
NUMERIC = {"version": 2, "target": "days", "numeric_target": {"centre": 30, "scale": 20}, "columns": COLUMNS}
IMAGES = {"schema": None, "architecture": "mlp/1x2x2/2"}
MASKED = {"secure_aggregation": True}


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "sites").mkdir()
    rows = "".join(f"{n % 3},{30 + n * 7 % 41},{1 + n * 11 % 59},{n % 2}\n" for n in range(90))
    for site in SITES:
        (tmp_path / "sites" / f"{site}.csv").write_text("pain,age,days,ill\n" + rows)
    return tmp_path


def table(settings):
    whole = {"name": "study", "reward": 0, "schema": SCHEMA, **settings}
    return nest({key: value for key, value in whole.items() if value is not None})


def drafted(folder, settings):
    return build_draft(parse_settings(table(settings)), folder)


def initialised(folder, flags):
    result = run("testnet", "init", "-o", folder / "net", *flags.replace("SITES", str(folder / "sites")).split())
    assert result.exit_code == 0, result.output
    homes = load_testnet(folder / "net").homes
    return homes[0], homes[0].load_genesis().tasks[0]


@pytest.mark.parametrize("schema", [SCHEMA, NUMERIC])
def test_tables_default_to_newton_with_local_noise_from_a_zero_model(folder, schema):
    task = drafted(folder, {"schema": schema})
    terms = attrgetter("sums.method", "sums.is_masked", "epsilon_milli", "election")(task.body.terms)
    assert (*terms, task.body.specification.rounds) == (Method.NEWTON, False, 2000, Election.STAKE, DEFAULT_ROUNDS)
    assert not any(tensor.any() for tensor in parse(task.files[0], task.model.table).values())


@pytest.mark.parametrize(
    ("settings", "is_masked"),
    [
        ({}, True),
        ({"schema": SCHEMA, "solver": "newton"}, True),
        ({"participants": 2}, False),
        ({"min_participants": 2}, False),
        ({"secure_aggregation": False}, False),
        ({"pay": "shapley", "validation": "sites/east.csv"}, False),
    ],
)
def test_exact_sums_are_masked_wherever_that_is_possible(folder, settings, is_masked):
    task = drafted(folder, {"schema": NUMERIC, "epsilon": 0, "participants": 3} | settings)
    assert (task.body.terms.sums.method, task.body.terms.sums.is_masked) == (Method.NEWTON, is_masked)


@pytest.mark.parametrize(
    "settings",
    [
        {"training.epochs": 1},
        {"training.learning_rate": 0.3},
        {"architecture": "mlp"},
        {"initial": "start"},
        {"probe": "sites/east.csv"},
        {"election": "cacc"},
        {"rule": "prior-rows"},
        {"combination": "median"},
        {"clusters": 2},
        {"solver": "gradient"},
        {"epsilon": 0},
    ],
)
def test_settings_of_gradient_steps_turn_off_newtons_method(folder, settings):
    (folder / "start").write_bytes(drafted(folder, {}).files[0])
    assert drafted(folder, settings).body.terms.sums is None


def test_a_drafted_network_file_uses_newton(folder):
    (folder / "schema.toml").write_text(tomli_w.dumps({"schema": SCHEMA}))
    agreed = agreement(folder, draft_for_tables(folder / "schema.toml", SITES))
    (task,) = found(agreed, [member(agreed.hash, name) for name in SITES]).genesis.tasks
    assert task.terms.sums.method is Method.NEWTON


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        (MASKED, (Method.NEWTON, 4, False)),
        ({"shared_noise": True, "colluders": 3}, (Method.NEWTON, 5, False)),
        (MASKED | IMAGES, (Method.MEAN, 4, True)),
        (MASKED | {"schema": None, "encoder": "resnet18", "classes": ["a", "b"]}, (Method.MEAN, 4, True)),
        ({"analysis": "Logistic"}, (Method.LOGISTIC, 5, True)),
    ],
)
def test_defaults_adapt_to_masks(folder, settings, expected):
    body = drafted(folder, settings).body
    assert body.terms.sums.is_masked
    assert (body.terms.sums.method, body.specification.clients_min, body.terms.waits_for_all) == expected


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        (MASKED | {"clusters": 2}, "clustering needs each site's update"),
        (MASKED | {"election": "cacc"}, "electing cluster centroids needs"),
        (MASKED | {"combination": "krum"}, "robust aggregation needs"),
        (MASKED | {"pay": "shapley"}, "contribution evaluation needs"),
        (MASKED | {"participants": 2}, "at least 3 sites"),
        (MASKED | {"participants": 65}, "at most 64"),
        ({"colluders": 2}, "colluders needs secure aggregation"),
        ({"shared_noise": True, "epsilon": 0}, "no noise to share"),
        ({"shared_noise": True} | IMAGES, "is for tables"),
        ({"solver": "newton", "training.epochs": 2}, "cannot be combined with training.epochs"),
        ({"schema": NUMERIC, "architecture": "mlp"}, "a numeric target uses Newton's method"),
        ({"analysis": "logistic", "secure_aggregation": False}, "analysis needs secure aggregation"),
        ({"analysis": "logistic", "epsilon": 2}, "uses exact sums"),
        ({"analysis": "logistic", "columns": ["ill"]}, "choose from pain, age"),
        ({"analysis": "logistic", "schema": None}, "is for tables"),
        ({"analysis": "cox"}, "time"),
        ({"analysis": "evaluate"}, "needs a model"),
        ({"evaluate": "sites/east.csv"}, "not a complete safetensors file"),
        ({"columns": ["age"]}, "columns needs analysis or a data dictionary in schema"),
    ],
)
def test_conflicts_are_refused_with_the_reason(folder, settings, reason):
    with pytest.raises(HomeError, match=reason):
        drafted(folder, settings)


def test_an_analysis_selects_columns_by_name(folder):
    sums = drafted(folder, {"analysis": "logistic", "columns": ["Age"], "site_effects": False}).body.terms.sums
    assert (sums.columns, sums.has_site_effects) == ((1,), False)


@pytest.mark.parametrize("schema", [SCHEMA, NUMERIC])
def test_shapley_pay_reads_a_table_by_the_schema(folder, schema):
    task = drafted(folder, {"schema": schema, "pay": "shapley", "validation": "sites/east.csv"})
    assert task.body.terms.sums.method is Method.NEWTON
    assert len(task.files[1]) > 90 * (4 * 4 + 8)


def test_an_evaluation_takes_its_inputs_from_the_model_file(folder):
    trained = drafted(folder, {"architecture": "mlp"})
    weights, schema = trained.files
    description = ModelDescription(content_id(weights), trained.model.id, ("no", "yes"), schema.decode())
    (folder / "model").write_bytes(with_description(weights, description))
    assert drafted(folder, {"schema": None, "evaluate": "model"}).files == trained.files
    with pytest.raises(HomeError, match="another schema"):
        drafted(folder, {"schema": SCHEMA | {"clip": 3}, "evaluate": "model"})
    _, task = initialised(folder, f"--sites SITES --evaluate {folder}/model")
    assert (task.terms.sums.method, task.specification.initial_model.hex()) == (Method.EVALUATE, description.id)


@pytest.mark.parametrize(
    ("settings", "sites", "expected"),
    [({}, 4, 4), ({}, 9, 9), ({"analysis": "describe"}, 9, 9), ({"participants": 5}, 4, 5)],
)
def test_expected_participants_follow_the_network(settings, sites, expected):
    assert with_default_participants(parse_settings(table(settings)), sites).participants == expected


def test_an_analysis_needs_consent_which_the_testnet_flag_gives(folder):
    home, task = initialised(folder, "--sites SITES --target ill --time days --columns age --analysis cox")
    assert (task.terms.sums.method, task.specification.clients_min) == (Method.COX, 4)
    assert load_policies(home)["shard"].exact
    join = ("join", folder / "net" / "genesis.json", "--home", home.root, "--yes")
    assert "consent with --exact" in complaint(run(*join), 1)
    assert "each site's size, means and counts" in " ".join(run(*join, "--exact").stdout.split())
    (folder / "sites" / "network.toml").write_text('analysis = "describe"')
    refused = run("testnet", "init", "-o", folder / "other", "--sites", folder / "sites", "--target", "ill")
    assert "consent with --analysis describe" in complaint(refused, 1)


def test_founders_who_share_noise_become_peers_without_consent_to_analyses(folder):
    home, task = initialised(folder, "--sites SITES --target days --exclude ill --shared-noise --colluders 2")
    policy = load_policies(home)["shard"]
    assert (task.specification.classes, task.terms.sums.shares_noise) == (1, True)
    assert (len(policy.peers), policy.min_colluders, policy.exact) == (3, 2, False)


def test_a_dry_run_states_price_visibility_and_warnings(folder):
    home, task = initialised(folder, "-v 3 --samples 300 --secure-aggregation")
    assert (task.terms.sums.method, task.specification.deadlines.reveal_ms) == (Method.MEAN, 180_000)
    settings = {"rounds": 201, "times.training": 3600, "pay": "shapley", "validation": "sites/east.csv", "valued": 1}
    (folder / "task.toml").write_text(tomli_w.dumps(table(settings)))
    plan = read("task", "publish", folder / "task.toml", "--dry-run", "--home", home.root)
    assert (plan["cost"], plan["participants"]) == (200_000, [3, 3, 20])
    assert plan["visibility"].startswith("validators and participants see each site's sums over its rows, with noise")
    assert "tasks.longest_round is 3600" in plan["notes"][0]
    assert "valued = 1 of 201 rounds" in plan["notes"][1]


def test_the_founding_tasks_treasury_does_not_count_as_a_member(folder):
    home, _ = initialised(folder, "--sites SITES --target ill --time days --columns age --analysis cox")
    warnings = []
    for participants in (4, 3):
        (folder / "task.toml").write_text(tomli_w.dumps(table({"analysis": "describe", "participants": participants})))
        notes = read("task", "publish", folder / "task.toml", "--dry-run", "--home", home.root)["notes"]
        warnings.append([note for note in notes if "raise participants" in note])
    assert warnings == [[], ["Warning: the network has 4 members. If more than 3 have data, raise participants."]]
