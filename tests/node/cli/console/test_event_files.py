"""TensorBoard reads what verbs write for it."""

import sys
from pathlib import Path

import pytest
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

from bflnode.client import read_runs
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.types import Hash
from bflnode.node.config.home import Home
from bflnode.node.journal import Journal
from tests.consensus.harness import Harness
from tests.node.command_line import complaint, run
from tests.node.stored_homes import home_of

FILE = """
name = "tiny"
rounds = 2
clients = 2
[data]
samples = 80
[training]
epochs = 1
[[methods]]
name = "fedavg"
"""


def shown(folder: Path) -> dict[str, list[tuple[int, float]]]:
    """What TensorBoard draws of a run: steps and values by name."""
    events = EventAccumulator(str(folder))
    events.Reload()
    return {
        name: [(event.step, round(event.value, 4)) for event in events.Scalars(name)]
        for name in events.Tags()["scalars"]
    }


@pytest.fixture
def home(tmp_path: Path) -> Home:
    harness = Harness(actors=1)
    harness.block()
    return home_of(tmp_path / "home", harness)


def test_each_task_of_a_journal_is_a_run_and_what_is_written_again_counts_once(tmp_path: Path, home: Home) -> None:
    journal, task, other = Journal(home.rounds), Hash(b"\1" * 32), Hash(b"\2" * 32)
    journal.update(Slot(task, 1, 0), post_accuracy=0.25, loss=2.0)
    journal.update(Slot(task, 1, 1), post_accuracy=0.5)
    journal.update(Slot(other, 1, 0), post_accuracy=0.125)
    command = ("journal", "--home", home.root, "--tensorboard", tmp_path / "events")
    assert run(*command).exit_code == 0
    journal.update(Slot(task, 2, 0), post_accuracy=0.75)

    assert run(*command).exit_code == 0

    assert shown(tmp_path / "events" / f"task-{'01' * 6}") == {
        "loss": [(1, 2.0)],
        "post_accuracy": [(1, 0.5), (2, 0.75)],
    }
    assert shown(tmp_path / "events" / f"task-{'02' * 6}") == {"post_accuracy": [(1, 0.125)]}


def test_an_experiment_writes_every_round_of_its_runs(tmp_path: Path) -> None:
    (tmp_path / "file.toml").write_text(FILE)
    ended = run(
        *("experiment", "run", tmp_path / "file.toml", "-o", tmp_path / "tiny", "--tensorboard", tmp_path / "events")
    )
    assert ended.exit_code == 0, ended.output

    (only,) = read_runs(tmp_path / "tiny")
    measured = [(entry["number"], round(entry["post_accuracy"] or 0, 4)) for entry in only.journal()]
    assert len(measured) == 2
    assert shown(tmp_path / "events" / only.name)["post_accuracy"] == measured


def test_without_the_package_a_line_says_how_to_install_it(
    tmp_path: Path, home: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delitem(sys.modules, "bflnode.fl.scoring.event_files", raising=False)
    monkeypatch.setitem(sys.modules, "tensorboard.summary.writer.event_file_writer", None)

    said = complaint(run("journal", "--home", home.root, "--tensorboard", tmp_path / "events"), exit_code=1)

    assert said == "bflnode: event files need TensorBoard: pip install 'bflnode[tensorboard]'\n"


def test_event_files_need_no_torch(tmp_path: Path, home: Home, monkeypatch: pytest.MonkeyPatch) -> None:
    Journal(home.rounds).update(Slot(Hash(b"\1" * 32), 1, 0), loss=2.0)
    monkeypatch.delitem(sys.modules, "bflnode.fl.scoring.event_files", raising=False)
    for name in ("torch", "torch.utils.tensorboard"):
        monkeypatch.setitem(sys.modules, name, None)
    assert run("journal", "--home", home.root, "--tensorboard", tmp_path / "events").exit_code == 0
    [file] = (tmp_path / "events").rglob("*tfevents*")
    assert shown(file.parent) == {"loss": [(1, 2.0)]}
