"""A node that replays old blocks leaves their duties alone."""

from types import SimpleNamespace

import pytest
import trio

from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.rounds.duties import RevealModel
from bflnode.node.duties import runner
from bflnode.node.support.clock import now_ms
from tests.node.nodes import opened
from tests.node.privacy.sites import founded

pytestmark = pytest.mark.slow


async def test_the_duty_of_an_old_block_is_neither_attempted_nor_reported(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(runner, "LOOK_AGAIN_S", 0.01)
    async with opened(founded(tmp_path)) as [node]:
        participant, attempts = node.duty_runner, []

        async def refuse_after_the_deadline(duty):
            attempts.append(duty)
            del participant._running[duty]
            raise runner.CannotFulfilError("give up the guarantee")

        async def is_attempted(*, age_ms, left_ms, is_current):
            attempts.clear()
            duty = RevealModel(Slot(bytes(32), 1, 0), bytes(32), now_ms() + left_ms)
            progress = runner._Progress(trio.current_time() + runner.REPLAY_S, deadline_ms=duty.deadline_ms)
            participant._running[duty], participant.is_current = progress, lambda: is_current
            participant._chain = SimpleNamespace(tip_time_ms=now_ms() - age_ms)
            with trio.move_on_after(0.1):
                await participant._fulfil(duty, progress)
            return bool(attempts)

        participant._do = refuse_after_the_deadline
        assert not await is_attempted(age_ms=60_000, left_ms=60_000, is_current=False)
        assert not await is_attempted(age_ms=0, left_ms=-1, is_current=False)
        assert await is_attempted(age_ms=0, left_ms=60_000, is_current=False)
        assert await is_attempted(age_ms=60_000, left_ms=-1, is_current=True)
    assert "give up the guarantee" not in caplog.text
