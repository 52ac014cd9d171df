"""Edition 7's membership rules give the states and rejections of version 0.6.0. Never record them again."""

import json
from typing import Any

from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.transaction import Transaction
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.ledger import genesis_state
from bflnode.consensus.state.membership import voting_members
from bflnode.consensus.state.workspace import BlockContext, Workspace
from bflnode.consensus.transaction_effects import apply_transaction

from .archives import FROZEN

VECTORS = FROZEN / "7" / "membership.json"
PREFIXES = (b"cell/members", b"cell/governance", b"decision/", b"offer/", b"removed/", b"stake/")


def replayed(genesis: Genesis, transactions: dict[str, Transaction]) -> dict[str, Any]:
    """Each transaction's outcome within the first block, and the state entries of membership afterwards."""
    context = BlockContext(1, 0, genesis.time_ms, genesis.validators[0].account)
    work, steps = Workspace(genesis, context, genesis_state(genesis)), {}
    for name, transaction in transactions.items():
        outcome = "applied"
        try:
            apply_transaction(work, transaction)
        except Rejection as rejection:
            outcome = rejection.reason.value
        steps[name] = {"outcome": outcome, "votes": len(voting_members(work.view)), "bytes": transaction.encoded.hex()}
    state = {key.hex(): value.hex() for prefix in PREFIXES for key, value in work.view.scan(prefix)}
    return {"genesis": genesis.to_bytes().hex(), "steps": steps, "state": state}


def test_recorded_transactions_have_the_same_outcomes_and_state() -> None:
    for case in json.loads(VECTORS.read_text()):
        genesis = Genesis.from_bytes(bytes.fromhex(case["genesis"]), max_bytes=2**16)
        encoded = {name: bytes.fromhex(step["bytes"]) for name, step in case["steps"].items()}
        transactions = {name: Transaction.from_bytes(data, max_bytes=2**16) for name, data in encoded.items()}

        assert replayed(genesis, transactions) == case
