"""The process descriptors behave like those of CPython's wrappers."""

import os
import signal
import subprocess

import pytest

from bflnode.storage import system_calls
from bflnode.storage.known_process import find_locker
from bflnode.storage.system_calls import pidfd_open, pidfd_send_signal


def test_a_signal_reaches_the_process_only_while_it_lives():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        descriptor = pidfd_open(process.pid)
        pidfd_send_signal(descriptor, signal.SIGKILL)

    assert (process.returncode, os.get_inheritable(descriptor)) == (-signal.SIGKILL, False)
    with pytest.raises(ProcessLookupError):
        pidfd_send_signal(descriptor, 0)
    os.close(descriptor)


@pytest.mark.skipif(not hasattr(os, "pidfd_open"), reason="this Python has no wrapper to compare with")
@pytest.mark.parametrize("pid", [0, -1, 2**31 - 1, 2**32 + 1, 2**64 + 1])
def test_an_invalid_id_raises_the_same_error_as_in_cpython(pid):
    with pytest.raises((OSError, OverflowError)) as expected:
        os.pidfd_open(pid)
    with pytest.raises(expected.type):
        pidfd_open(pid)


def test_a_lock_holder_is_found_and_stopped_on_a_kernel_without_pidfd(tmp_path, monkeypatch):
    monkeypatch.setattr(system_calls, "_PIDFD_OPEN", 9999)  # no such call: ENOSYS
    command = ["flock", "--no-fork", tmp_path / "lock", "sh", "-c", "echo; exec cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()

        holder = find_locker(tmp_path / "lock", process.pid)

        assert (holder.pid, holder.wait(0), holder.is_in_our_namespace()) == (process.pid, False, True)
        holder.signal(signal.SIGTERM)
        assert holder.wait()
    assert (process.returncode, holder.wait(0)) == (-signal.SIGTERM, True)
