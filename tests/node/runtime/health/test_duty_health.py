"""Failing and late duties show in every view of a node's health, and stop counting once they are over."""

import json
from dataclasses import replace

import pytest
import trio

from bflnode.consensus.chain.genesis import NO_ADMISSION_KEY
from bflnode.consensus.chain.task import MISSES_BEFORE_LEAVING, Phase, TaskStatus
from bflnode.consensus.chain.transaction import Action, ActionKind
from bflnode.consensus.rounds.duties import Aggregate
from bflnode.consensus.state.tables import PARTICIPANTS, all_tasks, participant_key
from bflnode.consensus.state.tree import StateView
from bflnode.consensus.validators.staking import genesis_stakes
from bflnode.node.duties import runner
from bflnode.node.duties.failures import FailureLog
from bflnode.node.findings.label_warnings import LabelWarning
from bflnode.node.journal import Journal
from bflnode.node.privacy.ledger import Event
from bflnode.node.rpc.methods import RpcMethods
from bflnode.node.rpc.public import PublicMethods
from bflnode.node.runtime.health.duty_health import account_findings, dataset_label_findings, task_findings
from bflnode.node.runtime.health.round_log import ROUND_LOGGER, RoundLog
from bflnode.node.sync.peer_access import NOT_A_MEMBER, REMOVED
from bflnode.node.workers.jobs import TrainJob
from tests.consensus.deciding import decision
from tests.consensus.economy.contract_harness import REQUESTER, accept, cancel, network, ordered, publish
from tests.consensus.harness import Harness
from tests.node.command_line import read, run
from tests.node.duties.test_runner import fail_first
from tests.node.manifest_homes import requester_home
from tests.node.networks import eventually
from tests.node.nodes import by_command, going, let_pass, opened, settled_rounds, small_network, until_done
from tests.reliability.alerts import get


async def test_any_exception_is_reported_until_the_duty_succeeds_and_only_the_owner_reads_it(tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "RETRY_S", 0.05)
    monkeypatch.setattr(runner, "RETRY_MAX_S", 0.2)
    async with opened(small_network(tmp_path, validators=1, rounds=1000).homes) as [node]:
        defect, methods = pytest.MonkeyPatch(), RpcMethods(node, "")
        fail_first(node, defect, ExceptionGroup("", [KeyError("patient Meier")]), times=10**6)
        async with going([node]):
            await eventually(node.watch.look)
            for command, exit_code in (("health", 5), ("doctor", 1)):
                result = await by_command(node, command)
                assert (result.exit_code, "KeyError: 'patient Meier'" in result.stdout) == (exit_code, True)
            assert "patient Meier" in await get(node, "/")
            public = [json.dumps(await PublicMethods(methods.node, "").call(name, {})) for name in ("health", "status")]
            for text in (*public, await get(node, "/", is_anonymous=True), await get(node, "/readyz")):
                assert "times in a row" in text
                assert "Meier" not in text
            defect.undo()
            await eventually(lambda: not node.watch.look())


@pytest.mark.parametrize("command", ["approve", "register"])
@pytest.mark.slow
async def test_late_private_training_survives_being_dropped_under_manual_approval(tmp_path, monkeypatch, command):
    homes = small_network(tmp_path, validators=1, agreed={"epsilon": 2, "architecture": "linear"}).homes
    async with opened(homes, tasks={"automatic": False}, training={"epsilon": 2}) as [node]:
        trainings, may_finish, run = [], trio.Event(), node.workers.run

        async def slowly(job):
            if isinstance(job, TrainJob):
                trainings.append(job)
                await may_finish.wait()
            return await run(job)

        def events():
            return [entry.event for entry in node.duty_runner.gate.ledger.entries()]

        monkeypatch.setattr(node.workers, "run", slowly)
        async with going([node]):
            result = await by_command(node, "task", command, "0")
            assert result.exit_code == 0, result.output
            await eventually(lambda: trainings)
            await let_pass([node], monkeypatch, lambda: all_tasks(node.chain.tree)[0].attempt == MISSES_BEFORE_LEAVING)
            await eventually(lambda: events().count(Event.REGISTRATION) == 2 and "Train" in node.duty_runner.activity)
            [finding] = node.watch.look()
            assert (finding.cause, "times.training" in finding.remedy) == ("training-late", True)
            may_finish.set()
            await until_done([node])
            assert node.watch.look() == ()
        assert (len(trainings), events().count(Event.MODEL), events().count(Event.COUNT)) == (1, 1, 1)
        assert settled_rounds(node)[0].slot.attempt == MISSES_BEFORE_LEAVING


@pytest.mark.parametrize(
    ("refusals", "expected"),
    [([], ("no-account", False)), ([NOT_A_MEMBER], ("no-account", True)), ([REMOVED], ("removed", True))],
)
def test_a_node_without_an_account_is_ready_only_while_peers_serve_it(refusals, expected):
    harness = Harness()
    [found] = account_findings(harness.genesis, harness.tree, bytes(32), has_credential=False, refusals=refusals)
    assert (found.finding.cause, found.is_problem) == expected


@pytest.mark.parametrize("refusals", [[], [NOT_A_MEMBER]])
def test_an_invited_node_that_lacks_the_block_of_its_admission_is_told_to_wait(refusals):
    harness = Harness()
    genesis = replace(harness.genesis, admission_key=NO_ADMISSION_KEY, edition=12)
    state = StateView(harness.tree)
    genesis_stakes(state, genesis)

    def finding(is_invited):
        [one] = account_findings(
            genesis, state, bytes(32), has_credential=False, refusals=refusals, is_invited=is_invited
        )
        return str(one.finding)

    assert "wait until the node has caught up" in finding(True)
    assert "--replace" not in finding(True)
    assert "--replace" in finding(False)
    assert "retired" not in finding(True) + finding(False)


