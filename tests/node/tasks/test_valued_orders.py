"""Contracts that real nodes learn and value: with a centre that lies or is gone, and a key that never comes."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import MethodType

import pytest
import trio

from bflnode.consensus.chain.task import SettledRound, TaskStatus
from bflnode.consensus.chain.transaction import TaskPublish, TaskValue
from bflnode.consensus.codec.types import Hash
from bflnode.consensus.economy.shapley import TOLERANCE, packed, unpacked
from bflnode.consensus.rounds.duties import ValueModels
from bflnode.consensus.state.tables import TASKS, all_tasks
from bflnode.consensus.state.task_tables import SHAPLEY_VALUES, VALUATIONS, ShapleyEvaluation, ShapleyValue
from bflnode.node.duties.shapley import ShapleyEvaluator
from bflnode.node.keys.sealing import seal
from bflnode.node.runtime.node import Node
from bflnode.node.tasks.publish import build_draft
from bflnode.node.tasks.task_file import TaskFile
from tests.node.nodes import let_pass, running, send, small_network, until

NODES = 4

DURATIONS, DURATION_MS = ("unseal_ms", "value_ms", "judge_ms"), 120_000
"""Time for each step of valuing: enough for a busy machine."""


async def order(
    nodes: list[Node],
    folder: Path,
    *centres: Node,
    rounds: int = 1,
    samples: bytes | None = None,
    key_is_lost: Callable[[Callable[[], bool]], Awaitable[None]] | None = None,
    is_withheld: bool = False,
) -> Hash:
    """Have the first node order a model of digits, valued by others, and wait until it has been paid for.

    Args:
        nodes: all of them take part.
        folder: where files are written.
        centres: named in the terms; their turn comes in this order.
        rounds: to learn for.
        samples: what is sealed in place of the first node's own data.
        key_is_lost: lets time pass until a condition holds; given where the requester has lost the samples' key.
        is_withheld: the key is still there, as after a restore, but marked as a withdrawal advises.
    """
    requester = nodes[0]
    wanted = TaskFile(
        name=f"order {len(all_tasks(requester.chain.tree))}",
        architecture="mlp",
        rounds=rounds,
        reward=0.05,
        participants=NODES,
        pay="shapley",
        validation=str(requester.home.shard),
    )
    made = build_draft(wanted, folder)
    accounts, durations = tuple(centre.key.account for centre in centres), dict.fromkeys(DURATIONS, DURATION_MS)
    terms = replace(made.body.terms, centres=accounts, **durations)
    assert made.key is not None
    specification, files = made.body.specification, made.files
    if samples is not None:
        files = (*files, seal(samples, made.key))
        specification = replace(specification, validation_set=requester.blobs.put(files[-1]))
    for content in files:
        requester.blobs.put(content)
    assert requester.duty_runner._seals is not None
    if key_is_lost is None or is_withheld:
        requester.duty_runner._seals.keep(made.key)
    if is_withheld:
        (requester.home.seals / f"{terms.seal.hex()}.withheld").touch()
    task = Hash(await send(requester, TaskPublish(specification, terms)))

    def is_done() -> bool:
        found = TASKS.get(requester.chain.tree, task)
        return found is not None and found.status is TaskStatus.DONE

    if key_is_lost is not None:
        await until(requester, lambda: VALUATIONS.get(requester.chain.tree, task) is not None)
        await key_is_lost(is_done)
    await until(requester, is_done)
    return task


def found(node: Node, task: Hash) -> tuple[ShapleyEvaluation, list[ShapleyValue]]:
    """How a task was valued, and what its clients got."""
    valuation = VALUATIONS.get(node.chain.tree, task)
    assert valuation is not None
    return valuation, [worth for _, worth in SHAPLEY_VALUES.scan(node.chain.tree, task)]


def lie(node: Node) -> None:
    """Have a node hand in losses of which the first is just out of tolerance."""

    async def value(self: ShapleyEvaluator, duty: ValueModels, rounds: tuple[SettledRound, ...]) -> TaskValue:
        honest = await ShapleyEvaluator.value(self, duty, rounds)
        first, *others = unpacked(honest.losses)
        return replace(honest, losses=packed((first + 2 * TOLERANCE, *others)))

    valuer = node.duty_runner._shapley_evaluator
    node.duty_runner._shapley_evaluator.value = MethodType(value, valuer)  # type: ignore[method-assign]  # a dishonest node


def silence(node: Node, pass_time: Callable[[Callable[[], bool]], Awaitable[None]]) -> None:
    """Have a node hand in no losses at all; time passes until it isn't its turn any more."""

    async def value(_self: ShapleyEvaluator, duty: ValueModels, _rounds: tuple[SettledRound, ...]) -> TaskValue:
        def is_over() -> bool:
            valuation = VALUATIONS.get(node.chain.tree, duty.task)
            return valuation is not None and node.key.account not in valuation.centres

        await pass_time(is_over)
        await trio.sleep_forever()

    node.duty_runner._shapley_evaluator.value = MethodType(value, node.duty_runner._shapley_evaluator)  # type: ignore[method-assign]  # gone


@pytest.mark.slow
async def test_contracts_are_valued_whoever_lies_or_is_silent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with running(small_network(tmp_path, validators=4).homes) as nodes:
        pass_time = partial(let_pass, nodes, monkeypatch)
        _, honest, liar, silent = nodes
        valuation, worths = found(nodes[0], await order(nodes, tmp_path, honest, rounds=2))
        assert valuation.centres[0] == honest.key.account
        assert valuation.centre_income > 0
        assert len(worths) == NODES
        assert sum(worth.value > 0 for worth in worths) > NODES // 2
        assert all((worth.amount > 0) == (worth.value > 0) for worth in worths)

        lie(liar)
        silence(silent, pass_time)
        valuation, _ = found(nodes[0], await order(nodes, tmp_path, liar, silent))
        assert not {liar.key.account, silent.key.account} & set(valuation.centres)
        assert valuation.centre_income > 0

        valuation, worths = found(nodes[0], await order(nodes, tmp_path, honest, samples=b"noise"))
        assert (valuation.key is not None, valuation.losses, valuation.centre_income) == (True, b"", 0)
        assert len({worth.amount for worth in worths}) == 1

        for is_withheld in (True, False):
            task = await order(nodes, tmp_path, honest, key_is_lost=pass_time, is_withheld=is_withheld)
            valuation, worths = found(nodes[0], task)
            assert (valuation.key, valuation.centre_income) == (None, 0)
            assert len({worth.amount for worth in worths}) == 1
