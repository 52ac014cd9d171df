"""A long wait names its cause without being asked to."""

from threading import Event
from types import SimpleNamespace

import pytest

from bflnode.node.actions import sending, waiting
from bflnode.node.actions.errors import NotReadyError
from bflnode.node.queries.reader import Reader
from bflnode.node.support import wait_notices
from tests.waiting import DEADLINE_S


def test_a_wait_for_a_round_says_so_on_standard_error(monkeypatch, capsys):
    due, with_elapsed = Event(), wait_notices.with_elapsed
    monkeypatch.setattr(wait_notices, "NOTICE_S", 0)
    monkeypatch.setattr(wait_notices, "with_elapsed", lambda *line: (with_elapsed(*line), due.set())[0])
    task = {"id": "t", "name": "digits", "rounds": 5, "round": 3, "status": "running"}
    settled = {"status": "settled", "own": []}
    node = SimpleNamespace(is_running=False, task=lambda _: task, round=lambda *_: due.wait(DEADLINE_S) and settled)
    assert Reader.wait_for_round(node, 2) == settled
    output, errors = capsys.readouterr()
    assert (output, errors.partition(";")[0]) == ("", "waiting for round 2 of task digits, which is in round 3")


def test_a_wait_for_a_block_names_the_transaction_and_its_obstacle(monkeypatch, capsys):
    monkeypatch.setattr(wait_notices, "NOTICE_S", 0)
    monkeypatch.setattr(wait_notices, "interval_s", lambda _: 0.01)
    lines = []

    def tx(reference):
        lines.extend(line.partition(";")[0] for line in capsys.readouterr().err.splitlines())
        is_reported = f"transaction {reference} is waiting for a block, behind nonce 3" in lines
        return {"status": "included" if is_reported else "waiting", "height": 7, "obstacle": "behind nonce 3"}

    node = SimpleNamespace(tx=tx, status=dict)
    assert sending.wait_for_block(node, "ab12") == {"id": "ab12", "status": "included", "height": 7}


def test_a_queued_transaction_names_the_halted_chain_and_does_not_read_as_rejected(monkeypatch):
    monkeypatch.setattr(wait_notices, "NOTICE_S", 0)
    monkeypatch.setattr(wait_notices, "interval_s", lambda _: 0.01)
    monkeypatch.setattr(waiting, "HALT_POLL_S", 0)
    lines, obstacle = [], {"obstacle": "in any wording", "awaited_nonce": 3}
    queued, halted = "queued behind the account's earlier transaction (nonce 3)", "The chain has halted: no quorum"

    def tx(reference):
        is_reported = any(f"{queued}. {halted}" in line for line in lines)
        return {"status": "included" if is_reported else "waiting", "height": 7, **obstacle}

    node = SimpleNamespace(tx=tx, status=lambda: {"is_halted": True, "advice": "no quorum"}, names=dict)
    assert sending.wait_for_block(node, "ab12", DEADLINE_S, lines.append)["status"] == "included"

    clock = iter([0, 0, 2])
    monkeypatch.setattr(sending, "time", SimpleNamespace(monotonic=clock.__next__, sleep=lambda _: None))
    lines.clear()
    with pytest.raises(NotReadyError) as timeout:
        sending.wait_for_block(node, "ab12", 1, lambda _: None)
    assert f"{queued}. It may still be included" in str(timeout.value)
    assert str(timeout.value).endswith(halted)
