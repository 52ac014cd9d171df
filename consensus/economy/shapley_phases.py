"""The state machine of contribution evaluation, which follows a task's last round (Wang et al., sections 3.1 and 3.2).

    UNSEAL -key-> VALUE -losses-> JUDGE -accepted-> DONE, paid by Shapley value

If a computing centre's losses are missing or rejected, VALUE restarts with the next centre. If the validation set's key
is missing or no centre is left, the evaluation is DONE, and clients are paid by the rounds that included their models.
Each centre has one attempt, so an evaluation ends in bounded time even if nobody responds.

Evaluations run concurrently with other tasks' rounds. Each block calls `advance`, `apply` and `expire`, in this order.
`shapley` defines the losses, and `shapley_pay` the payouts.
"""

from collections.abc import Mapping, Sequence
from typing import TypeAlias, assert_never

from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.chain.task import SettledRound, Task, TaskStatus
from bflnode.consensus.chain.terms import Pay, Terms, is_valued_by_recipe, seal_of
from bflnode.consensus.chain.transaction import TaskJudge, TaskUnseal, TaskValue, Transaction
from bflnode.consensus.codec.frozen import replace
from bflnode.consensus.codec.rejection import Premature, Reason, Rejection
from bflnode.consensus.codec.types import AccountId, Amount, Hash
from bflnode.consensus.state.clock import passed_ms
from bflnode.consensus.state.tables import (
    ACCOUNTS,
    ADMISSION_POOL,
    PARTICIPANTS,
    SETTLED,
    TASKS,
    Tokens,
    current_validators,
    settled_key,
    task_beacon,
)
from bflnode.consensus.state.task_tables import (
    SHAPLEY_VALUES,
    VALUATIONS,
    VALUING,
    Deadline,
    EvaluationClock,
    Judgement,
    ShapleyEvaluation,
    ShapleyValue,
    Stage,
)
from bflnode.consensus.state.tree import StateReader
from bflnode.consensus.state.workspace import EventKind, Workspace
from bflnode.consensus.validators.leaders import draw_aggregators

from .reputation import note_task, settled_rounds
from .scheduling import leave_task
from .shapley import RoundPlayers, Unpaid, approximate_shapley_values, is_complete
from .shapley_pay import FinalPayment, final_payment

ValuationBody: TypeAlias = TaskUnseal | TaskValue | TaskJudge


def begin(work: Workspace, task: Task) -> None:
    """Have a task valued whose last learning round is over; its escrow is what its rounds have reserved.

    How it will end is known: it was cancelled, or has learned all that it should.
    """
    assert _terms(task).pay is Pay.SHAPLEY, task.terms
    assert task.escrow == task.reserved > 0, (task.escrow, task.reserved)
    work.put_task(replace(task, status=TaskStatus.VALUING))
    valuation = ShapleyEvaluation(
        task=task.id,
        stage=Stage.UNSEAL,
        key=None,
        centres=(),
        committee=(),
        losses=b"",
        value=None,
        judgements=(),
        pot=0,
        centre_income=0,
    )
    _enter(work, valuation)


def advance(work: Workspace) -> None:
    """Step 1 of a block: move the clock, by at most `max_step_ms`."""
    valuing = VALUING.get(work.view)
    if valuing is not None:
        wait_ms = min(entry.deadline_ms for entry in valuing.deadlines) - valuing.clock_ms
        clock_ms = valuing.clock_ms + passed_ms(work, valuing.header_ms, wait_ms)
        VALUING.put(work.view, replace(valuing, header_ms=work.context.time_ms, clock_ms=clock_ms))


def apply(work: Workspace, transaction: Transaction, body: ValuationBody) -> None:
    """Step 2 of a block: take one transaction of a valuing.

    Raises:
        Premature: the task still learns, or the stage or the centre's turn hasn't come.
        Rejection: it isn't allowed, with the reason.
    """
    match body:
        case TaskUnseal():
            _unseal(work, transaction.sender, body)
        case TaskValue():
            _value(work, transaction, body)
        case TaskJudge():
            _judge(work, transaction.sender, body)
        case _:
            assert_never(body)


