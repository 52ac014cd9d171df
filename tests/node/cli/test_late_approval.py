"""No command promises a part in a task that the chain will not give."""

from contextlib import nullcontext
from dataclasses import replace

import numpy as np
import pytest
import trio

from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.chain.transaction import TaskCancel
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.ledger import genesis_state
from bflnode.consensus.rounds.duties import Register
from bflnode.consensus.state.tables import TASKS
from bflnode.consensus.state.tree import StateView
from bflnode.fl.data.samples import LabelledData
from bflnode.fl.loaders.options import split_off_tests
from bflnode.node.config.settings import Tasks, change_settings, load_configuration
from bflnode.node.owner.approvals import PreparedApproval
from bflnode.node.owner.descriptions import NEXT_ROUND, next_step
from bflnode.node.owner.enrolment import approval_entry, approve, register
from bflnode.node.owner.importing import store_dataset
from bflnode.node.owner.overview import pending_tasks
from bflnode.node.privacy.context import ContextReader, GateContext
from bflnode.node.privacy.ledger import Approval, Event, LedgerEntry, PrivacyLedger
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.queries.tasks import task_json
from bflnode.node.tasks.policy import TaskPolicy
from tests.consensus.rounds.test_sums import ALL, masked, settle
from tests.node.command_line import complaint, run
from tests.node.nodes import by_command, running, send, small_network, until_done
from tests.node.privacy.sites import Site
from tests.node.stored_homes import home_of


def test_a_site_outside_the_pinned_cohort_cannot_approve(tmp_path):
    harness = masked(epsilon_milli=0)
    settle(harness, actors=ALL[:3])
    home = home_of(tmp_path, harness, 3)
    change_settings(home, {"training": {"enabled": True}})
    assert "its cohort is closed" in complaint(run("task", "approve", harness.task.number, "--home", home.root), 1)


@pytest.mark.slow
async def test_an_approval_names_no_pay_if_the_task_ends_during_the_review(tmp_path, monkeypatch):
    (tmp_path / "task.toml").write_text('name = "late"\narchitecture = "mlp/1x8x8/10"\nreward = 0.1\nparticipants = 2')
    (home,), record = small_network(tmp_path, validators=1).homes, PreparedApproval.record

    def cancel_and_record(prepared, reviewed=None):
        trio.from_thread.run(send, node, TaskCancel(prepared.task.id))
        record(prepared, reviewed)

    async with running([home]) as (node,):
        await until_done([node])
        published = await by_command(node, "task", "publish", tmp_path / "task.toml", "--yes")
        assert published.exit_code == 0, published.output
        assert "net pay" in " ".join((await by_command(node, "task", "approve", "late")).output.split())
        monkeypatch.setattr(PreparedApproval, "record", cancel_and_record)
        text = " ".join((await by_command(node, "task", "approve", "late")).output.split())
    assert "has ended meanwhile" in text
    assert "net pay" not in text


def test_a_task_that_would_refuse_the_registration_is_not_pending(tmp_path):
    site = Site(tmp_path)
    task = replace(site.context.tasks[0], id=bytes(range(32)), is_founding=False)
    contexts = [
        replace(site.context, is_automatic=False, tasks=(replace(task, refusal=refusal),)) for refusal in ("", "closed")
    ]
    assert [len(pending_tasks(site.gate, context)) for context in contexts] == [1, 0]


@pytest.mark.slow
def test_a_repetition_is_pending_exactly_if_the_node_waits_for_its_approval(tmp_path):
    site = Site(tmp_path)
    genesis, account = site.home.load_genesis(), site.home.load_account()
    genesis = replace(genesis, tasks=(replace(genesis.tasks[0], repeats=True),))
    state = genesis_state(genesis)
    ((_, task),) = TASKS.scan(state, b"")
    duty, series, other = Register(task.id, task.specification, task.terms), task.requester, bytes(range(32))

    def waits(automatic, repetitions, *requesters):
        """For the node and for the list, as if the task were a successor of the founding one."""
        tasks = Tasks(automatic=automatic, repetitions=repetitions, requesters=tuple(map(account_text, requesters)))
        settings = load_configuration(site.home).model_copy(update={"tasks": tasks})
        context = ContextReader(genesis, account).read(state, settings)
        context = replace(context, tasks=(replace(context.tasks[0], is_founding=False),))
        return not TaskPolicy(tasks, account).chosen(state, [duty]), bool(pending_tasks(site.gate, context))

    assert waits(False, True, other) == waits(True, True, other) == waits(False, False, series) == (True, True)
    assert waits(False, True) == waits(False, True, series, other) == waits(True, False) == (False, False)