def test_a_task_without_clients_is_reported_as_cancelled_for_a_day():
    harness = Harness()
    while harness.task.status.name != "CANCELLED":
        harness.wait(60_000)

    def findings(hours):
        time_ms = harness.task.header_ms + hours * 3_600_000
        return list(task_findings(harness.genesis, harness.tree, harness.account(0), started_ms=0, time_ms=time_ms))

    [found] = findings(23)
    assert ("required clients registered in time" in found.finding.text, found.is_problem) == (True, False)
    assert findings(25) == []


def test_a_label_finding_omits_a_forecast_in_any_wording_and_that_of_a_file_of_0_7_0():
    assert LabelWarning(2, 0, "", "confused, so beware", True, forecast=", so beware").finding == "confused"
    assert LabelWarning(2, 0, "", "confused, so its updates can be left out unpaid", True).finding == "confused"


def test_wrong_labels_are_reported_once_per_dataset():
    task = ordered().task
    checks = [("scans", 3, True), ("scans", 1, True), ("photos", 2, True), ("scans", 4, False)]
    warnings = [
        (LabelWarning(number, number, "", f"{dataset} are confused", is_confirmed, dataset), task)
        for dataset, number, is_confirmed in checks
    ]
    scans, photos = (one.finding for one in dataset_label_findings(warnings, 10))

    assert scans.text.startswith("learning round 3 of")
    assert scans.text.endswith("scans are confused (`bflnode data labels` also shows the findings of 1 other task)")
    assert "`bflnode data labels scans --confirm`" in scans.remedy
    assert photos.text.endswith("photos are confused")


@pytest.mark.parametrize(
    ("phase", "setting"),
    [
        (Phase.COMMIT, "times.training"),
        (Phase.AVAILABLE, "[links]"),
        (Phase.AGGREGATE, "times.aggregation (now 40 s)"),
        (Phase.ATTEST, "times.aggregation (now 40 s)"),
    ],
)
def test_a_task_that_is_cancelled_for_lateness_names_the_setting_that_helps(tmp_path, caplog, phase, setting):
    caplog.set_level("INFO", ROUND_LOGGER.name)
    harness = ordered()
    harness.play_round()
    log = RoundLog(harness.account(0), Journal(tmp_path), dict, 0)
    log.follow(harness.tree)
    while harness.task.status is not TaskStatus.CANCELLED:
        harness.play_to(phase)
        if phase is Phase.COMMIT:  # no client misses so many attempts that it leaves
            harness.block(harness.commit(harness.slot.attempt % 3))
        harness.wait_until_due()
    log.follow(harness.tree)
    [found] = task_findings(harness.genesis, harness.tree, harness.account(REQUESTER), started_ms=0, time_ms=0)
    place = ("order", "--home", requester_home(tmp_path / "home", harness).root)
    for text in (found.finding.remedy, caplog.messages[-1], read("task", "show", *place)["status_reason"]):
        assert setting in text
    assert "has no result" not in run("task", "result", *place).output, "the first round has one"


def test_a_client_that_is_expelled_for_broken_commitments_is_told():
    harness = ordered()
    account, state = harness.account(0), StateView(harness.tree)
    key = participant_key(harness.task.id, account)
    for reputation, causes in ((0, []), (-3, ["left-out"])):
        PARTICIPANTS.put(state, key, replace(PARTICIPANTS.get(state, key), is_leaving=True, reputation=reputation))
        found = task_findings(harness.genesis, state, account, started_ms=0, time_ms=2**60)
        assert [one.finding.cause for one in found] == causes


def test_a_failed_aggregation_is_a_problem_only_while_it_is_owed():
    harness, log = ordered(), FailureLog()
    duty = Aggregate(harness.task.slot, harness.task.specification, (), bytes(32), None, 0)
    for _ in range(2):
        log.record(duty, MemoryError())
    for owed in ((duty,), ()):
        log.expire(harness.tree, harness.account(0), owed)
        assert [failure.is_persistent for failure in log.all()] == [bool(owed)]


@pytest.mark.parametrize("cause", ["its requester", "a decision"])
def test_a_cancellation_is_logged_once_and_warns_all_but_the_requester_that_chose_it(tmp_path, caplog, cause):
    caplog.set_level("INFO", ROUND_LOGGER.name)
    harness = network()
    harness.registers = False
    publish(harness)
    accept(harness)
    harness.block(harness.register(0, task=harness.task_id))
    log = RoundLog(harness.account(0), Journal(tmp_path), dict, 0)
    log.follow(harness.tree)
    if cause == "a decision":
        harness.block(decision(harness, Action(ActionKind.STOP_TASK, task=harness.task_id)))
    else:
        cancel(harness)
    for _ in range(2):
        log.follow(harness.tree)

    text = f"task 1 ('order') was cancelled by {cause}"
    assert caplog.messages == [text]
    for actor, is_warned in ((0, True), (REQUESTER, cause == "a decision")):
        found = task_findings(harness.genesis, harness.tree, harness.account(actor), started_ms=0, time_ms=0)
        assert [one.finding.text for one in found] == [text] * is_warned


def test_a_cancelled_task_that_has_been_replaced_is_not_reported():
    harness = network()
    harness.registers = False
    publish(harness)
    accept(harness)
    harness.block(harness.register(0, task=harness.task_id))
    cancel(harness)
    counts = []
    for name in ("another", "order"):
        publish(harness, name=name)
        counts.append(len([*task_findings(harness.genesis, harness.tree, harness.account(0), started_ms=0, time_ms=0)]))

    assert counts == [1, 0]