def expire(work: Workspace) -> None:
    """Step 3 of a block: end the stages whose time is over."""
    valuing = VALUING.get(work.view)
    due = [] if valuing is None else [entry for entry in valuing.deadlines if entry.deadline_ms <= valuing.clock_ms]
    for entry in due:
        valuation = VALUATIONS.get(work.view, entry.task)
        assert valuation is not None, "what has a deadline is being valued"
        match valuation.stage:
            case Stage.UNSEAL:
                _finish(work, valuation, None)
            case Stage.VALUE:
                _pass_on(work, valuation)
            case Stage.JUDGE:
                _conclude(work, valuation)
            case Stage.DONE:
                raise AssertionError("a finished evaluation has no deadline")


def renew_committee(work: Workspace, task: Hash, removed: AccountId, *, stays_centre: bool = False) -> None:
    """Go on without a removed key, as a judge and as a computing centre that has not handed in its losses."""
    valuation, validators = VALUATIONS.get(work.view, task), current_validators(work.view)
    if valuation is None or valuation.stage not in (Stage.VALUE, Stage.JUDGE):
        return
    acting, *others = valuation.centres
    dismissed = None if stays_centre else removed
    others = [centre for centre in others if centre != dismissed]
    if work.rules.renews_committees and dismissed in valuation.centres and not others:
        others = [account for account in validators.accounts if account not in valuation.centres][:1]
    valuation = replace(valuation, centres=(acting, *others))
    if any(member.account == removed for member in valuation.committee):
        judgements = tuple(vote for vote in valuation.judgements if vote.account in validators)
        valuation = replace(valuation, committee=validators.validators, judgements=judgements)
    VALUATIONS.put(work.view, task, valuation)
    committee, good, bad = _weigh(valuation)
    if committee.is_quorum(good) or committee.exceeds_third(bad) or (acting == dismissed and valuation.value is None):
        _set_deadline(work, task, 0)


def waits(reader: StateReader) -> tuple[tuple[int, int], ...]:
    """For each valuing the header time that its clock was moved at last, and how far off its deadline was then."""
    valuing = VALUING.get(reader)
    if valuing is None:
        return ()
    return tuple((valuing.header_ms, entry.deadline_ms - valuing.clock_ms) for entry in valuing.deadlines)


def deadline_header_ms(reader: StateReader, task: Hash) -> int:
    """When the present stage of a task's valuing ends in header time, if no block moves the clock by less."""
    valuing = VALUING.get(reader)
    assert valuing is not None, "some task is being valued"
    (deadline_ms,) = (entry.deadline_ms for entry in valuing.deadlines if entry.task == task)
    return valuing.header_ms + deadline_ms - valuing.clock_ms


def valued_rounds(reader: StateReader, task: Task) -> tuple[SettledRound, ...]:
    """The learning rounds whose models are valued: the first ones of the task, as many as its terms say."""
    count = min(settled_rounds(reader, task), _terms(task).valued_rounds or task.specification.rounds)
    found = (SETTLED.get(reader, settled_key(task.id, number)) for number in range(1, count + 1))
    return tuple(settled for settled in found if settled is not None)


def players(rounds: Sequence[SettledRound]) -> tuple[RoundPlayers, ...]:
    """Who was included in each of these learning rounds; nobody where no aggregation was settled."""
    return tuple(
        tuple(settled.clients[position].account for position in settled.included if settled.aggregation is not None)
        for settled in rounds
    )


def unpaid_players(rounds: Sequence[SettledRound]) -> Unpaid:
    """The unchanged models of these learning rounds."""
    return {(index, one.account) for index, settled in enumerate(rounds) for one in settled.clients if one.is_unchanged}


def due_payment(
    reader: StateReader, task: Task, reserved: Amount, shapley_values: Mapping[AccountId, int] | None
) -> tuple[FinalPayment, dict[AccountId, ShapleyValue]]:
    """The division of a task's reserve, and each client's part; `shapley_values` is None if they are unknown."""
    clients = [entry for _, entry in PARTICIPANTS.scan(reader, task.id) if entry.included]
    values = [0 if shapley_values is None else shapley_values.get(client.account, 0) for client in clients]
    rounds = [client.included - client.unchanged for client in clients]
    payment = final_payment(_terms(task), reserved, None if shapley_values is None else values, rounds)
    shares = map(ShapleyValue, values, payment.clients)
    return payment, dict(zip((client.account for client in clients), shares, strict=True))


