"""`found --continue`, and `join` with the genesis that it makes."""

import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from bflnode.node.cli.console.members import find_member, member_names
from bflnode.node.cli.console.options import CommandError, Function, OwnPath, reading, require_free, require_terminal
from bflnode.node.cli.console.output import emit, printable
from bflnode.node.config.default_home import DEFAULT_HOME
from bflnode.node.support.formatting import moment, short

if TYPE_CHECKING:
    from bflnode.node.config.home import Home
    from bflnode.node.membership.founding.continuation import Continuation


def continue_options(function: Function) -> Function:
    """The options of `found` that continue a network."""
    yes = click.option("--yes", is_flag=True, help="Skip the prompt of --name or --continue.")
    home = click.option(  # no default: plain `found` must work for a user without a home directory
        "--home",
        type=OwnPath(),
        envvar="BFLNODE_HOME",
        help=f"The node's home folder, for --name or --continue; default: BFLNODE_HOME, or {DEFAULT_HOME}.",
    )
    lost = click.option(
        "--lost",
        multiple=True,
        metavar="MEMBER",
        help="With --continue: a member that has lost its key. Its vote and stake are suspended until it returns by "
        "`invite MEMBER --replace`. Repeatable.",
    )
    return click.option(
        "--continue",
        "is_continued",
        is_flag=True,
        help="Continue a network that has permanently lost a third of its stake or votes, under a new chain id. "
        "With --founders, sign the new genesis and stop voting on the old chain; with the signed files, combine them.",
    )(lost(yes(home(function))))


def found_continued(files: Sequence[Path], output: Path, as_json: bool, given: dict[str, Any]) -> None:
    """Sign a continuation, or combine the signed files."""
    from bflnode.node.chain.stored import stopped
    from bflnode.node.config.home import Home, expanded
    from bflnode.node.membership.founding.continuation import consent, prepare, read_continuation
    from bflnode.storage.durable import write_durably

    if bool(files) == bool(given["founders"]) or given["draft"] is not None:
        raise click.UsageError("--continue takes either --founders, to sign, or the founders' signed files.")
    if not files and click.get_current_context().get_parameter_source("output") is ParameterSource.DEFAULT:
        raise click.UsageError("name the file for this founder's consent, such as -o north.consent.")
    require_free(output, given["force"])
    joining = f"every member stops its node and runs `bflnode join {shlex.quote(output.name)}`"
    if files:
        continuation = read_continuation(files)
        answer = _show(continuation, as_json)
        step = joining
    else:
        home = Home(expanded(given["home"] or DEFAULT_HOME))
        with reading(home) as reader:
            chain = reader.decisions()
        founders = {find_member(name, member_names(home, chain), chain) for name in given["founders"].split(",")}
        lost = {find_member(name, member_names(home, chain), chain) for name in given.get("lost", ())}
        with stopped(home):
            continuation = prepare(home, founders, lost)
            answer = _show(continuation, as_json)
            _confirm("Sign, and stop voting on the old chain permanently?", given["yes"])
            continuation = consent(home, continuation)
        step = "one founder combines all founders' files with `bflnode found --continue FILE... -o continued.json`"
        if len(founders) == 1:
            step = joining
    try:
        write_durably(output, continuation.to_bytes())
    except OSError as error:
        raise CommandError(f"cannot write {output}: {error.strerror}: run this again with another -o") from error
    emit(answer | {"file": str(output)}, as_json, lambda _: click.echo(f"wrote {output}: {step}"))


def join_continued(path: Path, home: "Home", *, yes: bool, as_json: bool, approval: str | None) -> bool:
    """Move a member's home to a continued network; False if the genesis founds a new one."""
    from bflnode.node.chain.stored import stopped
    from bflnode.node.config.home import read_genesis
    from bflnode.node.membership.founding.continuation import check_continuation, read_continuation, switch_chain
    from bflnode.node.owner.setup import set_approval
    from bflnode.node.privacy.ledger import Approval

    if not home.genesis_file.exists() or read_genesis(path).origin is None:
        return False
    continuation = read_continuation([path])
    with stopped(home):
        check_continuation(home, continuation)
        answer = _show(continuation, as_json)
        _confirm("Leave the old chain permanently, and join this one?", yes)
        if approval:
            set_approval(home, Approval(approval))
        previous = switch_chain(home, continuation)
    old_home = shlex.quote(str(previous.root))
    done = f"joined: {home.how_to_start}. To read the old chain and its models, give --home {old_home}"
    if continuation.genesis.offers:
        done += "\nOnce the nodes run, one member brings back each lost member with `bflnode invite NAME --replace`."
    emit(answer | {"home": str(home.root), "previous_home": str(previous.root)}, as_json, lambda _: click.echo(done))
    return True


def _show(continuation: "Continuation", as_json: bool) -> dict[str, Any]:
    """Print the terms, on standard error with --json, and return them."""
    from bflnode.consensus.codec.keys import account_text
    from bflnode.node.chain.decision_file import token_count
    from bflnode.node.membership.founding.founding_file import comparison_code

    genesis, origin = continuation.genesis, continuation.origin
    code = comparison_code(genesis, None)
    votes = f"{len(genesis.members)} members keep their votes; validators that do not continue lose theirs."
    for line in (
        f"Network {genesis.name} leaves chain {short(origin.chain_id.hex())} at block {origin.height} of "
        f"{moment(genesis.time_ms)}, and continues as chain {genesis.chain_id.hex()}. Its validators are:",
        *(f"  {account_text(one.account)} with {token_count(one.stake)}" for one in genesis.validators),
        f"All {len(genesis.accounts)} accounts keep their tokens and spent privacy budget; other stake is unbonded.",
        *([votes] if genesis.members else []),
        *(
            f"Account {short(one.account.hex())} gets its vote and a stake of {token_count(one.stake)} once its node, "
            "or that of its new key, has caught up."
            for one in genesis.offers
        ),
        "Open tasks are cancelled and refunded, and their whole privacy cost is charged. Reputation starts again.",
        "Only decisions add members or stake. Proofs of the old chain are not valid on the new one.",
        f"Code {code}: all founders must see the same code, compare it by phone.",
    ):
        click.echo(printable(line), err=as_json)
    return {
        "name": genesis.name,
        "chain_id": genesis.chain_id.hex(),
        "code": code,
        "previous_chain_id": origin.chain_id.hex(),
        "previous_height": origin.height,
        "founders": [{"account": account_text(one.account), "stake": one.stake} for one in genesis.validators],
        "offers": [{"account": account_text(one.account), "stake": one.stake} for one in genesis.offers],
    }


def _confirm(question: str, yes: bool) -> None:
    if not yes:
        require_terminal("review the terms, then give --yes; this key then never votes on the old chain again")
        click.confirm(question, abort=True, err=True)
