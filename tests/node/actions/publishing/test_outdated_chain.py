"""No front end creates a task on a chain that needs an upgrade, and a copy of its tasks gets today's defaults."""

from pathlib import Path

import pytest

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.node.actions.errors import OperationError
from bflnode.node.actions.publishing.drafting import draft_task
from bflnode.node.actions.publishing.publish import publish_draft, require_publishable
from bflnode.node.actions.publishing.review import review_draft
from bflnode.node.config.home import Home
from bflnode.node.queries.reader import open_reader
from bflnode.node.studies.earlier_task import read_earlier_task
from bflnode.node.tasks.builder import toml_spelling
from bflnode.node.tasks.outdated import chain_obstacle
from bflnode.node.tasks.task_file import nest, parse_settings
from bflnode.studies import StudyError, connect
from tests.compat.archives import unpack
from tests.node.command_line import complaint, run

OBSTACLE = "this chain has edition 8, whose tasks can give wrong results"


@pytest.fixture
def home(tmp_path, monkeypatch):
    """A stopped site of edition 8. Its task 1 has trained a model on its table, and task 2 is an analysis."""
    monkeypatch.chdir(tmp_path)
    home = Home(unpack("8/calls", tmp_path) / "tables" / "north")
    blobs = set(home.blobs.rglob("*"))
    yield home
    assert set(home.blobs.rglob("*")) == blobs, "a refused task has stored its files"


def test_only_the_latest_edition_takes_a_new_task():
    assert [one for one in range(1, LATEST_EDITION + 1) if not chain_obstacle(one)] == [LATEST_EDITION]


@pytest.mark.parametrize("flag", ["--dry-run", "--yes"])
@pytest.mark.parametrize(
    "source",
    ["task.toml", "1", "2", "--name a --set analysis=describe", "--name a --set evaluate=1"],
    ids=["file", "training again", "analysis again", "analysis", "evaluation"],
)
def test_the_command_names_the_upgrade(home, source, flag):
    Path("task.toml").write_text('name = "a"\narchitecture = "mlp/1x8x8/10"')

    assert OBSTACLE in complaint(run("task", "publish", *source.split(), flag, "--home", home.root), 1)


@pytest.mark.parametrize(
    "call",
    [
        lambda node: node.study("new").describe(),
        lambda node: node.study("new").plan("plan").describe().publish(),
        lambda node: node.retrain(1, name="again"),
    ],
    ids=["analysis", "plan", "retrain"],
)
def test_the_python_api_names_the_upgrade(home, call):
    with pytest.raises(StudyError) as refusal:
        call(connect(home.root))

    assert OBSTACLE in str(refusal.value)


def test_a_draft_for_a_repeated_request_cannot_be_published(home):
    settings = parse_settings({"name": "a", "reward": 0.01, "architecture": "mlp/1x8x8/10"})
    draft = draft_task(home, settings, Path(), may_repeat=True)

    with open_reader(home) as reader:
        plan = review_draft(reader, home, draft)
        assert plan["obstacle"] == chain_obstacle(8)
        with pytest.raises(OperationError, match="needs edition"):
            require_publishable(reader, home, draft, plan)
        with pytest.raises(OperationError, match="needs edition"):
            publish_draft(reader, home, draft)


def copied(home, number, assigned):
    """The draft of `task publish NUMBER` once the chain is upgraded, and its note."""
    with open_reader(home) as reader:
        earlier = read_earlier_task(reader, home, str(number), toml_spelling)
    settings = parse_settings(earlier.settings(assigned) | nest(assigned))
    draft = draft_task(home, settings, Path(), may_repeat=True)
    return draft.body.specification, draft.terms_in_force, earlier.review(draft, assigned)[0]


def test_a_copy_of_an_image_task_keeps_its_choices_and_loses_its_old_defaults(tmp_path):
    home = Home(unpack("6/calls", tmp_path) / "images" / "north")
    specification, terms, note = copied(home, 2, {"seed": 1})

    assert (specification.learning_rate_micro, specification.momentum_permille) == (10_000, 500)
    assert (terms.adapts_clusters, terms.has_group_models, terms.min_steps) == (True, True, 20)
    assert "For clusters, min_steps and shared it had an earlier version's default" in note

    specification, terms, note = copied(home, 2, {"seed": 1, "shared": 0.3})
    assert (specification.shared_permille, terms.has_group_models) == (300, False)
    assert "For clusters and min_steps it had" in note


def test_a_copy_of_a_table_task_is_not_underfitted(tmp_path):
    specification, terms, _ = copied(Home(unpack("7/calls", tmp_path) / "tables" / "north"), 1, {"seed": 1})

    assert (specification.learning_rate_micro, terms.min_steps) == (10_000, 20)


def test_a_testnets_task_with_an_unused_psi_can_be_copied(tmp_path):
    root = next(unpack("8/defaults", tmp_path).rglob("node0"))

    assert copied(Home(root), 0, {"seed": 1})[1].has_group_models
