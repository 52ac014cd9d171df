"""Edition 7's membership rules give the recorded states and rejections.

Until the edition is released, `PYTHONPATH=. python -m tests.compat.test_membership_vectors` records them again.
"""

import json
from dataclasses import replace
from typing import Any

from bflnode.consensus.chain.genesis import Genesis, GenesisOffer, Origin
from bflnode.consensus.chain.transaction import AcceptVote, Bond, Transaction, sign_transaction
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import TOKEN
from bflnode.consensus.ledger import genesis_state
from bflnode.consensus.store.membership import voting_members
from bflnode.consensus.store.workspace import BlockContext, Workspace
from bflnode.consensus.transaction_effects import apply_transaction
from tests.consensus.deciding import decision, member, new_actor, removal
from tests.consensus.governance.test_admissions import admission
from tests.consensus.governance.test_votes import chain, offer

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


def record() -> list[dict[str, Any]]:
    harness = chain(members=1, edition=7)
    south, east, west, heir = (new_actor(harness) for _ in range(4))
    admissions = {
        "admit south": admission(harness, south),
        "admit east with the same number": decision(harness, member(harness, east), offer(harness, east), by=[0]),
        "admit a namesake": decision(harness, replace(member(harness, west), name=f"SITE{south}"), by=[0]),
        "replace south before it arrives": decision(harness, removal(harness, south, heir), by=[0]),
        "replay the admission of south": admission(harness, south),
        "the heir arrives": harness.sign(heir, AcceptVote()),
        "admit west without the heir": admission(harness, west),
        "east accepts only the vote": harness.sign(east, AcceptVote()),
        "east arrives": harness.sign(east, Bond(TOKEN)),
        "remove the heir": decision(harness, removal(harness, heir), by=[0, east, heir], number=4),
        "admit west with a lapsed number": decision(harness, member(harness, west), by=[0, east]),
    }
    first = harness.genesis
    origin = Origin(first.chain_id, 1, bytes(32), 7)
    continued = replace(first, origin=origin, offers=(GenesisOffer(harness.account(8), 0),))
    arrival = sign_transaction(harness.keys[8], continued.chain_id, AcceptVote())
    return [replayed(first, admissions), replayed(continued, {"a suspended member returns": arrival})]


def test_recorded_transactions_have_the_same_outcomes_and_state() -> None:
    for case in json.loads(VECTORS.read_text()):
        genesis = Genesis.from_bytes(bytes.fromhex(case["genesis"]), max_bytes=2**16)
        encoded = {name: bytes.fromhex(step["bytes"]) for name, step in case["steps"].items()}
        transactions = {name: Transaction.from_bytes(data, max_bytes=2**16) for name, data in encoded.items()}

        assert replayed(genesis, transactions) == case


if __name__ == "__main__":
    VECTORS.write_text(json.dumps(record(), indent=1) + "\n")
