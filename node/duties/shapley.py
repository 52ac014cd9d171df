"""The duties `ValueModels` and `JudgeLosses`: the validation losses of coalitions, for approximate Shapley values.

The computing centre computes the losses, and each judge recomputes them. Both need the unsealed validation set, and the
models that clients received and sent in each evaluated round. The jobs, from `workers.aggregation.coalitions`, are
short, so that the worker is soon free for concurrent learning rounds.
"""

import logging
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from random import Random

import trio

from bflnode.consensus.chain.task import SettledRound
from bflnode.consensus.chain.transaction import TaskJudge, TaskValue
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import Hash
from bflnode.consensus.economy.shapley import Coalition, agree, coalitions, is_complete, packed, unpacked
from bflnode.consensus.economy.shapley_phases import players
from bflnode.consensus.rounds.duties import JudgeLosses, ValueModels
from bflnode.fl.models.task_model import manifest_bytes
from bflnode.node.ingest.datasets import MAX_SAMPLE_FILES_BYTES
from bflnode.node.keys.async_signing import asked
from bflnode.node.tasks.sizing import AGGREGATED_BYTES_PER_MS
from bflnode.node.workers.aggregation.coalitions import (
    UnusableError,
    all_files,
    coalitions_job,
    open_validation,
    round_files,
)
from bflnode.node.workers.aggregation.schemes import round_scheme
from bflnode.storage.errors import from_os_error

from .context import DutyContext
from .errors import CannotFulfilError
from .task_models import approved_recipe, check_model, fetch_method, fetch_task_model

_log = logging.getLogger(__name__)

JOB_S = 10.0
"""A job begins no further loss after this long, or after the time that a slow validator needs to read the round's
models, which every job does first. Small models have all losses of a learning round within a second."""

JUDGING = 0.5
"""Share of the time left in which a judge computes losses again. Those that it hasn't come to by then it believes."""

TASKS_REMEMBERED = 4
"""Tasks whose losses are remembered, for a duty that is done again and for the judge who was the computing centre."""


