"""Peer connections use BBR where the kernel permits it, and `doctor` names the setting where it does not."""

import socket
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from bflnode.node.diagnosis import congestion
from bflnode.node.diagnosis.checks import CheckResult
from bflnode.node.p2p.transport import congestion as tcp_options
from bflnode.node.p2p.transport.congestion import tune_socket
from tests.partitions import namespaces

CONNECT = """
import subprocess, trio
from tests.node.networks import networks

async def main():
    async with networks(2) as [(first, _), (second, _)]:
        await first.dial(second.addresses[0])
        subprocess.run(["ss", "-Hti", "state", "established"], check=True)

trio.run(main)
"""


@pytest.mark.slow
@pytest.mark.parametrize(("route", "expected"), [("reno", "bbr"), ("lock reno", "reno")])
def test_both_ends_use_bbr_unless_the_kernel_refuses(route: str, expected: str) -> None:
    try:
        namespaces.require_permission()
    except namespaces.NotPermitted as error:
        pytest.skip(str(error))
    if "bbr" not in (congestion.KERNEL_SETTINGS / "tcp_available_congestion_control").read_text().split():
        pytest.skip("this kernel has not loaded BBR")
    script = f'ip link set lo up && ip route replace local 127.0.0.1 dev lo congctl {route} && exec "$0" -c "$1"'
    command = namespaces.unshare_command(["env", "PYTHONPATH=.", "sh", "-c", script, sys.executable, CONNECT])
    words = subprocess.check_output(command, text=True, cwd=Path(__file__).parents[4]).split()
    assert [word for word in words if word in ("bbr", "reno")] == [expected, expected]


async def test_the_kernel_may_hold_more_unsent_data_than_trio_allows() -> None:
    async with trio.SocketStream(trio.socket.socket()) as connection:
        before = connection.getsockopt(socket.IPPROTO_TCP, tcp_options.TCP_NOTSENT_LOWAT)
        tune_socket(connection)
        assert before < connection.getsockopt(socket.IPPROTO_TCP, tcp_options.TCP_NOTSENT_LOWAT) == 128 * 1024


@pytest.mark.parametrize(
    ("default", "allowed", "loaded", "verdict", "text"),
    [
        ("cubic", "reno cubic", "reno cubic", CheckResult.WARNING, "run `modprobe tcp_bbr`, then"),
        ("cubic", "reno cubic", "reno cubic bbr", CheckResult.WARNING, 'allowed_congestion_control="reno cubic bbr"`'),
        ("cubic", "reno cubic bbr", "reno cubic bbr", CheckResult.OK, "TCP uses bbr"),
        ("dctcp", "reno dctcp bbr", "reno dctcp bbr", CheckResult.OK, "TCP uses dctcp"),
    ],
)
def test_doctor_names_the_step_that_permits_bbr(tmp_path, monkeypatch, default, allowed, loaded, verdict, text) -> None:
    monkeypatch.setattr(congestion, "KERNEL_SETTINGS", tmp_path)
    assert list(congestion.congestion_checks()) == []
    (tmp_path / "tcp_congestion_control").write_text(f"{default}\n")
    (tmp_path / "tcp_allowed_congestion_control").write_text(f"{allowed}\n")
    (tmp_path / "tcp_available_congestion_control").write_text(f"{loaded}\n")
    [check] = congestion.congestion_checks()
    assert check.verdict is verdict
    assert text in check.text + check.advice


def test_the_limit_on_unsent_data_follows_the_rate(monkeypatch):
    clock, limits = SimpleNamespace(now_s=0.0), []
    monkeypatch.setattr(tcp_options, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    with socket.socket() as connection:
        limit = tcp_options.UnsentLimit(connection)
        for size_bytes, seconds in [(2**22, 0.001), (2**21, 0.001), (2**21, 0.249), (1000, 0.5), (1000, 0.6)]:
            clock.now_s += seconds
            limit.note_written(size_bytes)
            limits.append(connection.getsockopt(socket.IPPROTO_TCP, tcp_options.TCP_NOTSENT_LOWAT))

    assert limits == [2**21, 2**21, int(2**24 * 0.03), int(2**24 * 0.03), 128 * 1024]
