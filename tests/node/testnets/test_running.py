"""A run's check of the disk, its report, and its advice after an interrupt."""

import shutil
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from bflnode.fl.support.progress import RecordsToEncode
from bflnode.node.cli.console import output
from bflnode.node.cli.testnets.progress import PlainView
from bflnode.node.config.home import HomeError
from bflnode.node.queries.reader import HomeReader, open_reader
from bflnode.node.testnets import folder, processes, run
from bflnode.node.testnets.homes import make_testnet
from bflnode.node.testnets.running import disk
from bflnode.node.testnets.running.resuming import advising_to_resume, earlier_trial_text
from bflnode.node.testnets.task_series import published_tasks
from bflnode.node.workers.launcher_messages import LauncherError
from tests.node.testnets.auto.trials import created, write_table

OPTIONS = folder.TestnetOptions(validators=2, rounds=20, samples=200)


@pytest.fixture(scope="module")
def net(tmp_path_factory):
    return make_testnet(tmp_path_factory.mktemp("net"), OPTIONS)


@pytest.mark.slow
def test_a_run_that_would_fill_the_disk_is_refused_and_can_be_repeated(short_path, monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=disk.NEARLY_FULL_BYTES))
    with pytest.raises(HomeError, match=r"need about (\S+ MiB) of disk space, and 128.0 MiB are free .* free \1, give"):
        run.run_testnet(short_path / "net", OPTIONS, PlainView())
    folder.require_unused(short_path / "net")


@pytest.mark.slow
def test_a_trials_launcher_imports_torch_only_for_a_task_that_needs_it(short_path, monkeypatch):
    (stand_in := short_path / "site" / "torch").mkdir(parents=True)
    (stand_in / "__init__.py").write_text("raise OSError('no libcudnn.so.9')")
    monkeypatch.setenv("PYTHONPATH", str(stand_in.parent))
    monkeypatch.chdir(short_path)
    monkeypatch.setattr(run, "_run_to_report", lambda _testnet, client, *_: client.is_alive())
    assert run.resume_testnet(created(short_path / "table", *write_table("rows.csv", 300), "-v", 2), PlainView())
    with pytest.raises(LauncherError, match=r"this task needs torch, which .* fails to import \(no libcudnn.so.9\)"):
        run.run_testnet(short_path / "digits", OPTIONS, PlainView())


def test_the_estimate_counts_only_remaining_rounds_and_all_copies_without_links(net, monkeypatch):
    free = disk.needed_bytes(net, 0, is_linked=True) + disk.NEARLY_FULL_BYTES
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=free))
    disk.require_space(net, "")
    monkeypatch.setattr(disk, "can_link", lambda _: False)
    disk.require_space(net, "", settled_rounds=15)
    with pytest.raises(HomeError, match="cannot be hard-linked"):
        disk.require_space(net, "")


def test_a_disk_without_a_size_limit_is_not_full(net, monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=0, total=0))
    assert disk.require_space(net, "").endswith("the disk reports no size limit")
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=0, total=2**30))
    with pytest.raises(HomeError, match="are free"):
        disk.require_space(net, "")


def test_a_failed_report_leaves_the_earlier_one(net, monkeypatch):
    (earlier := net.directory / "report.json").write_text("{}")
    monkeypatch.setattr(processes, "run_child", lambda _, request: Path(request.arguments[1]).write_text("{"))
    with pytest.raises(processes.TestnetError, match="could not be created"):
        run._report(net, None)
    assert earlier.read_text() == "{}"


def test_tasks_published_by_hand_are_not_part_of_a_series(net, monkeypatch):
    with open_reader(net.homes[0]) as reader:
        [first] = reader.tasks()
    later = [{"name": "mine"}, {"name": f"{first['name']}-1"}, {"name": f"{first['name']}-2", "requester": "other"}]
    monkeypatch.setattr(HomeReader, "tasks", lambda _: [first, *(first | one for one in later)])
    assert published_tasks(net) == 2


def test_a_long_encoding_writes_lines_into_a_pipe(monkeypatch, capsys):
    clock = Mock()
    monkeypatch.setattr(output, "time", SimpleNamespace(monotonic=clock))
    with output.reading_bar() as bar:
        for progress in (bar, PlainView().read):
            for second in range(41):
                clock.return_value = second
                progress(100 * second, RecordsToEncode(4000))
            lines = [line.split("  ")[-1] for line in capsys.readouterr().err.splitlines()]
            assert lines == ["1,000 of 4,000 samples encoded", "2,500 of 4,000 samples encoded"]


def test_a_repeated_trial_names_the_earlier_one(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    first, second = Path("my data-trial"), Path("my data-trial-2")
    first.mkdir()
    assert earlier_trial_text(second) == ""
    (first / "testnet.json").touch()
    assert earlier_trial_text(first) == ""
    assert earlier_trial_text(second).endswith("`bflnode testnet resume 'my data-trial'` continues it.")
    (first / "report.json").touch()
    assert earlier_trial_text(second).endswith("my data-trial has an earlier trial.")


def test_an_interrupt_that_leaves_no_testnet_does_not_advise_resuming(tmp_path):
    for place, note in ((None, "was deleted"), (tmp_path, "same command again")):
        with pytest.raises(KeyboardInterrupt, match=note), advising_to_resume(place):
            raise KeyboardInterrupt
