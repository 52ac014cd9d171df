import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

from bflnode.storage import home_lock
from bflnode.storage.errors import InUseError, StorageError
from bflnode.storage.home_lock import HomeLock, find_holder, is_node, running_pid
from tests.containers import in_container

HOLDER = """
import sys
from pathlib import Path
from bflnode.storage.home_lock import HomeLock
lock = HomeLock(Path(sys.argv[1]))
print("held", flush=True)
sys.stdin.read()
"""


FINDER = """
import sys
from pathlib import Path
from bflnode.storage.home_lock import find_holder, running_pid
home = Path(sys.argv[1])
print(find_holder(home, running_pid(home)).pid)
"""


@contextmanager
def holding(command: Sequence[str]) -> Iterator[subprocess.Popen[str]]:
    """A process that runs `HOLDER`."""
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "held\n"
        yield process
        process.kill()


@pytest.fixture
def holder(tmp_path: Path) -> Iterator[subprocess.Popen[str]]:
    """A second process that holds the lock of `tmp_path`."""
    with holding([sys.executable, "-c", HOLDER, str(tmp_path)]) as process:
        yield process


def test_a_second_process_is_told_which_process_uses_the_home(tmp_path: Path, holder: subprocess.Popen[str]) -> None:
    with pytest.raises(InUseError) as caught:
        HomeLock(tmp_path)
    assert caught.value.path == tmp_path
    assert caught.value.cause == f"this home is in use by process {holder.pid}"


def test_the_pid_of_a_running_node_is_found_without_disturbing_it(
    tmp_path: Path, holder: subprocess.Popen[str]
) -> None:
    assert running_pid(tmp_path) == holder.pid
    with pytest.raises(InUseError):
        HomeLock(tmp_path)


def test_a_killed_process_leaves_no_lock_behind(tmp_path: Path, holder: subprocess.Popen[str]) -> None:
    holder.kill()
    holder.wait()
    assert (tmp_path / "lock").read_text() == f"{holder.pid}\n"
    assert running_pid(tmp_path) is None
    with HomeLock(tmp_path):
        assert running_pid(tmp_path) == os.getpid()


def test_a_node_is_told_from_a_command_that_uses_its_home(tmp_path: Path) -> None:
    for said in (True, False):
        with HomeLock(tmp_path, is_node=said):
            assert running_pid(tmp_path) == os.getpid()
            assert is_node(tmp_path, os.getpid()) is said


@pytest.mark.parametrize("is_held_by_node", [True, False])
def test_a_node_waits_for_a_command_that_uses_its_home_and_nobody_waits_for_a_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_held_by_node: bool
) -> None:
    holder, pauses = HomeLock(tmp_path, is_node=is_held_by_node), count(1)
    monkeypatch.setattr(home_lock, "PATIENCE_S", 1e9)
    monkeypatch.setattr(home_lock.time, "sleep", lambda _: holder.release() if next(pauses) == 20 else None)
    with pytest.raises(InUseError):
        HomeLock(tmp_path)
    if is_held_by_node:
        with pytest.raises(InUseError):
            HomeLock(tmp_path, is_node=True)
    else:
        HomeLock(tmp_path, is_node=True).release()


def test_released_lock_can_be_taken_again_and_releasing_twice_is_harmless(tmp_path: Path) -> None:
    lock = HomeLock(tmp_path / "new" / "home")
    lock.release()
    lock.release()
    assert running_pid(tmp_path / "new" / "home") is None
    HomeLock(tmp_path / "new" / "home").release()


def test_home_that_does_not_exist_has_no_running_node(tmp_path: Path) -> None:
    assert running_pid(tmp_path / "nowhere") is None


def test_home_that_is_a_file_is_an_error_that_says_so(tmp_path: Path) -> None:
    (tmp_path / "home").write_text("a file")
    with pytest.raises(StorageError, match="home"):
        HomeLock(tmp_path / "home")


