"""A validator accepts a task only if it could judge its models: whatever is missing or wrong keeps the task closed."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import trio

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import BFLN_TERMS, Terms
from bflnode.consensus.chain.transaction import TaskAccept
from bflnode.consensus.codec.types import BlobId, Hash
from bflnode.consensus.rounds.duties import AcceptTask
from bflnode.consensus.state.tables import all_tasks
from bflnode.fl.aggregate.paa_prototypes import serialize_samples
from bflnode.fl.models.architectures import architecture
from bflnode.node.duties import acceptance as limits
from bflnode.node.duties.acceptance import missing_files
from bflnode.node.duties.errors import CannotFulfilError
from bflnode.node.runtime.node import Node
from tests.node.nodes import opened, small_network

TASK, NOWHERE = Hash(bytes(32)), BlobId(bytes(range(32)))


@asynccontextmanager
async def validator(directory: Path) -> AsyncIterator[tuple[Node, TaskSpecification]]:
    """A node, and a task all of whose files it has."""
    async with opened(
        small_network(directory, validators=4, similarity="prototypes").homes[:1], p2p={"persistent_peers": ()}
    ) as [node]:
        yield node, all_tasks(node.chain.tree)[0].specification


async def accept(node: Node, specification: TaskSpecification, terms: Terms = BFLN_TERMS) -> TaskAccept:
    return await node.duty_runner._acceptance.accept(AcceptTask(TASK, specification, node.key.account, terms))


def samples(side: int, label: int = 0) -> bytes:
    """A file of one sample."""
    return serialize_samples(np.zeros((1, 1, side, side), dtype=np.float32), np.array([label]))


async def test_a_task_whose_files_are_here_and_right_is_accepted(tmp_path: Path) -> None:
    async with validator(tmp_path) as (node, specification):
        assert await accept(node, specification) == TaskAccept(TASK)


@pytest.mark.parametrize(
    ("spoil", "said"),
    [
        (lambda _node, right: replace(right, architecture="gpt/1x8x8/10"), "there is no architecture 'gpt'"),
        (lambda _node, right: replace(right, model_bytes=right.model_bytes + 1), "its specification says"),
        (lambda _node, right: replace(right, classes=9), "its specification says"),
        (lambda node, right: replace(right, initial_model=node.blobs.put(b"no model")), "is not accepted"),
        (
            lambda node, right: replace(
                right, initial_model=node.blobs.put(architecture("mlp/1x9x9/10").initial_weights(1))
            ),
            "is not accepted",
        ),
        (lambda node, right: replace(right, probe_set=node.blobs.put(b"no samples")), "is not accepted"),
        (lambda node, right: replace(right, probe_set=node.blobs.put(samples(side=9))), "expected float32 inputs"),
        (lambda node, right: replace(right, probe_set=node.blobs.put(samples(side=8, label=10))), "labels go from 10"),
    ],
)
async def test_a_task_that_could_not_be_judged_is_refused_with_its_fault(
    tmp_path: Path, spoil: Callable[[Node, TaskSpecification], TaskSpecification], said: str
) -> None:
    async with validator(tmp_path) as (node, specification):
        with pytest.raises(CannotFulfilError, match=said):
            await accept(node, spoil(node, specification))


@pytest.mark.parametrize("file", ["initial_model", "probe_set", "validation_set", "schema"])
async def test_a_task_is_not_accepted_while_one_of_its_files_is_withheld(tmp_path: Path, file: str) -> None:
    async with validator(tmp_path) as (node, specification):
        in_terms = file == "schema"
        withheld = specification if in_terms else replace(specification, **{file: NOWHERE})  # type: ignore[arg-type]
        terms = replace(BFLN_TERMS, schema=NOWHERE) if in_terms else BFLN_TERMS
        with trio.move_on_after(0.5) as waiting:
            await accept(node, withheld, terms)
        assert waiting.cancelled_caught
        assert missing_files(node.blobs, withheld, terms) == file.replace("_", " ")
        assert missing_files(node.blobs, specification) == ""


async def test_a_task_has_only_so_much_room_for_its_samples(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with validator(tmp_path) as (node, specification):
        size_bytes = sum(map(node.blobs.size, limits.further_files(specification, None).values()))
        for room_bytes, is_accepted in ((size_bytes, True), (size_bytes - 1, False)):
            monkeypatch.setattr(limits, "MAX_SAMPLE_FILES_BYTES", room_bytes)
            if is_accepted:
                assert await accept(node, specification) == TaskAccept(TASK)
            else:
                with pytest.raises(CannotFulfilError, match="have more than"):
                    await accept(node, specification)
