"""The task that `architecture = "trees"` publishes, and the settings that it refuses."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.sum_terms import Method
from bflnode.consensus.chain.terms import terms_faults, terms_in_force, tree_version, unsupported_term
from bflnode.fl.models.model_file import ModelDescription
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.config.home import HomeError
from bflnode.node.models.model_files import content_id, with_description
from bflnode.node.tasks.publish import build_draft
from bflnode.node.tasks.roles import missing_indicator_warnings
from bflnode.node.tasks.task_file import nest, parse_settings
from tests.node.command_line import complaint, run


def schema(numbers=2, classes=2):
    columns = {f"x{at}": {} for at in range(numbers)}
    if classes == 1:
        return {"target": "y", "numeric_target": {"centre": 5}, "columns": columns}
    return {"target": "y", "classes": {f"c{at}": [at] for at in range(classes)}, "columns": columns}


def drafted(folder, **settings):
    given = {"name": "t", "reward": 1, "architecture": "trees", "schema": schema(), **settings}
    return build_draft(parse_settings(nest({key: one for key, one in given.items() if one is not None})), folder)


@pytest.mark.parametrize("classes", [1, 2, 5])
def test_the_defaults_are_masked_and_exact(tmp_path, classes):
    task = drafted(tmp_path, schema=schema(classes=classes)).body
    assert task.specification.architecture == f"trees/1x1x2/{classes}/49x6"
    assert (task.specification.rounds, task.specification.learning_rate_micro) == (50, 250_000)
    assert (task.terms.sums.method, task.terms.sums.is_masked, task.terms.epsilon_milli) == (Method.TREES, True, 0)


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"epsilon": 2}, "has no differential privacy, because noise removes"),
        ({"shared_noise": True}, "has no differential privacy"),
        ({"secure_aggregation": False}, "needs secure aggregation, because"),
        ({"schema": None}, "is for tables"),
        ({"initial": "earlier.safetensors"}, "cannot be combined with initial"),
        ({"solver": "newton"}, "cannot be combined with solver"),
        ({"compression": "int8"}, "cannot be combined with compression"),
        ({"training.epochs": 2}, "cannot be combined with training.epochs"),
        ({"server_optimiser": "adam"}, "cannot be combined with server_optimiser"),
        ({"pay": "shapley"}, "contribution evaluation needs each site's update"),
        ({"combination": "median"}, "robust aggregation needs each site's update"),
        ({"participants": 2}, "at least 3 sites"),
        ({"rounds": 1}, "rounds below 2"),
        ({"rounds": 1001}, "rounds above 1000"),
        ({"training.learning_rate": 2}, "learning_rate above 1"),
        ({"analysis": "describe"}, "trains no model"),
        ({"architecture": "linear", "depth": 3}, "depth is only for"),
        ({"architecture": "trees/1x1x2/2/9x6"}, "write trees, or trees/1x1x2/2/49x6"),
        ({"schema": schema(classes=21)}, "at most 20 classes"),
    ],
)
def test_other_settings_are_refused_with_the_reason(tmp_path, settings, reason):
    with pytest.raises(HomeError, match=reason):
        drafted(tmp_path, **settings)


@pytest.mark.parametrize(("columns", "classes"), [(347, 2), (95, 5), (25, 20)])
def test_the_documented_size_limits_hold_and_the_advice_works(tmp_path, columns, classes):
    slow = {"links.client_mbit": 5}
    largest, small = (drafted(tmp_path, schema=schema(count, classes), **slow).body for count in (columns, 2))
    assert largest.specification.deadlines.available_ms > small.specification.deadlines.available_ms
    with pytest.raises(HomeError, match="the limit is 32 MiB: set depth = 5"):
        drafted(tmp_path, schema=schema(columns + 1, classes))
    drafted(tmp_path, schema=schema(columns + 1, classes), depth=5)


def test_consensus_refuses_trees_with_noise_without_masks_or_before_edition_5(tmp_path):
    task = drafted(tmp_path).body
    changed = replace(task.terms, epsilon_milli=2000, sums=replace(task.terms.sums, is_masked=False))
    faults = {fault.field for fault in terms_faults(task.specification, changed)}
    assert faults == {"terms.epsilon_milli", "terms.sums.is_masked"}
    assert (unsupported_term(task.terms, rules_of(4)), unsupported_term(task.terms, rules_of(5))) == ("sums.method", "")


@pytest.mark.parametrize("epsilon", [None, 1])
def test_a_finished_model_can_be_evaluated(tmp_path, epsilon):
    trained, table = drafted(tmp_path, rounds=4, depth=2), Schema.from_document(schema())
    weights, model = trained.files[0], trained.body.specification.architecture
    about = ModelDescription(content_id(weights), model, table.class_names, table.to_bytes().decode())
    (tmp_path / "m.safetensors").write_bytes(with_description(weights, about))
    task = drafted(tmp_path, architecture=None, schema=None, evaluate="m.safetensors", epsilon=epsilon).body
    assert (task.terms.sums.method, task.specification.architecture) == (Method.EVALUATE, "trees/1x1x2/2/3x2")


def test_only_edition_6_has_the_second_version(tmp_path):
    task = drafted(tmp_path).body
    old, new = (terms_in_force(task.terms, rules_of(edition)) for edition in (5, 6))
    assert (tree_version(old), tree_version(new)) == (1, 2)
    assert [unsupported_term(new, rules_of(edition)) for edition in (5, 6)] == ["sums.version", ""]
    assert not list(terms_faults(task.specification, new))
    for name, value in {"version": 3, "stages": 1, "plan": new.schema}.items():
        changed = replace(new, sums=replace(new.sums, **{name: value}))
        assert [fault.field for fault in terms_faults(task.specification, changed)] == [f"terms.sums.{name}"]


DICTIONARY = {"schema": {"columns": {"x0": {}, "x1": {}, "y": {}}}, "outcome": "y"}


@pytest.mark.parametrize(("given", "inputs"), [(DICTIONARY, 4), ({"schema": schema()}, 2)])
def test_missing_numbers_get_an_indicator_or_a_warning(tmp_path, given, inputs):
    settings = parse_settings({"name": "t", "reward": 1, "architecture": "trees", **given})
    task = build_draft(settings, tmp_path)
    assert Schema.from_bytes(task.schema).features == inputs
    assert ("missing value of x0, x1" in str(missing_indicator_warnings(task.settings))) == (inputs == 2)


def test_a_model_is_evaluated_with_its_own_indicators_although_the_task_names_the_dictionary(tmp_path):
    common = {"name": "t", "reward": 1, **DICTIONARY}
    trained = build_draft(parse_settings(common | {"architecture": "trees"}), tmp_path)
    weights, model = trained.files[0], trained.body.specification.architecture
    about = ModelDescription(content_id(weights), model, ("y",), trained.schema.decode())
    (tmp_path / "m.safetensors").write_bytes(with_description(weights, about))
    scoring = build_draft(parse_settings(common | {"evaluate": "m.safetensors"}), tmp_path)
    assert scoring.schema == trained.schema


@pytest.mark.slow
def test_a_testnet_with_too_few_nodes_names_the_option_that_helps(tmp_path):
    (table := tmp_path / "rows.csv").write_text(
        "a,event\n" + "".join(f"{n * 37 % 301 / 7},{n % 2}\n" for n in range(300))
    )
    command = ("testnet", "init", "--data", table, "--outcome", "event", "--architecture", "trees", "--epsilon", 0)
    assert "with --validators 3" in complaint(run(*command, "--validators", 2, "-o", tmp_path / "net"), 1)
    assert run(*command, "--validators", 3, "-o", tmp_path / "net").exit_code == 0
