"""A plan gets from a task file, a network file or `--set` into the task and its files."""

from dataclasses import replace

import pytest
import tomli_w

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.sum_terms import STAGED_VERSION, Method
from bflnode.consensus.chain.terms import plan_id, task_files, unsupported_term
from bflnode.consensus.codec.blob import manifest_of
from bflnode.fl.formulas.plan import Plan
from bflnode.fl.formulas.text import plan_lines
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.cli.console.recipe_settings import parse_assignment
from bflnode.node.config.home import HomeError
from bflnode.node.tasks.publish import build_draft
from bflnode.node.tasks.task_file import parse_settings
from bflnode.node.testnets.folder import load_testnet
from bflnode.node.workers.aggregation.sum_planning import sum_task
from bflnode.storage.blob_store import BlobStore
from tests.fl.formulas.tables import DICTIONARY, FOLDER
from tests.node.command_line import run
from tests.node.tasks.task_files import read_order

ONE = {"analysis": "linear", "formula": "y ~ a * x", "subset": "z > 1"}
SEVERAL = [
    {"analysis": "describe", "columns": ["x"]},
    {"name": "odds", "analysis": "logistic", "formula": "a == q ~ z"},
]


def drafted(folder, **settings):
    document = {"name": "paper", "reward": 1, "schema": DICTIONARY.to_document(), **settings}
    (folder / "task.toml").write_text(tomli_w.dumps(document))
    return build_draft(read_order(folder / "task.toml"), folder)


def test_a_task_file_publishes_its_plan_and_only_the_columns_that_it_uses(tmp_path):
    order = drafted(tmp_path, analyses=SEVERAL)
    specification, terms = order.body.specification, order.body.terms
    files = {manifest_of([content]).id: content for content in order.files}
    assert files[task_files(specification, terms)["plan"]] == order.plan
    assert (terms.sums.method, specification.rounds - terms.sums.stages) == (Method.DESCRIBE, 25)
    assert [one.name for one in sum_task(specification, terms, files.get).analyses()] == ["describe", "odds"]
    assert [column.name for column in Schema.from_bytes(files[terms.schema]).columns] == ["a", "x", "z"]


@pytest.mark.parametrize(
    ("given", "planned"), [("random", "random"), ("none", "none"), (False, "none"), (True, "fixed")]
)
def test_site_effects_reach_the_plan(tmp_path, given, planned):
    order = drafted(tmp_path, **ONE, site_effects=given, participants=10)
    assert Plan.from_bytes(order.plan).analyses[0].site_effects == planned


@pytest.mark.parametrize(
    ("given", "held"),
    [(True, "fixed"), ("fixed", "fixed"), (False, "none"), ("None", "none"), (None, "none"), (" Random ", "random")],
)
def test_site_effects_survive_a_dump_of_the_settings(given, held):
    settings = parse_settings({"name": "paper", "reward": 1, "analysis": "linear", "site_effects": given})
    again = parse_settings(settings.model_dump(by_alias=True, exclude_unset=True))
    assert (settings.site_effects, again.site_effects, again.has_plan) == (held, held, held == "random")


def test_set_takes_site_effects_as_a_boolean_or_a_name():
    assert [parse_assignment(f"site_effects={text}")[1] for text in ("false", "random")] == [False, "random"]


def test_a_chain_before_edition_5_refuses_a_plan(tmp_path):
    terms = drafted(tmp_path, **ONE).body.terms
    terms = replace(terms, sums=replace(terms.sums, version=STAGED_VERSION))
    assert [unsupported_term(terms, rules_of(edition)) for edition in (4, 5)] == ["sums.plan", ""]


def test_complete_rows_is_given_once_for_all_analyses(tmp_path):
    order = drafted(tmp_path, analyses=SEVERAL, complete_rows=True)
    assert [one.complete_rows for one in Plan.from_bytes(order.plan).analyses] == [("x", "z", "a")] * 2


def test_a_plan_that_was_not_read_is_never_taken_for_none(tmp_path):
    body = drafted(tmp_path, **ONE).body
    with pytest.raises(ValueError, match="plan is empty"):
        sum_task(body.specification, body.terms, lambda _: b"")


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        (ONE | {"formula": "y ~ x + exp(z)"}, r"formula: position 9 \(at 'exp\(z\)'\)"),
        ({"formula": "x", "outcome": "y"}, "formula is only for analysis"),
        ({"analyses": SEVERAL, "subset": "z > 1"}, "move it into their tables"),
        ({"analyses": [*SEVERAL, {"name": "third"}]}, "analysis third: analysis: choose from"),
        ({"analyses": [{"formula": "y ~ x"}]}, "analysis: choose from"),
        (ONE | {"weights": {"model": "odds"}}, "weights: name a column"),
        (ONE | {"site_effects": "mixed"}, 'site_effects: write "fixed"'),
    ],
)
def test_mistakes_are_refused_at_publication(tmp_path, settings, reason):
    with pytest.raises(HomeError, match=reason):
        drafted(tmp_path, **settings)


def test_a_testnet_takes_a_formula_and_gives_every_founder_the_plan(tmp_path):
    head, *rows = (line.partition(",") for line in (FOLDER / "rows.csv").read_text().splitlines())
    (tmp_path / "sites").mkdir()
    for site in "123":
        lines = [head[2], *(row[2] for row in rows if row[0] == site)]
        (tmp_path / "sites" / f"site{site}.csv").write_text("\n".join(lines))
    flags = ("--analysis", "linear", "--target", "y", "--set", "formula=a * log(z)", "--set", "subset=x >= 40")
    result = run("testnet", "init", "-o", tmp_path / "net", "--sites", tmp_path / "sites", *flags)
    assert result.exit_code == 0, result.output
    for home in load_testnet(tmp_path / "net").homes:
        plan = Plan.from_bytes(BlobStore(home.blobs).get(plan_id(home.load_genesis().tasks[0].terms)))
        assert plan_lines(plan) == ["linear: linear, y ~ a + log(z) + a:log(z); rows with x >= 40"]