def _unseal(work: Workspace, sender: AccountId, body: TaskUnseal) -> None:
    """Take the key, and choose who values and who judges: validators may have changed while it was waited for."""
    task = _valued_task(work, body)
    if seal_of(body.key) != _terms(task).seal:
        raise Rejection(
            Reason.COMMITMENT_MISMATCH, task=task.id, fault="this key does not match the commitment in the task's terms"
        )
    valuation = _in_stage(work, task, Stage.UNSEAL, is_awaited=sender == task.requester)
    validators = current_validators(work.view)
    stand_ins = draw_aggregators((), validators, task_beacon(work.view, task), task.slot, ())
    named = (account for account in _terms(task).centres if ACCOUNTS.get(work.view, account) is not None)
    centres = list(dict.fromkeys((*named, *stand_ins)))
    if is_valued_by_recipe(task.specification, task.terms):  # a centre without the recipe costs a whole time-out
        centres.sort(key=lambda account: account not in task.accepted)
    chosen = replace(valuation, centres=tuple(centres), committee=validators.validators)
    _enter(work, replace(chosen, stage=Stage.VALUE, key=body.key))


def _value(work: Workspace, transaction: Transaction, body: TaskValue) -> None:
    """Take losses; none at all say that the validation set is of no use."""
    sender, task = transaction.sender, _valued_task(work, body)
    valuation = _in_stage(work, task, Stage.VALUE, is_awaited=_may_be_chosen(work, task, sender))
    if sender != valuation.centres[0]:
        kind = Premature if sender in valuation.centres else Rejection
        raise kind(Reason.NOT_CENTRE, sender=sender, acting=valuation.centres[0])
    if body.losses and not is_complete(players(valued_rounds(work.view, task)), body.losses):
        raise Rejection(Reason.WRONG_SIZE, task=task.id, size_bytes=len(body.losses))
    _enter(work, replace(valuation, stage=Stage.JUDGE, losses=body.losses, value=transaction.id))


def _judge(work: Workspace, sender: AccountId, body: TaskJudge) -> None:
    task = _valued_task(work, body)
    valuation = _in_stage(work, task, Stage.JUDGE, is_awaited=_may_be_chosen(work, task, sender))
    if all(member.account != sender for member in valuation.committee):
        raise Rejection(Reason.NOT_COMMITTEE, sender=sender)
    if body.value != valuation.value:
        raise Rejection(Reason.WRONG_VALUE, value=body.value, current=valuation.value)
    if any(judgement.account == sender for judgement in valuation.judgements):
        raise Rejection(Reason.DUPLICATE, sender=sender)
    judged = replace(valuation, judgements=(*valuation.judgements, Judgement(sender, body.is_good)))
    VALUATIONS.put(work.view, task.id, judged)
    committee, good, bad = _weigh(judged)
    if committee.is_quorum(good) or committee.exceeds_third(bad):
        _set_deadline(work, task.id, 0)


def _valued_task(work: Workspace, body: ValuationBody) -> Task:
    task = TASKS.get(work.view, body.task)
    if task is None:
        raise Rejection(Reason.UNKNOWN_TASK, task=body.task)
    if task.terms is None or task.terms.pay is not Pay.SHAPLEY:
        raise Rejection(Reason.UNSUPPORTED, task=body.task, fault="the task does not use contribution evaluation")
    return task


def _in_stage(work: Workspace, task: Task, stage: Stage, *, is_awaited: bool) -> ShapleyEvaluation:
    """The valuing of a task, if it is in this stage. What comes too early is kept only where it is awaited."""
    valuation = VALUATIONS.get(work.view, task.id)
    if valuation is None:
        is_early = task.status in (TaskStatus.REGISTRATION, TaskStatus.RUNNING)
        raise (Premature if is_early and is_awaited else Rejection)(Reason.NOT_OPEN, task=task.id, status=task.status)
    if valuation.stage is not stage:
        kind = Premature if valuation.stage < stage and is_awaited else Rejection
        raise kind(Reason.WRONG_PHASE, phase=valuation.stage.name, expected=stage.name)
    return valuation


