"""`architecture = "gam"` at each entry point: its defaults, its refusals, and where it is the default."""

import numpy as np
import pytest

from bflnode.consensus.chain.sum_terms import Method
from bflnode.fl.data.samples import load_shard
from bflnode.fl.engines import engine_for
from bflnode.fl.models.model_file import ModelDescription
from bflnode.fl.sums.gam.budget import MAX_ROUNDS, MIN_ROUNDS
from bflnode.node.actions.publishing.drafting import draft_task
from bflnode.node.config.home import Home, HomeError
from bflnode.node.experiments.task import expand_task
from bflnode.node.membership.founding.network_file import NetworkFile, founding_task
from bflnode.node.models.model_files import content_id, with_description
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.guarantee import privacy_text, rounds_share
from bflnode.node.privacy.ledger import Event
from bflnode.node.task_profile import task_profile
from bflnode.node.tasks.default_model import with_table_model
from bflnode.node.tasks.entry_points import PUBLISHED
from bflnode.node.tasks.publish import build_draft
from bflnode.node.tasks.task_file import parse_settings
from bflnode.node.testnets.trial_task import read_trial
from bflnode.node.workers.aggregation.sum_planning import sum_task
from tests.node.command_line import complaint, run
from tests.node.tasks.test_sums import NUMERIC, SCHEMA, drafted, table

GAM = {"architecture": "gam"}


@pytest.mark.parametrize("settings", [{}, {"schema": NUMERIC}, {"shared_noise": True}, {"secure_aggregation": True}])
def test_gam_is_private_and_has_ten_rounds_by_default(tmp_path, settings):
    body = drafted(tmp_path, GAM | settings).body

    assert (body.terms.sums.method, body.terms.epsilon_milli, body.specification.rounds) == (Method.GAM, 2000, 10)
    assert body.terms.sums.is_masked == bool(settings.keys() & {"shared_noise", "secure_aggregation"})
    assert "Newton" not in privacy_text(body.terms)
    assert task_profile(body.specification, body.terms).scales_sums == ("shared_noise" not in settings)


@pytest.mark.parametrize("rounds", [MIN_ROUNDS, 10, MAX_ROUNDS])
def test_a_site_is_charged_the_engines_share_of_each_round(tmp_path, rounds):
    task = drafted(tmp_path, GAM | {"rounds": rounds})
    engine = engine_for(sum_task(task.body.specification, task.body.terms, lambda _: task.schema))
    shares = [rounds_share(task.body.terms, rounds, [number]) for number in range(1, rounds + 1)]

    assert shares == [engine.budget_share(number) for number in range(1, rounds + 1)]
    assert sum(shares) == pytest.approx(1)


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"epsilon": 0}, "is always differentially private"),
        ({"initial": "model.safetensors"}, "with initial, because it builds its basis functions"),
        ({"solver": "newton"}, "with solver, because it has its own solver"),
        ({"solver": "gradient"}, "with solver, because it has its own solver"),
        ({"training.learning_rate": 0.1}, "training.learning_rate, because .* no local gradient steps"),
        ({"momentum": 0.5}, "momentum, because .* no local gradient steps"),
        ({"min_steps": 5}, "min_steps"),
        ({"local_training": "regularised"}, "local_training"),
        ({"combination": "median"}, "no models that could be compared"),
        ({"rounds": MIN_ROUNDS - 1}, f"rounds below {MIN_ROUNDS}, because it fits its pairs"),
        ({"rounds": MAX_ROUNDS + 1}, "further rounds only add noise"),
        ({"select": "loss"}, "only its last round's model is calibrated"),
        ({"depth": 3}, "depth is only for"),
        ({"schema": None}, "is for tables"),
        ({"analysis": "logistic"}, "trains no model"),
    ],
)
def test_settings_that_gam_cannot_honour_are_refused_with_the_reason(tmp_path, settings, reason):
    with pytest.raises(HomeError, match=reason):
        drafted(tmp_path, GAM | settings)


def test_experiments_refuse_gam_instead_of_taking_gradient_steps():
    experiment = {"name": "x", "data": {"kind": "sites"}, "task": GAM | {"schema": SCHEMA}}
    with pytest.raises(HomeError, match=r'architecture = "gam" is for tasks on sums.*bflnode testnet run'):
        expand_task(experiment, default_clients=3)


