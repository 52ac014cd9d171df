"""The verb that turns a forged proof file into evidence against the validators that signed it.

Apart from `proof`, which needs neither home nor node: what is forged shows only beside the real chain.
"""

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.options import (
    VERIFICATION_FAILED,
    CommandError,
    OwnPath,
    examples,
    reading,
    reading_options,
)
from bflnode.node.cli.console.output import emit, facts
from bflnode.node.cli.console.sending import require_running

from .proof import read_proof

if TYPE_CHECKING:
    from bflnode.consensus.chain.quorum import ValidatorSet
    from bflnode.consensus.codec.types import ChainId
    from bflnode.consensus.lightclient.forgery import Forgery
    from bflnode.consensus.lightclient.verifier import SignedHeader
    from bflnode.node.config.home import Home
    from bflnode.node.queries.reader import Reader


@click.command(
    "extract", epilog=examples("bflnode evidence extract forged.proof", "bflnode evidence extract forged.proof --send")
)
@click.argument("file", type=OwnPath())
@click.option(
    "--send", "is_sent", is_flag=True, help="Submit the evidence to the chain, so that the offenders are slashed."
)
@reading_options
def evidence_extract(file: Path, is_sent: bool, home: "Home", as_json: bool) -> None:
    """Extract double-signing evidence from a forged proof file.

    Compares the blocks in FILE with this node's chain, and lists the validators that signed two different blocks in the
    same consensus round.
    """
    from bflnode.consensus.codec.rejection import Rejection
    from bflnode.consensus.codec.types import ChainId
    from bflnode.consensus.lightclient.forgery import find_forgeries

    with reading(home) as reader:
        if is_sent:
            require_running(reader, home)
        chain_id = ChainId(bytes.fromhex(reader.status()["chain_id"]))
        try:
            chain = read_proof(file).chain
            real = {step.header.height: _known(reader, step.header.height) for step in chain.steps}
            forgeries = find_forgeries(chain_id, chain, real.get)
        except Rejection as rejection:
            raise CommandError(f"{file} cannot be compared: {rejection}", VERIFICATION_FAILED) from rejection
        compared = sum(found is not None for found in real.values())
        if not compared:
            raise CommandError(
                f"this node has none of the blocks in {file}: use a node that has the whole chain (--home)"
            )
        answer = {
            "blocks": compared,
            "forged": [_described(forgery) for forgery in forgeries],
            "sent": _send(reader, home, chain_id, forgeries) if is_sent else [],
        }
    emit(answer, as_json, _render)


def _known(reader: "Reader", height: int) -> tuple["SignedHeader", "ValidatorSet"] | None:
    """The real block of a height, with those who signed it."""
    from bflnode.consensus.lightclient.verifier import SignedHeader, set_of
    from bflnode.consensus.state.tables import Validators

    found = reader.commit(height=height)
    if found is None:
        return None
    signed, validators = bytes.fromhex(found["signed"]), bytes.fromhex(found["validators"])
    own = set_of(Validators.from_bytes(validators, max_bytes=len(validators)))
    return SignedHeader.from_bytes(signed, max_bytes=len(signed)), own


def _described(forgery: "Forgery") -> dict[str, Any]:
    from bflnode.consensus.codec.keys import account_text

    return {
        "height": forgery.real.header.height,
        "forged": forgery.forged.header.id.hex(),
        "real": forgery.real.header.id.hex(),
        "forged_round": forgery.forged.commit.round,
        "real_round": forgery.real.commit.round,
        "offenders": [account_text(evidence.offender) for evidence in forgery.evidence],
    }


def _send(
    reader: "Reader", home: "Home", chain_id: "ChainId", forgeries: tuple["Forgery", ...]
) -> list[dict[str, Any]]:
    """Send one evidence for each offender; an account is punished once for ever."""
    from bflnode.consensus.chain.transaction import sign_transaction
    from bflnode.consensus.codec.keys import account_text
    from bflnode.node.api.errors import RpcError

    first = {evidence.offender: evidence for forgery in reversed(forgeries) for evidence in forgery.evidence}
    key, sent = home.load_account_key(), []
    for offender, evidence in first.items():
        transaction = sign_transaction(key, chain_id, evidence)
        subject = {"offender": account_text(offender)}
        try:
            sent.append({**subject, **reader.broadcast_tx(transaction=transaction.encoded.hex())})
        except RpcError as error:
            sent.append({**subject, "status": "refused", "reason": str(error)})
    return sent


def _render(answer: dict[str, Any]) -> None:
    if not answer["forged"]:
        click.echo(f"nothing is forged: {answer['blocks']} blocks compared, and this chain has all of them")
    for forged in answer["forged"]:
        facts(
            [
                ("height", forged["height"]),
                ("real block", f"{forged['real']}, round {forged['real_round']}"),
                ("forged block", f"{forged['forged']}, round {forged['forged_round']}"),
                *(("signed both", offender) for offender in forged["offenders"]),
            ]
        )
        if not forged["offenders"]:
            why = (
                "no validator signed both blocks"
                if forged["forged_round"] == forged["real_round"]
                else "the blocks are from different consensus rounds, in which an honest validator may vote differently"
            )
            click.echo(f"  no evidence: {why}")
    for sent in answer["sent"]:
        click.echo(f"evidence against {sent['offender']}: {sent.get('reason') or 'sent, ' + sent['id']}")
