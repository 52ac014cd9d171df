"""The verbs about proofs: have one made by a node, and check one offline, without a home, a node or torch."""

import re
import shlex
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.options import (
    VERIFICATION_FAILED,
    CommandError,
    Function,
    OwnPath,
    examples,
    json_option,
    reading,
    reading_options,
    require_free,
    task_option,
)
from bflnode.node.cli.console.output import emit, facts, paragraph
from bflnode.node.support.formatting import duration, hex_digits, moment

if TYPE_CHECKING:
    from bflnode.consensus.lightclient.proof_file import Body, CheckedProof
    from bflnode.consensus.lightclient.verifier import Trust
    from bflnode.node.config.home import Home
    from bflnode.node.queries.reader import Reader


ANCHOR_KEYS = ("trust", "trust_expires_ms", "lasting_trust")

DURATION_UNITS_MS = {"s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}


def _as_trusting_period(context: click.Context, parameter: click.Parameter, value: str | None) -> int | None:
    """A length of time, or "any"."""
    from bflnode.consensus.lightclient.verifier import ANY_AGE_MS

    return ANY_AGE_MS if value == "any" else _as_milliseconds(context, parameter, value)


def _as_milliseconds(_context: click.Context, _parameter: click.Parameter, value: str | None) -> int | None:
    """A length of time such as 90s, 10m, 12h or 14d."""
    if value is None:
        return None
    found = re.fullmatch(r"(\d{1,9})([smhd])", value)
    if found is None:
        raise click.BadParameter(f"{value!r} is not a duration: write one like 90s, 10m, 12h or 14d.")
    return int(found[1]) * DURATION_UNITS_MS[found[2]]


@click.group(
    epilog=examples(
        "bflnode proof balance -o balance.proof",
        "bflnode proof model --client 3fa9 --round 3 -o model.proof",
        "bflnode proof check model.proof --genesis genesis.json --model theirs.safetensors",
    )
)
def proof() -> None:
    """Create and verify light-client proofs.

    A proof lets somebody who does not follow the chain verify a balance, a model or a transaction.
    """


start_option = click.option(
    "--from",
    "start",
    type=click.IntRange(0),
    default=0,
    show_default=True,
    metavar="HEIGHT",
    help="Height of the block that the verifier trusts, where the proof starts; 0 is the genesis.",
)


def _making_options(function: Function) -> Function:
    """What all verbs have that make a proof."""
    for option in (
        click.option("--force", is_flag=True, help="Overwrite an existing file."),
        click.option(
            "-o",
            "--output",
            type=OwnPath(),
            help="Proof file to write; default: balance.proof, model.proof or tx.proof, after the command.",
        ),
        start_option,
    ):
        function = option(function)
    return function


@proof.command(
    "balance",
    epilog=examples(
        "bflnode proof balance",
        "bflnode proof balance 3fa9 -o theirs.proof",
        "bflnode proof balance 3fa9 --from 1200 --json",
    ),
)
@click.argument("account", default="")
@_making_options
@reading_options
def proof_balance(account: str, start: int, output: Path | None, force: bool, home: "Home", as_json: bool) -> None:
    """Prove an account's balance, or that it does not exist.

    The proof is for the state after the latest block. ACCOUNT defaults to this node's account. An account that does not
    exist must be given in full, with its checksum.
    """
    _make(home, as_json, output or Path("balance.proof"), force, kind="balance", reference=account, start=start)


@proof.command(
    "model",
    epilog=examples("bflnode proof model --round 3", "bflnode proof model --client 3fa9 --round 3 -o model.proof"),
)
@click.option(
    "--client",
    default="",
    metavar="ACCOUNT",
    help="Client's name, account id or id prefix; default: this node's account.",
)
@click.option(
    "--round",
    "number",
    default="latest",
    show_default=True,
    metavar="N",
    help="Learning round in which the model was aggregated.",
)
@_making_options
@reading_options
@task_option
def proof_model(home: "Home", as_json: bool, output: Path | None, force: bool, client: str, **asked: Any) -> None:
    """Prove that a client's model is part of a global model.

    The proof covers both model ids, the cluster, the aggregation weight and the payout.
    """
    _make(home, as_json, output or Path("model.proof"), force, kind="model", reference=client, **asked)


@proof.command("tx", epilog=examples("bflnode proof tx 5f0c…", "bflnode proof tx 5f0c… -o payment.proof --json"))
@click.argument("identifier", metavar="ID")
@_making_options
@reading_options
def proof_tx(identifier: str, start: int, output: Path | None, force: bool, home: "Home", as_json: bool) -> None:
    """Prove that a transaction is in a finalised block."""
    _make(home, as_json, output or Path("tx.proof"), force, kind="tx", reference=identifier, start=start)


def _make(home: "Home", as_json: bool, output: Path, force: bool, **asked: Any) -> None:
    """Have a proof made and write it."""
    require_free(output, force)
    with reading(home) as reader:
        if asked["kind"] != "tx":
            asked["reference"] = _named_account(reader, home, asked["reference"])
        answer = write_proof(reader, output, **asked)
    emit(answer, as_json, _render_made)
    show_contents(answer)


def _named_account(reader: "Reader", home: "Home", reference: str) -> str:
    """The account that a name means. The node may be untrusted, so it cannot redefine an id or a local name."""
    from bflnode.node.cli.console.members import labels_of
    from bflnode.node.config.account_names import known_names, matching_accounts

    names = known_names(home)
    if not hex_digits(reference).strip(" 0123456789abcdef"):
        return names.get(reference, reference)
    found = matching_accounts(reference, {**labels_of(reader).names, **names})
    return found[0] if len(found) == 1 else reference


def write_proof(reader: "Reader", output: Path, **asked: Any) -> dict[str, Any]:
    """Have a node prove something, see that it proves what was asked for, and write the file.

    Returns:
        What is proven, what somebody who checks it has to trust, and as `in_proof` what else the file shows.

    Raises:
        CommandError: the proof doesn't hold, or can't be written.
    """
    from bflnode.node.privacy.disclosure.proof_contents import proof_contents
    from bflnode.storage.durable import atomic_file

    from .proof_report import proven_json

    data = _proof_bytes(reader.proof(**asked))
    checked = _checked_by_its_start(data)
    proven = proven_json(checked.proven)
    _require_what_was_asked(proven, **asked)
    try:
        with atomic_file(output, is_private=True) as file:  # it holds whole records of every site
            file.write(data)
    except OSError as error:
        raise CommandError(f"cannot write {output}: {error.strerror}") from error
    header = checked.verified.header
    return {
        "kind": asked["kind"],
        "proven": proven,
        "chain_id": header.chain_id.hex(),
        "height": header.height,
        "block": header.id.hex(),
        "time_ms": header.time_ms,
        **_anchors(data, checked),
        "output": str(output),
        "size_bytes": len(data),
        "in_proof": proof_contents(data),
    }


def show_contents(answer: dict[str, Any]) -> None:
    """Tell the owner on standard error, so also beside JSON, what the new proof of `write_proof` shows of sites."""
    from bflnode.node.privacy.disclosure.on_chain import proof_notice

    for line in proof_notice(answer["in_proof"]):
        click.echo(line, err=True)


def _anchors(data: bytes, checked: "CheckedProof") -> dict[str, Any]:
    """The trust anchors that verify a proof: its start until that expires, and the proven block for ever."""
    from bflnode.consensus.lightclient.proof_file import decode_proof
    from bflnode.consensus.lightclient.verifier import DEFAULT_TRUSTING_PERIOD_MS, Trust, trusting_period_ms

    header, trusted = checked.verified.header, checked.verified.trusted
    unbonding_ms = _unbonding_ms(decode_proof(data), Trust(trusted.height, trusted.id))
    period_ms = DEFAULT_TRUSTING_PERIOD_MS if unbonding_ms is None else trusting_period_ms(unbonding_ms)
    lasting, expires_ms = f"{header.height}:{header.id.hex()}", trusted.time_ms + period_ms
    if not checked.verified.steps or expires_ms <= max(header.time_ms, time.time_ns() // 1_000_000):
        return {"trust": lasting, "trust_expires_ms": None, "lasting_trust": lasting}
    start = trusted.chain_id.hex() if trusted.height == 0 else f"{trusted.height}:{trusted.id.hex()}"
    return {"trust": start, "trust_expires_ms": expires_ms, "lasting_trust": lasting}


def show_check_command(file: str, anchors: dict[str, Any], *options: str) -> None:
    """Print the command that verifies a new proof; `anchors` has the `ANCHOR_KEYS` of `write_proof`'s answer."""
    click.echo(f"  bflnode proof check {shlex.join([file, '--trust', anchors['trust'], *options])}")
    if anchors["trust_expires_ms"] is not None:
        click.echo(f"After {moment(anchors['trust_expires_ms'])}, use --trust {anchors['lasting_trust']}")
    paragraph("The verifier must confirm the id after --trust with a source other than you, such as another member.")


def _proof_bytes(answer: Any) -> bytes:
    """The file in a node's answer, which may be any JSON where the node is somebody else's."""
    text = answer.get("proof") if isinstance(answer, dict) else None
    try:
        return bytes.fromhex(text if isinstance(text, str) else "-")
    except ValueError as error:
        raise CommandError("the node's response contains no proof: ask another node", VERIFICATION_FAILED) from error


def _require_what_was_asked(proven: dict[str, Any], *, kind: str, reference: str, number: str = "", **_: Any) -> None:
    """A node may prove something true that nobody asked for; the reference of a result is the id of its model."""
    name = {"balance": "account", "model": "client", "tx": "id", "result": "output", "analysis": "state"}[kind]
    is_right = str(proven.get(name, "")).startswith(hex_digits(reference))
    if number == "best":
        is_right = is_right and "best" in proven
    elif number.isdigit():
        is_right = is_right and proven.get("round") == int(number)
    if not is_right:
        raise CommandError("the node's proof does not match the request: ask another node", VERIFICATION_FAILED)


def _render_made(answer: dict[str, Any]) -> None:
    from .proof_report import proven_facts

    lines = proven_facts(answer["kind"], answer["proven"])
    facts([*lines, ("as of", f"block {answer['height']}, {moment(answer['time_ms'])}")])
    click.echo(f"wrote {answer['output']}, {answer['size_bytes']} bytes; anybody can verify it with")
    show_check_command(answer["output"], answer)


@proof.command(
    "check",
    epilog=examples(
        "bflnode proof check balance.proof --genesis genesis.json --max-age 10m",
        "bflnode proof check balance.proof --trust 1200:77c1… --trusting-period 14d",
        "bflnode proof check model.proof --genesis genesis.json --model theirs.safetensors --json",
    ),
)
@click.argument("file", type=OwnPath())
@click.option(
    "--trust",
    metavar="HEIGHT:ID|CHAIN",
    default="",
    help="Trusted block (HEIGHT:ID) or trusted chain id to verify the proof against.",
)
@click.option("--genesis", type=OwnPath(), help="Trusted genesis file to verify the proof against.")
@click.option(
    "--trusting-period",
    metavar="TIME|any",
    callback=_as_trusting_period,
    help="Maximum age of the trusted block; default: two thirds of the unbonding period (`unbonding_ms`), or 14d "
    "without a genesis.",
)
@click.option(
    "--max-age", metavar="TIME", callback=_as_milliseconds, help="Maximum age of the proven block, such as 10m."
)
@click.option(
    "--model", type=OwnPath(), help="Also check that this safetensors file is a model in the proof, and show which."
)
@json_option
def proof_check(
    file: Path,
    trust: str,
    genesis: Path | None,
    trusting_period: int | None,
    max_age: int | None,
    model: Path | None,
    as_json: bool,
) -> None:
    """Verify a proof offline.

    Shows the proven statement with its block and time, or reports the first fault with exit code 4. For an analysis
    it derives the result table from the proof, and prints it.

    You need a trust anchor from a source other than the proof's sender: the network's genesis file, its chain id, or
    the height and id of a block.
    """
    from bflnode.consensus.codec.rejection import Rejection
    from bflnode.consensus.lightclient.proof_file import check_proof
    from bflnode.consensus.lightclient.verifier import Clock

    from .proof_report import check_json, refusal_text

    if bool(trust) == bool(genesis):
        raise click.UsageError("give exactly one trust anchor: --trust HEIGHT:ID, --trust CHAIN or --genesis FILE.")
    now_ms = time.time_ns() // 1_000_000
    try:
        body = read_proof(file)
        body, trusted = _with_genesis(body, genesis) if genesis else (body, _parse_trust(trust))
        checked = check_proof(body, trusted, Clock(now_ms, trusting_period))
    except Rejection as rejection:
        fault = refusal_text(rejection)
        raise CommandError(f"{file} failed verification: {fault}", VERIFICATION_FAILED) from rejection
    answer = check_json(checked, now_ms, _unbonding_ms(body, trusted))
    if max_age is not None and answer["age_ms"] > max_age:
        raise CommandError(
            f"{file} is about block {answer['height']}, {duration(answer['age_ms'])} old, but --max-age is "
            f"{duration(max_age)}: ask for a new proof, or ask another node",
            VERIFICATION_FAILED,
        )
    if model is not None:
        answer["model_file"] = _which_model(model, answer)
    emit(answer, as_json, _render_check)


def read_proof(file: Path) -> "Body":
    """Read a proof file, of any size."""
    from bflnode.consensus.lightclient.proof_file import MAX_PROOF_FILE_BYTES, decode_proof

    try:
        with file.open("rb") as stream:
            return decode_proof(stream.read(MAX_PROOF_FILE_BYTES + 1))
    except OSError as error:
        raise CommandError(f"cannot read {file}: {error.strerror}") from error


def _with_genesis(body: "Body", file: Path) -> tuple["Body", "Trust"]:
    """The proof with a genesis that is trusted in the place of its own."""
    from dataclasses import replace

    from bflnode.consensus.codec.types import BlockId
    from bflnode.consensus.lightclient.verifier import Trust
    from bflnode.node.config.home import read_genesis

    genesis = read_genesis(file)
    chain = replace(body.chain, genesis=genesis.without_past.to_bytes())
    return replace(body, chain=chain), Trust(0, BlockId(genesis.chain_id))


def _parse_trust(text: str) -> "Trust":
    from bflnode.consensus.codec.types import BlockId
    from bflnode.consensus.lightclient.verifier import Trust

    found = re.fullmatch(r"(?:(\d{1,15}):)?(?:0[xX])?([0-9a-fA-F]{64})", text.strip())
    if found is None:
        raise click.UsageError(f"--trust {text[:90]!r} is neither HEIGHT:ID nor a chain id: an id has 64 hex digits.")
    return Trust(int(found[1] or 0), BlockId(bytes.fromhex(found[2])))


def _unbonding_ms(body: "Body", trust: "Trust") -> int | None:
    """How long stake stays bound, if the genesis is what is trusted."""
    from bflnode.consensus.chain.genesis import MAX_GENESIS_BYTES, Genesis

    if trust.height != 0:
        return None
    return Genesis.from_bytes(body.chain.genesis, max_bytes=MAX_GENESIS_BYTES).parameters.unbonding_ms


def _checked_by_its_start(data: bytes) -> "CheckedProof":
    """Check a proof as somebody would who trusts its start: what a node answers may be wrong.

    This machine's clock plays no part. A wrong clock can date a valid block in the future, and the start is the
    node's own choice, so a limit on either date would prove nothing.
    """
    from bflnode.consensus.chain.genesis import MAX_GENESIS_BYTES, Genesis
    from bflnode.consensus.codec.rejection import Rejection
    from bflnode.consensus.codec.types import BlockId
    from bflnode.consensus.lightclient.proof_file import check_proof, decode_proof
    from bflnode.consensus.lightclient.verifier import ANY_AGE_MS, Clock, Trust

    try:
        body = decode_proof(data)
        anchor = body.chain.anchor
        if anchor is not None:
            trust = Trust(anchor.height, anchor.id)
        else:
            genesis = Genesis.from_bytes(body.chain.genesis, max_bytes=MAX_GENESIS_BYTES)
            trust = Trust(0, BlockId(genesis.chain_id))
        return check_proof(body, trust, Clock(ANY_AGE_MS, ANY_AGE_MS))
    except Rejection as rejection:
        raise CommandError(
            f"the node's proof is invalid ({rejection}): see `bflnode chain verify`, or ask another node",
            VERIFICATION_FAILED,
        ) from rejection


def _render_check(answer: dict[str, Any]) -> None:
    from .proof_report import proven_facts

    if answer["kind"] == "analysis":
        from bflnode.node.cli.console.analysis_text import show_analysis

        show_analysis(answer["proven"])
        click.echo()
    trusted = "the genesis" if answer["trusted_height"] == 0 else f"block {answer['trusted_height']}"
    lines = [
        *proven_facts(answer["kind"], answer["proven"]),
        ("as of", f"block {answer['height']}, {moment(answer['time_ms'])}, {duration(answer['age_ms'])} ago"),
        ("block", answer["block"]),
        ("chain", answer["chain_id"]),
        ("trusted", f"{trusted}, {duration(answer['trusted_age_ms'])} old; verification steps: {answer['steps']}"),
    ]
    unbonding_ms = answer["unbonding_ms"]
    if unbonding_ms is not None and answer["trusted_age_ms"] > unbonding_ms:
        caution = (
            f"the unbonding period is only {duration(unbonding_ms)}: the trusted block's validators may have left; "
            "trust a newer block"
        )
        lines.append(("caution", caution))
    if answer["model_file"] is not None:
        kind = answer["model_file"].replace("common", "global")  # the JSON keeps its released value
        lines.append(("model file", f"is the {kind}"))
    facts(lines)


def _which_model(file: Path, answer: dict[str, Any]) -> str:
    """Which of the two proven models a file is."""
    from bflnode.consensus.codec.blob import manifest_of
    from bflnode.consensus.codec.rejection import Rejection
    from bflnode.fl.models.model_file import ModelFileError, read_model
    from bflnode.fl.tensors.compression import is_compressed

    is_evaluation = answer["proven"].get("analysis") == "evaluate"
    if answer["kind"] not in ("model", "result") and not is_evaluation:
        raise CommandError(f"--model needs a model proof, but this is a {answer['kind']} proof")
    try:
        content = file.read_bytes()
        found = manifest_of([content if is_compressed(content) else read_model(content)[0]]).id.hex()
    except OSError as error:
        raise CommandError(f"cannot read {file}: {error.strerror}") from error
    except ModelFileError as error:
        raise CommandError(f"{file} {error}", VERIFICATION_FAILED) from error
    except Rejection as rejection:
        raise CommandError(f"{file} is not a model of this network: {rejection}", VERIFICATION_FAILED) from rejection
    proven = answer["proven"]
    if found == proven["output"]:
        if answer["kind"] == "result" and ("cluster" in proven or proven["round"] == 0):
            return "cluster model" if proven["round"] else "initial model"
        return {"model": "global model", "result": "common model", "analysis": "evaluated model"}[answer["kind"]]
    if answer["kind"] != "model":
        raise CommandError(
            f"{file} ({found[:16]}) is not the proven model ({proven['output'][:16]}): "
            "compare with the file that `bflnode task result` wrote",
            VERIFICATION_FAILED,
        )
    if found == proven["model"]:
        return "client's model"
    raise CommandError(
        f"{file} ({found[:16]}) is neither the client's model ({proven['model'][:16]}) nor the global model ("
        f"{proven['output'][:16]}): compare with a file from `bflnode model get`, or where the task compresses "
        "updates, from `bflnode model get --compressed`",
        VERIFICATION_FAILED,
    )