def test_a_gam_model_is_evaluated_but_starts_no_training(tmp_path):
    task = drafted(tmp_path, GAM)
    about = ModelDescription(content_id(task.files[0]), task.model.id, ("no", "yes"), task.schema.decode())
    (tmp_path / "model").write_bytes(with_description(task.files[0], about))

    assert drafted(tmp_path, {"schema": None, "evaluate": "model"}).body.terms.sums.method is Method.EVALUATE
    with pytest.raises(HomeError, match="training cannot continue from gam"):
        drafted(tmp_path, {"initial": "model"})


@pytest.mark.parametrize(
    ("settings", "rows", "expected"),
    [
        ({}, 5_000, ("gam", 10)),
        ({}, None, ("gam", 10)),
        ({"rounds": 12, "schema": NUMERIC, "shared_noise": True}, 5_000, ("gam", 12)),
        ({}, 4_999, ("linear", 8)),
        ({"architecture": "linear"}, 5_000, ("linear", 8)),
        ({"rounds": 3}, 5_000, ("linear", 3)),
        ({"epsilon": 0}, 5_000, ("linear", 15)),
        ({"training.epochs": 2}, 5_000, ("linear", 15)),
        ({"schema": SCHEMA | {"classes": {f"c{n}": [n] for n in range(21)}}}, 5_000, ("linear", 15)),
    ],
)
def test_a_large_table_gets_gam_unless_it_is_refused(tmp_path, settings, rows, expected):
    task = build_draft(with_table_model(parse_settings(table(settings)), PUBLISHED, rows), tmp_path).body.specification

    assert (task.architecture.partition("/")[0], task.rounds) == expected


def trial(place, name, rows, *flags):
    """The folder of a trial with two sites on a table of so many rows."""
    values = np.random.default_rng(0).normal(size=(rows, 2)).round(4)
    file = place / f"{rows}.csv"
    file.write_text("a,b,ill\n" + "".join(f"{a},{b},{'yes' if a > b else 'no'}\n" for a, b in values))
    done = run("testnet", "init", "-o", place / name, "--data", file, "--outcome", "ill", "-v", 2, *flags)
    assert done.exit_code == 0, done.output
    return place / name


def kind_of(specification):
    return specification.architecture.partition("/")[0]


@pytest.mark.slow
@pytest.mark.parametrize(("rows", "kind"), [(5_000, "gam"), (4_999, "linear")])
def test_a_trial_knows_its_rows_and_its_folder_keeps_the_model(short_path, rows, kind):
    made = trial(short_path, "net", rows)

    assert kind_of(Home(made / "node0").load_genesis().tasks[0].specification) == kind
    assert read_trial(made).settings({})["architecture"] == kind


@pytest.mark.slow
def test_a_requester_and_founders_estimate_the_rows(short_path):
    made = trial(short_path, "net", 1_000)
    stated = {key: value for key, value in read_trial(made).table.items() if key != "architecture"}

    def published(participants, **changes):
        settings = parse_settings(stated | {"reward": 1, "participants": participants} | changes)
        return kind_of(draft_task(Home(made / "node0"), settings, made).body.specification)

    def founded(rows):
        network = NetworkFile.model_validate(stated | {"founders": ["a", "b"]})
        return kind_of(founding_task(network, made, 2, rows=rows).body.specification)

    assert (published(8), published(12), published(2, schema=SCHEMA)) == ("linear", "gam", "gam")
    assert (founded(4_999), founded(5_000)) == ("linear", "gam")


@pytest.mark.slow
def test_a_trials_seed_decides_its_split_but_not_its_secrets(short_path):
    names = {"first": (), "again": (), "other": ("--seed", 2)}
    first, again, other = (
        [Home(made / f"node{index}") for index in range(2)]
        for made in (trial(short_path, name, 300, *flags) for name, flags in names.items())
    )

    def test_rows(homes):
        return {row.tobytes() for home in homes for row in load_shard(home.shard).test.inputs}

    def commitment(home):
        store = DatasetStore.of(home)
        return store.commitment(bytes(32), store.describe(Event.COUNT, *store.names()))

    assert test_rows(first) == test_rows(again) != test_rows(other)
    assert commitment(first[0]) != commitment(again[0])


@pytest.mark.slow
def test_images_cannot_have_gam(short_path):
    assert "is for tables" in complaint(run("testnet", "init", "-o", short_path / "images", "--architecture", "gam"), 1)
