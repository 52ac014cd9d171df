"""An update in place is noticed, and no process with other code starts."""

import socket
import threading
from pathlib import Path

import pytest

from bflnode.node.workers import code_stamp as stamps
from bflnode.node.workers.code_stamp import code_stamp
from bflnode.node.workers.handle import WorkerError
from bflnode.node.workers.launcher_client import LauncherClient
from bflnode.node.workers.start import worker_starter


@pytest.fixture
def module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A source file of a package that stands for the installation."""
    path = tmp_path / "installed" / "inner" / "module.py"
    path.parent.mkdir(parents=True)
    path.write_text("release = 1\n")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(stamps, "_PACKAGES", ("installed",))
    return path


def test_only_other_source_code_changes_the_stamp(module: Path) -> None:
    first = code_stamp()
    module.unlink()
    assert code_stamp() != first
    module.write_text("release = 1\n")
    module.with_suffix(".pyc").touch()
    assert code_stamp() == first
    module.write_text("release = 10\n")
    assert code_stamp() != first


async def test_no_worker_starts_after_an_update_in_place(module: Path, tmp_path: Path) -> None:
    start = worker_starter()
    module.write_text("release = 10\n")
    with pytest.raises(WorkerError, match="starts no worker process: restart the node"):
        await start(tmp_path / "socket", tmp_path / "log")


def test_a_launcher_that_does_not_know_the_request_has_other_code(tmp_path: Path) -> None:
    def hang_up() -> None:
        with listener.accept()[0] as connection:
            connection.recv(1000)

    with socket.create_server(str(tmp_path / "s"), family=socket.AF_UNIX) as listener:
        (thread := threading.Thread(target=hang_up)).start()
        assert not LauncherClient(tmp_path / "s").has_installed_code()
        thread.join()
