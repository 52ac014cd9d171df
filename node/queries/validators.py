"""Stake, validators and offences of a chain as JSON-ready values.

What belongs here: formatting what `chain_queries` was asked for. The rules are in
`bflnode.consensus.validators.staking`.
"""

from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.transaction import Evidence
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.record_json import record_to_json
from bflnode.consensus.codec.types import AccountId, TransactionId
from bflnode.consensus.state.membership import is_removed
from bflnode.consensus.state.tables import (
    OFFENCES,
    STAKES,
    Offence,
    current_attendance,
    current_queue,
    current_validators,
    stake_of,
)
from bflnode.consensus.state.tree import StateReader
from bflnode.consensus.validators.staking import validator_status
from bflnode.node.api import chain_types
from bflnode.node.runtime.health.standing_advice import advice
from bflnode.storage.chain_store import ChainStore

AWAY_MS = 60_000
"""A validator is away when it has been in no commit for so long: proposers leave out whose vote comes late."""


def validators_away(reader: StateReader) -> list[AccountId]:
    """The validators that are away, as far as blocks tell: while none comes, nobody counts."""
    away = {member.account for member in current_attendance(reader).members if member.away_ms >= AWAY_MS}
    return [account for account in current_validators(reader).accounts if account in away]


def validator_json(genesis: Genesis, reader: StateReader, account: AccountId) -> chain_types.Validator:
    """An account as a validator, whether it is one or not.

    `index` is its place in commits, None outside the set; `missed` counts the commits of the last `window` without it.
    """
    validators, queue, stake = current_validators(reader), current_queue(reader), stake_of(reader, account)
    attendance = current_attendance(reader)
    attended = next((member for member in attendance.members if member.account == account), None)
    return {
        "index": validators.index_of(account),
        "account": account_text(account),
        "stake": stake.bonded,
        "standing": "removed" if is_removed(reader, account) else validator_status(reader, account).value,
        "votes": validators.stake_of(account),
        "share": validators.stake_of(account) / validators.total,
        "jailed": stake.jailed_until_ms is not None,
        "jailed_until_ms": stake.jailed_until_ms,
        "tombstoned": stake.is_tombstoned,
        "missed": 0 if attended is None else attended.count,
        "window": genesis.parameters.attendance_window,
        "recorded": len(attendance.recorders),
        "unbonding": [{"amount": entry.amount, "release_ms": entry.release_ms} for entry in stake.unbonding],
        "queue_position": queue.index(account) if account in queue else None,
        "advice": advice(genesis, reader, account),
    }


def validators_json(genesis: Genesis, reader: StateReader, own: AccountId) -> list[chain_types.ValidatorLine]:
    """Who votes on the next block, in the order that commits use; then who has a stake and doesn't vote, by key."""
    voting = current_validators(reader).accounts
    others = [AccountId(key) for key, _ in STAKES.scan(reader) if AccountId(key) not in voting]
    return [
        {**validator_json(genesis, reader, account), "is_own": account == own} for account in (*voting, *sorted(others))
    ]


def offences_json(store: ChainStore, reader: StateReader) -> list[chain_types.Offence]:
    """All punishments, by account and height, with the messages that prove a double signature."""
    return [_offence_json(store, key, offence) for key, offence in OFFENCES.scan(reader)]


def _offence_json(store: ChainStore, key: bytes, offence: Offence) -> chain_types.Offence:
    account, height = AccountId(key[:32]), int.from_bytes(key[32:40], "big")
    stored = store.transaction(TransactionId(offence.transaction))
    body = None if stored is None else stored.transaction.body
    return {
        "account": account_text(account),
        "kind": offence.kind.name.lower().replace("_", "-"),
        "height": height,
        "time_ms": offence.time_ms,
        "slashed": offence.slashed,
        "transaction": offence.transaction.hex(),
        "reporter": None if stored is None else account_text(stored.transaction.sender),
        "evidence": record_to_json(body) if isinstance(body, Evidence) else None,
    }
