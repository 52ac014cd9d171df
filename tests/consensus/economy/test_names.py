"""From edition 5 on, validators refuse a task whose names could control a terminal."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.genesis import GenesisError, validate_genesis
from bflnode.consensus.chain.transaction import TaskPublish
from bflnode.consensus.codec.rejection import Reason
from tests.consensus.economy.contract_harness import ORDER, REQUESTER, TERMS, network, publish
from tests.consensus.harness import Harness
from tests.consensus.setups import make_setup

CLASSES = tuple(f"class\x7f{index}" for index in range(ORDER.classes))


@pytest.mark.parametrize(
    "body",
    [
        TaskPublish(replace(ORDER, name="study\nbalance 9"), TERMS),
        TaskPublish(replace(ORDER, architecture="mlp\x1b[2J"), TERMS),
        TaskPublish(ORDER, replace(TERMS, class_names=CLASSES)),
    ],
)
def test_a_name_with_a_control_character_is_refused(body):
    harness = network()
    assert harness.refusal(harness.sign(REQUESTER, body, nonce=harness.nonce(REQUESTER)))[1] is Reason.MALFORMED


def test_edition_4_still_accepts_such_a_name():
    harness = network(edition=4)
    publish(harness, TERMS, name="study\x1b")
    assert harness.task.specification.name == "study\x1b"


def test_a_genesis_task_follows_the_same_rule():
    genesis = Harness(make_setup()).genesis
    tasks = tuple(replace(task, specification=replace(task.specification, name="a\nb")) for task in genesis.tasks)
    validate_genesis(replace(genesis, tasks=tasks, edition=4))
    with pytest.raises(GenesisError, match=r"tasks\[0\].specification.name.*control character"):
        validate_genesis(replace(genesis, tasks=tasks, edition=5))