def _may_be_chosen(work: Workspace, task: Task, account: AccountId) -> bool:
    """Whether an account may be a task's computing centre or in its committee."""
    return account in _terms(task).centres or account in current_validators(work.view)


def _enter(work: Workspace, valuation: ShapleyEvaluation) -> None:
    """Record a valuing whose stage has just begun, and give the stage its time."""
    task = work.task(valuation.task)
    terms = _terms(task)
    durations = {Stage.UNSEAL: terms.unseal_ms, Stage.VALUE: terms.value_ms, Stage.JUDGE: terms.judge_ms}
    VALUATIONS.put(work.view, task.id, valuation)
    _set_deadline(work, task.id, durations.get(valuation.stage))
    work.note(EventKind.TASK_VALUING, task.slot, valuation.stage.name)


def _set_deadline(work: Workspace, task: Hash, wait_ms: int | None) -> None:
    """Have the present stage of a task's valuing end after a while; None takes the task out."""
    now_ms = work.context.time_ms
    valuing = VALUING.get(work.view) or EvaluationClock(now_ms, now_ms, ())
    deadlines = [entry for entry in valuing.deadlines if entry.task != task]
    if wait_ms is not None:
        deadlines.append(Deadline(task, valuing.clock_ms + wait_ms))
    if deadlines:
        VALUING.put(work.view, replace(valuing, deadlines=tuple(deadlines)))
    else:
        VALUING.delete(work.view)


def _weigh(valuation: ShapleyEvaluation) -> tuple[ValidatorSet, int, int]:
    """The committee, and the stake of those that found the losses good and bad."""
    committee = ValidatorSet(valuation.committee)
    good = committee.weight_of(vote.account for vote in valuation.judgements if vote.is_good)
    bad = committee.weight_of(vote.account for vote in valuation.judgements if not vote.is_good)
    return committee, good, bad


def _conclude(work: Workspace, valuation: ShapleyEvaluation) -> None:
    """End JUDGE, because the committee has decided or because its time is over.

    Honest members are more than two thirds of the stake, so more than a third is never wrong together: that is enough
    against losses, and for them where everybody had time to object.
    """
    committee, good, bad = _weigh(valuation)
    if committee.exceeds_third(good) and not committee.exceeds_third(bad):
        rounds, losses = valued_rounds(work.view, work.task(valuation.task)), valuation.losses
        values = approximate_shapley_values(players(rounds), losses, unpaid_players(rounds)) if losses else None
        _finish(work, valuation, values)
    else:
        _pass_on(work, valuation)


def _pass_on(work: Workspace, valuation: ShapleyEvaluation) -> None:
    """Hand the job to the next computing centre; without one nobody will ever know the models' worth."""
    left = replace(valuation, centres=valuation.centres[1:], losses=b"", value=None, judgements=())
    if left.centres:
        _enter(work, replace(left, stage=Stage.VALUE))
    else:
        _finish(work, left, None)


def _finish(work: Workspace, valuation: ShapleyEvaluation, shapley_values: Mapping[AccountId, int] | None) -> None:
    """Pay everything that the task still holds, and end it; `shapley_values` is None where they aren't known."""
    task = work.task(valuation.task)
    payment, shares = due_payment(work.view, task, task.escrow, shapley_values)
    for account, share in shares.items():
        work.credit(account, share.amount)
        SHAPLEY_VALUES.put(work.view, task.id + account, share)
    if shapley_values is not None:
        work.credit(valuation.centres[0], payment.centre)
    pool = ADMISSION_POOL.get(work.view)
    assert pool is not None, "every state has an admission pool"
    ADMISSION_POOL.put(work.view, Tokens(pool.amount + payment.rest))
    _enter(work, replace(valuation, stage=Stage.DONE, pot=sum(payment.clients), centre_income=payment.centre))
    status = TaskStatus.CANCELLED if task.is_cancelled else TaskStatus.DONE
    work.put_task(replace(task, status=status, escrow=0, reserved=0))
    leave_task(work, task)
    note_task(work, task, shapley_values)


def _terms(task: Task) -> Terms:
    assert task.terms is not None, "only contracts are valued"
    return task.terms