@pytest.mark.slow
def test_a_single_task_of_a_series_requester_is_pending(tmp_path):
    site = Site(tmp_path)
    genesis, account = site.home.load_genesis(), site.home.load_account()
    first = genesis.tasks[0]
    genesis = replace(genesis, tasks=(replace(first, repeats=True), first))
    state, tasks = genesis_state(genesis), Tasks(automatic=False, repetitions=True)
    series, single = sorted((task for _, task in TASKS.scan(state, b"")), key=lambda task: task.number)
    duties = [Register(task.id, task.specification, task.terms) for task in (series, single)]
    context = ContextReader(genesis, account).read(state, tasks=tasks)

    assert [duty.task for duty in TaskPolicy(tasks, account).chosen(state, duties)] == [series.id]
    assert [one["task"] for one in pending_tasks(site.gate, context)] == [single.id.hex()]


@pytest.mark.parametrize(
    ("epsilon_milli", "changes", "expected"),
    [
        (2_000, {}, NEXT_ROUND),
        (2_000, {"round": 3}, "only 2 of 5 rounds remain"),
        (2_000, {"status": "done"}, "has ended meanwhile"),
        (2_000, {"round": 5}, "last round has begun without this node"),
        (2_000, {"is_cancelled": True}, "last round has begun without this node"),
        (2_000, {"status": "proposed"}, "once the validators have accepted"),
        (0, {}, "which pins the cohort, has begun without this node"),
        (0, {"status": "registration"}, "takes part once the task starts"),
        (2_000, {"status": "registration", "round": 2}, NEXT_ROUND),
    ],
)
def test_an_approval_says_when_no_further_round_is_open_to_the_node(epsilon_milli, changes, expected):
    harness = masked(epsilon_milli=epsilon_milli)
    view = ContextReader(harness.genesis, bytes(32)).read(harness.tree).task(harness.task_id.hex())
    found = task_json(harness.tree, harness.task) | changes
    assert expected in next_step(found, view, has_account=True)
    assert "until its account is open" in next_step(found, view, has_account=False)


@pytest.mark.parametrize(
    ("changes", "registers"),
    [
        ({"round": 4}, True),
        ({"round": 5}, False),
        ({"is_cancelled": True}, False),
        ({"round": 5, "status": TaskStatus.REGISTRATION}, True),
    ],
)
def test_an_approved_node_registers_only_while_a_round_remains_as_the_command_says(tmp_path, changes, registers):
    harness, ledger = masked(epsilon_milli=2_000), PrivacyLedger(tmp_path / "ledger")
    state, task = StateView(harness.tree), replace(harness.task, **changes)
    TASKS.put(state, task.id, task)
    with ledger.locked():
        ledger.append(LedgerEntry(event=Event.APPROVED, task=task.id.hex()))
    chosen = TaskPolicy(Tasks(), bytes(32), ledger).chosen(state, [Register(task.id, task.specification, task.terms)])
    view = ContextReader(harness.genesis, bytes(32)).read(state).task(task.id.hex())
    said = next_step(task_json(state, task), view, has_account=True)
    assert (bool(chosen), "does not register" not in said) == (registers, registers)


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_review_survives_the_split_of_a_simultaneous_registration_but_no_import(tmp_path, is_replaced):
    site = Site(tmp_path)

    def add_scans(seed):
        inputs = np.random.default_rng(seed).random((60, 1, 1, 2), "f4")
        data = LabelledData(inputs, np.arange(60) % 2, ("healthy", "ill"))
        store_dataset(site.gate.store, GateContext(), "scans", split_off_tests(data))

    add_scans(0)
    task = site.task(site.publish(schema=NO_BLOB))
    reviewed = approval_entry(site.gate, site.context, task, "scans")
    if is_replaced:
        add_scans(1)
    register(site.gate, site.context, task, "scans", Approval.AUTOMATIC)
    assert site.gate.store.version("scans") != reviewed.version

    with pytest.raises(PolicyError, match="changed meanwhile") if is_replaced else nullcontext():
        approve(site.gate, site.context, task, "scans", reviewed=reviewed)
