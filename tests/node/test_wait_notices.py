"""A long wait names its cause without being asked to."""

from threading import Event
from types import SimpleNamespace

from bflnode.node import wait_notices
from bflnode.node.operations import sending
from bflnode.node.queries.reader import Reader
from tests.waiting import DEADLINE_S


def test_a_wait_for_a_round_says_so_on_standard_error(monkeypatch, capsys):
    due, with_elapsed = Event(), wait_notices.with_elapsed
    monkeypatch.setattr(wait_notices, "NOTICE_S", 0)
    monkeypatch.setattr(wait_notices, "with_elapsed", lambda *line: (with_elapsed(*line), due.set())[0])
    task = {"id": "t", "name": "digits", "rounds": 5, "round": 3, "status": "running"}
    node = SimpleNamespace(task=lambda _: task, round=lambda *_: due.wait(DEADLINE_S) and {"status": "settled"})
    assert Reader.wait_for_round(node, 2) == {"status": "settled"}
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

    assert sending.wait_for_block(SimpleNamespace(tx=tx), "ab12") == {"id": "ab12", "status": "included", "height": 7}
