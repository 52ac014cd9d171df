"""What a transaction does to the state, if it is valid: accounts, fees and expiry here, the rest where it belongs.

Stake is in `staking`, learning in `registration` and `rounds.phases`, published tasks in `economy`.
"""

from typing import assert_never

from .chain.evidence import verify_evidence
from .chain.transaction import (
    MAX_AGGREGATE_BYTES,
    MAX_TRANSACTION_BYTES,
    AcceptVote,
    AdmitBody,
    AggregateBody,
    Bond,
    ContractBody,
    Decide,
    Evidence,
    StakeBody,
    TaskAbstain,
    TaskAccept,
    TaskCancel,
    TaskJudge,
    TaskLeave,
    TaskPublish,
    TaskRegister,
    TaskUnseal,
    TaskValue,
    Transaction,
    Transfer,
    Unbond,
    Unjail,
    Upgrade,
)
from .codec.frozen import replace
from .codec.keys import admission_payload, verify
from .codec.rejection import Premature, Reason, Rejection
from .codec.types import AccountId, Signature
from .economy import shapley_phases
from .governance.decisions import accept_offered_vote, bond_offered_stake, decide
from .governance.upgrade import upgrade
from .rounds import registration
from .rounds.failover import dismiss
from .rounds.phases import apply
from .rounds.publication import accept, cancel, check_publish, cost, publish
from .rounds.sums import abstain
from .state.membership import STAKE_OFFERS, add_to_pool, admission_obstacle, is_removed
from .state.tables import ACCOUNTS, Account, Tokens, current_edition
from .state.workspace import Workspace
from .validators.staking import bond, check_bond, check_tombstone, check_unbond, check_unjail, tombstone, unbond, unjail


def apply_transaction(work: Workspace, transaction: Transaction) -> None:
    """Check a transaction completely, then make its changes: a rejected one changes nothing."""
    body = transaction.body
    limit = MAX_AGGREGATE_BYTES if isinstance(body, AggregateBody) else MAX_TRANSACTION_BYTES
    if len(transaction.encoded) > limit:
        raise Rejection(Reason.TOO_LARGE, size_bytes=len(transaction.encoded), limit=limit)
    transaction.verify_signature(work.genesis.chain_id)
    if is_removed(work.view, transaction.sender):
        raise Rejection(Reason.BARRED, account=transaction.sender, fault="a decision has removed or replaced this key")
    match body:
        case AdmitBody():
            _admit(work, transaction.sender, body.credential)
        case Transfer():
            _transfer(work, transaction, body)
        case TaskRegister():
            _require_payment(work, transaction)
            registration.register(work, transaction.sender, body)
            _pay_fee(work, transaction)
        case TaskLeave():
            _require_payment(work, transaction)
            registration.leave(work, transaction.sender, body)
            _pay_fee(work, transaction)
        case TaskAbstain():
            _require_payment(work, transaction)
            abstain(work, transaction.sender, body)
            _pay_fee(work, transaction)
        case Bond(amount) if STAKE_OFFERS.get(work.view, transaction.sender) == Tokens(amount):
            _require_payment(work, transaction)
            bond_offered_stake(work, transaction.sender, amount)
            _pay_fee(work, transaction)
        case AcceptVote():
            _require_payment(work, transaction)
            accept_offered_vote(work, transaction.sender)
            _pay_fee(work, transaction)
        case Bond() | Unbond() | Unjail():
            _change_stake(work, transaction, body)
        case Evidence():
            verify_evidence(work.genesis.chain_id, body)
            check_tombstone(work, body.offender)
            tombstone(work, body.offender, transaction.id)
            dismiss(work, body.offender)
        case Upgrade():
            upgrade(work, body)
        case Decide():
            if ACCOUNTS.get(work.view, transaction.sender) is None:
                raise Rejection(Reason.UNKNOWN_ACCOUNT, account=transaction.sender)
            decide(work, body, transaction.id)
        case TaskPublish() | TaskAccept() | TaskCancel() | TaskUnseal() | TaskValue() | TaskJudge():
            _change_published_task(work, transaction, body)
        case _:
            apply(work, transaction, body)