class ShapleyEvaluator:
    """Computes coalition losses as a computing centre, and verifies them as a judge."""

    def __init__(self, tools: DutyContext) -> None:
        self._tools = tools
        self._found: dict[Hash, dict[Coalition, int]] = {}

    async def value(self, duty: ValueModels, rounds: Sequence[SettledRound]) -> TaskValue:
        """Compute all losses of a task; none where its validation set can't be used.

        Raises:
            CannotFulfilError: this version doesn't know the task's models.
        """
        clients, losses = players(rounds), b""
        try:
            async with self._opened(duty) as data:
                for blob in all_files(rounds):
                    await self._tools.exchange.fetch(blob, max_bytes=self._max_file_bytes(duty))
                while not is_complete(clients, losses):
                    wanted = coalitions(clients, losses)
                    found: dict[Coalition, int] = {}
                    while left := [one for one in wanted if one not in found]:
                        found |= await self._batch(duty, rounds, data, left)
                    losses = packed(found[one] for one in wanted)
        except UnusableError as error:
            _log.warning("the validation set of task %r cannot be used: %s", duty.specification.name, error)
        return TaskValue(duty.task, losses)

    async def judge(self, duty: JudgeLosses, rounds: Sequence[SettledRound], losses: bytes) -> TaskJudge:
        """Compute losses again, in an order that nobody else knows, until one is wrong or half of the time is over.

        Args:
            duty: what is to be judged.
            rounds: the valued learning rounds.
            losses: those that the computing centre found.

        Raises:
            CannotFulfilError: none of the losses could be computed here.
        """
        if not any(players(rounds)):  # screening has rejected every vector of the valued rounds
            return TaskJudge(duty.task, duty.value, losses == b"")
        end_s = trio.current_time() + (duty.deadline_ms - self._tools.time_ms()) / 1000 * JUDGING
        try:
            async with self._opened(duty) as data:
                is_good = losses != b"" and await self._agrees(duty, rounds, losses, data, end_s)
        except UnusableError as error:
            _log.warning("the validation set of task %r cannot be used: %s", duty.specification.name, error)
            is_good = losses == b""
        return TaskJudge(duty.task, duty.value, is_good)

    async def _agrees(
        self, duty: JudgeLosses, rounds: Sequence[SettledRound], losses: bytes, data: Path, end_s: float
    ) -> bool:
        """Whether this node finds the same losses, as far as it has time and models."""
        with trio.move_on_at(end_s):
            for blob in all_files(rounds):
                await self._tools.exchange.attempt(blob, max_bytes=self._max_file_bytes(duty))
        complete = {
            index for index in range(len(rounds)) if all(map(self._tools.blobs.has, round_files(rounds, index)))
        }
        # Pairs, not a dict: of two clients, each alone is also everybody but the other, with a loss of its own.
        claimed = tuple(zip(coalitions(players(rounds), losses), unpacked(losses), strict=True))
        left = [one for one, _ in claimed if one.round in complete]
        if not left:
            raise CannotFulfilError(
                f"models of task {duty.specification.name!r} are missing, so its losses cannot be verified"
            )
        Random(await asked(lambda: self._tools.key.derive_salt("judge", duty.value))).shuffle(left)
        while left:
            found = await self._batch(duty, rounds, data, left)
            pairs = [(found[one], loss) for one, loss in claimed if one in found]
            if not agree(packed(ours for ours, _ in pairs), packed(theirs for _, theirs in pairs)):
                return False
            left = [one for one in left if one not in found]
            if trio.current_time() >= end_s:
                break
        return True

    @asynccontextmanager
    async def _opened(self, duty: ValueModels | JudgeLosses) -> AsyncIterator[Path]:
        """The task's validation set as a sample file, which goes afterwards.

        Raises:
            CannotFulfilError: this version doesn't know the task's models.
            UnusableError: its key doesn't open it, or it holds no samples for the task.
        """
        specification, tools = duty.specification, self._tools
        try:
            model = await fetch_task_model(tools, specification, duty.terms)
            check_model(specification, duty.terms, model)
        except ValueError as error:
            raise CannotFulfilError(f"cannot evaluate models of task {specification.name!r}: {error}") from error
        await approved_recipe(tools, duty.task, model)
        try:
            await tools.exchange.fetch(specification.validation_set, max_bytes=MAX_SAMPLE_FILES_BYTES)
        except Rejection as error:
            raise UnusableError(str(error)) from error
        path = tools.scratch / f"validation-{duty.task.hex()[:16]}.safetensors"

        def write() -> None:
            samples = open_validation(tools.blobs.get(specification.validation_set), duty.key, model)
            try:
                path.write_bytes(samples)
            except OSError as error:
                raise from_os_error(path, "writing the opened validation set", error) from error

        try:
            await trio.to_thread.run_sync(write)
            yield path
        finally:
            path.unlink(missing_ok=True)

    async def _batch(
        self, duty: ValueModels | JudgeLosses, rounds: Sequence[SettledRound], data: Path, wanted: Sequence[Coalition]
    ) -> dict[Coalition, int]:
        """Losses of some of the wanted coalitions: what is known from before, else what one job finds."""
        known = self._found.setdefault(duty.task, {})
        if any(one in known for one in wanted):
            return {one: known[one] for one in wanted if one in known}
        while len(self._found) > TASKS_REMEMBERED:
            self._found.pop(next(iter(self._found)))
        chosen = tuple(dict.fromkeys(one for one in wanted if one.round == wanted[0].round))
        blobs = round_files(rounds, wanted[0].round)
        paths = {blob: str(await trio.to_thread.run_sync(self._tools.blobs.path, blob)) for blob in blobs}
        sums = await fetch_method(self._tools, duty.specification, duty.terms)
        time_s = max(JOB_S, len(blobs) * duty.specification.model_bytes / AGGREGATED_BYTES_PER_MS / 1000)
        job = coalitions_job(
            duty.specification, rounds, chosen, paths, data, time_s=time_s, sums=sums, terms=duty.terms
        )
        model = await fetch_task_model(self._tools, duty.specification, duty.terms)
        job = replace(job, manifest=manifest_bytes(model), recipe=await approved_recipe(self._tools, duty.task, model))
        found = dict(zip(chosen, (await self._tools.workers.run(job)).losses, strict=False))
        known.update(found)
        return found

    def _max_file_bytes(self, duty: ValueModels | JudgeLosses) -> int:
        return round_scheme(duty.specification, duty.terms, self._tools.blobs).max_file_bytes