def test_lock_held_without_a_pid_is_an_error_not_a_wrong_answer(
    tmp_path: Path, holder: subprocess.Popen[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(home_lock, "PATIENCE_S", 0.1)
    (tmp_path / "lock").write_bytes(b"")
    with pytest.raises(StorageError, match="no pid"):
        running_pid(tmp_path)


def test_whoever_has_locked_a_home_has_time_to_write_down_its_pid(
    tmp_path: Path, holder: subprocess.Popen[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses = count(1)

    def pause(_: float) -> None:
        if next(pauses) % (2 * home_lock.ATTEMPTS) == 0:
            (tmp_path / "lock").write_text(f"{holder.pid}\n")

    monkeypatch.setattr(home_lock, "time", SimpleNamespace(sleep=pause, monotonic=lambda: 0.0))
    (tmp_path / "lock").write_bytes(b"")
    assert running_pid(tmp_path) == holder.pid
    (tmp_path / "lock").write_bytes(b"")
    with pytest.raises(InUseError, match=f"in use by process {holder.pid}"):
        HomeLock(tmp_path)


def test_the_holder_is_found_by_its_lock_and_not_by_the_id_in_the_file(
    tmp_path: Path, holder: subprocess.Popen[str]
) -> None:
    with subprocess.Popen(["sleep", "20"]) as bystander:
        (tmp_path / "lock").write_text(f"{bystander.pid}\n")  # as a container's node does whose id is another's here
        found = find_holder(tmp_path, bystander.pid)
        assert found is not None
        assert found.pid == holder.pid
        with pytest.raises(InUseError, match=f"in use by process {holder.pid}\\. Try again when that command"):
            HomeLock(tmp_path)
        bystander.kill()


def test_an_id_that_no_process_can_have_finds_the_holder_too(tmp_path: Path, holder: subprocess.Popen[str]) -> None:
    for text in ("0", "9" * 30):
        (tmp_path / "lock").write_text(text)
        found = find_holder(tmp_path, int(text))
        assert found is not None
        assert found.pid == holder.pid


def test_a_holder_that_has_ended_is_none_also_when_another_process_has_taken_the_lock(
    tmp_path: Path, holder: subprocess.Popen[str]
) -> None:
    holder.kill()
    holder.wait()
    assert find_holder(tmp_path, holder.pid) is None
    with HomeLock(tmp_path):
        assert find_holder(tmp_path, holder.pid) is None


def test_a_holder_in_a_container_gets_the_signal_and_nobody_else(tmp_path: Path) -> None:
    # A shell first, so that the holder's id is none of the first few, which nobody could signal.
    script = 'for _ in $(seq 40); do /bin/true; done; "$0" -c "$1" "$2"; :'
    with holding(in_container("sh", "-c", script, sys.executable, HOLDER, str(tmp_path))) as container:
        pid = running_pid(tmp_path)
        assert pid is not None
        found = find_holder(tmp_path, pid)
        assert found is not None
        assert found.pid != pid
        assert not found.is_in_our_namespace()
        found.signal(signal.SIGTERM)
        assert found.wait(60)
        assert container.wait(60) == 0
    assert running_pid(tmp_path) is None


def test_a_holder_outside_a_container_is_not_signalled_from_inside(
    tmp_path: Path, holder: subprocess.Popen[str]
) -> None:
    asked = subprocess.run(
        in_container(sys.executable, "-c", FINDER, str(tmp_path)), capture_output=True, text=True, check=False
    )

    assert f"in use by process {holder.pid} of another container or machine, or of another user" in asked.stderr
    assert "Stop it there" in asked.stderr


@pytest.mark.skipif(os.geteuid() != 0, reason="only root may become another user")
def test_root_finds_a_holder_whose_files_it_may_not_see_and_other_users_may_not_signal_it(short_path: Path) -> None:
    def program(*rights: str, text: str) -> list[str]:
        return ["setpriv", *rights, sys.executable, "-P", "-c", text, str(short_path)]

    def ask(*rights: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(program(*rights, text=FINDER), capture_output=True, text=True, check=False)

    short_path.chmod(0o777)
    other, third = (("--reuid", user, "--regid", user, "--clear-groups") for user in ("65534", "65533"))
    if subprocess.run(program(*other, text="import bflnode.storage"), capture_output=True, check=False).returncode:
        pytest.skip(f"no other user can run {sys.executable}")
    with holding(program(*other, text=HOLDER)) as holder:
        assert ask("--bounding-set=-sys_ptrace").stdout == f"{holder.pid}\n"  # as root is in a container
        assert "or of another user. Stop it there" in ask(*third).stderr


def test_a_node_waits_half_a_minute_for_a_slow_command(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    command, pauses = HomeLock(tmp_path), []

    def pause_a_second(_: float) -> None:
        pauses.append(1)
        if len(pauses) == 30:
            command.release()

    monkeypatch.setattr(home_lock, "time", SimpleNamespace(sleep=pause_a_second, monotonic=lambda: len(pauses)))
    with HomeLock(tmp_path, is_node=True):
        assert is_node(tmp_path, os.getpid())