def _admit(work: Workspace, sender: AccountId, credential: Signature) -> None:
    if ACCOUNTS.get(work.view, sender) is not None:
        raise Rejection(Reason.ACCOUNT_EXISTS, account=sender)
    amount = work.genesis.parameters.admission_amount
    if (obstacle := admission_obstacle(work.genesis, work.view)) is not None:
        raise obstacle
    verify(work.genesis.admission_key, "admit", work.genesis.chain_id, admission_payload(sender), credential)
    add_to_pool(work.view, -amount)
    ACCOUNTS.put(work.view, sender, Account(amount, 0))


def _transfer(work: Workspace, transaction: Transaction, body: Transfer) -> None:
    """Move tokens to an account that exists: a gift must not open one, which would spoil its ADMIT."""
    _require_payment(work, transaction, body.amount)
    if ACCOUNTS.get(work.view, body.to) is None:
        raise Rejection(Reason.UNKNOWN_ACCOUNT, account=body.to)
    _pay_fee(work, transaction)
    _debit(work, transaction.sender, body.amount)
    work.credit(body.to, body.amount)


def _change_stake(work: Workspace, transaction: Transaction, body: StakeBody) -> None:
    sender = transaction.sender
    _require_payment(work, transaction, body.amount if isinstance(body, Bond) else 0)
    match body:
        case Bond(amount):
            check_bond(work, sender)
            _pay_fee(work, transaction)
            _debit(work, sender, amount)
            bond(work, sender, amount)
        case Unbond(amount):
            check_unbond(work, sender, amount)
            _pay_fee(work, transaction)
            unbond(work, sender, amount)
        case Unjail():
            check_unjail(work, sender)
            _pay_fee(work, transaction)
            unjail(work, sender)
        case _:
            assert_never(body)


def _change_published_task(work: Workspace, transaction: Transaction, body: ContractBody) -> None:
    """Take what makes, changes or values a contract, on a chain that has contracts."""
    if not work.rules.has_contracts:
        advice = "see `bflnode chain upgrade`"
        raise Rejection(
            Reason.UNSUPPORTED, kind=transaction.kind.name, edition=current_edition(work.view), advice=advice
        )
    match body:
        case TaskPublish():
            price = cost(work.view, body)
            _require_payment(work, transaction, price)
            check_publish(work, transaction.sender, body)
            _pay_fee(work, transaction)
            _debit(work, transaction.sender, price)
            publish(work, transaction.sender, body, transaction.id)
        case TaskCancel():
            _require_payment(work, transaction)
            cancel(work, transaction.sender, body)
            _pay_fee(work, transaction)
        case TaskAccept():
            accept(work, transaction.sender, body)
        case TaskUnseal() | TaskValue() | TaskJudge():
            shapley_phases.apply(work, transaction, body)
        case _:
            assert_never(body)


def _require_payment(work: Workspace, transaction: Transaction, amount: int = 0) -> None:
    """Check expiry, nonce and funds.

    Raises:
        Rejection: UNKNOWN_ACCOUNT, EXPIRED, WRONG_NONCE, INSUFFICIENT_FUNDS.
    """
    account = ACCOUNTS.get(work.view, transaction.sender)
    if account is None:
        raise Rejection(Reason.UNKNOWN_ACCOUNT, account=transaction.sender)
    if transaction.valid_until_ms and work.context.time_ms > transaction.valid_until_ms:
        raise Rejection(Reason.EXPIRED, valid_until_ms=transaction.valid_until_ms, time_ms=work.context.time_ms)
    if transaction.nonce != account.nonce:
        kind = Premature if transaction.nonce > account.nonce else Rejection
        raise kind(Reason.WRONG_NONCE, nonce=transaction.nonce, expected=account.nonce)
    if account.balance < amount + transaction.fee:
        raise Rejection(Reason.INSUFFICIENT_FUNDS, balance=account.balance, needed=amount + transaction.fee)


def _pay_fee(work: Workspace, transaction: Transaction) -> None:
    """Use up the nonce and give the fee to the block's proposer."""
    account = ACCOUNTS.get(work.view, transaction.sender)
    assert account is not None, "checked by _require_payment"
    paid = Account(account.balance - transaction.fee, account.nonce + 1)
    ACCOUNTS.put(work.view, transaction.sender, paid)
    if transaction.fee:
        work.credit(work.context.proposer, transaction.fee)


def _debit(work: Workspace, account: AccountId, amount: int) -> None:
    """Take what `_require_payment` has checked."""
    record = ACCOUNTS.get(work.view, account)
    assert record is not None, "checked by _require_payment"
    ACCOUNTS.put(work.view, account, replace(record, balance=record.balance - amount))
