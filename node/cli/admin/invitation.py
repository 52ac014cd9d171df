"""The command `invite`, and the invited site's part of `start --join`."""

import errno
import os
import shlex
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.addresses import ask_address, keep_proxy
from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.options import (
    UNREACHABLE,
    CommandError,
    FiniteRange,
    OwnPath,
    examples,
    local_options,
    reading,
    require_free,
)
from bflnode.node.cli.console.output import emit, notify, paragraph, printable, table
from bflnode.node.cli.console.sending import require_running
from bflnode.node.support.formatting import moment, short

from .new_home import JoinRequest, MemberRow, confirm_terms, make_joined_home, note_existing_home, show_terms
from .testnet_guests import await_admission, guest_terms, host_warnings, hosted_testnet, make_guest_home

if TYPE_CHECKING:
    from bflnode.consensus.chain.genesis import Genesis
    from bflnode.node.api.decision_types import Decisions
    from bflnode.node.config.home import Home
    from bflnode.node.membership.invitations.invitation import Invitation, JoinTerms, Role

HOUR_MS = 3_600_000
DEFAULT_HOURS = 72

RETURNING = (
    "if a removed member had this name, the home starts on hold with that member's spent privacy budget; `status` "
    "shows it once the node has caught up"
)
"""The inviter's word does not count here, and the site cannot read the chain before its admission."""

MEMBERSHIP_CHECK_S = 10.0
"""How long a member's start waits for the inviter: a service repeats its first command, whoever is online."""


@click.command(
    epilog=examples(
        "bflnode invite south --validator",
        "bflnode invite south east west --validator",
        "bflnode invite west -o west.invitation",
        "bflnode invite west --revoke",
        "bflnode invite south --replace",
        "bflnode invite",
    )
)
@click.argument("name", required=False)
@click.argument("more", metavar="[NAME]...", nargs=-1)
@click.option("--validator", is_flag=True, help="Give the site a validator's stake once its node has caught up.")
@click.option(
    "--valid-hours",
    type=FiniteRange(0, 24 * 90, min_open=True),
    metavar="HOURS",
    help=f"Time within which the site must ask to join. Default: {DEFAULT_HOURS}.",
)
@click.option(
    "--replace",
    is_flag=True,
    help="Invite the member NAME again after it has lost its home. Its new key inherits its name, tokens, stake, "
    "vote and spent privacy budget; the old key loses all rights.",
)
@click.option("--revoke", is_flag=True, help="End the invitation of NAME, and its join request at all members.")
@click.option(
    "-o", "--output", "out", type=OwnPath(dir_okay=False), help="With one NAME: write to this file, do not print."
)
@click.option("--force", is_flag=True, help="Overwrite an existing file.")
@local_options
def invite(
    name: str | None, revoke: bool, home: "Home", as_json: bool, more: tuple[str, ...] = (), **given: Any
) -> None:
    """Invite sites to this network.

    Creates a secret, one-time invitation, which the site gives to `bflnode start --join`. Its join request then appears
    in `bflnode decision list`, and the members admit it with `bflnode decision approve`. This node must be running, and
    reachable from the site.

    With one name, prints the invitation, or writes it to the file that -o names. With several names, writes
    NAME.invitation for each into the current folder, and the options apply to every name.

    NAME is the new member's name. Its vote begins once its node has caught up; until then, repeating the command
    replaces its invitation. For a member that has lost its disk, add --replace. Without NAME, lists the invitations.

    In a testnet of `bflnode testnet up --address`, give its folder as --home. Its guests need no further approval.
    """
    if name is None and (revoke or any(given.values())):
        raise click.UsageError("give the NAME of the site.")
    if revoke and any(given.values()):
        raise click.UsageError("--revoke creates no invitation: leave out the other options.")
    if given.get("replace") and given["validator"]:
        raise click.UsageError("with --replace the member keeps its stake: leave out --validator.")
    if more and given["out"] is not None:
        raise click.UsageError("several invitations go to NAME.invitation in the current folder: leave out -o.")
    home.require()
    if name is None:
        emit(_listed(home), as_json, _show_list)
        return
    names = _distinct((name, *more))
    if revoke:
        emit({"notes": _revoked(home, names)}, as_json, lambda answer: click.echo("\n".join(answer["notes"])))
    else:
        answers = _invited(home, names, given)
        emit(answers if more else answers[0], as_json, lambda _: _show_invitations(answers, home))


def _distinct(names: Sequence[str]) -> Sequence[str]:
    from bflnode.node.config.account_names import namesakes

    for index, name in enumerate(names):
        if namesakes(name, names[:index]):
            raise click.UsageError(f"{printable(name)} is named twice: give each site its own name.")
    return names


def _files(names: Sequence[str], given: dict[str, Any]) -> list[Path | None]:
    """The file of each invitation, once every name is valid and every file is free. None means standard output."""
    from bflnode.node.config.account_names import name_fault

    is_single = len(names) == 1
    for name in names:
        if fault := name_fault(name):
            raise click.BadParameter(fault if is_single else f"{name!r}: {fault}", param_hint="NAME")
        if not is_single and "/" in name:
            raise click.BadParameter(f"{name!r} cannot name a file: invite it alone, with -o FILE", param_hint="NAME")
    files = [given["out"]] if is_single else [Path(f"{name}.invitation") for name in names]
    for file in filter(None, files):
        require_free(file, given["force"])
    if not is_single and not os.access(".", os.W_OK):
        raise CommandError("cannot write the invitations into the current folder: change to another one")
    return files


def _invited(home: "Home", names: Sequence[str], given: dict[str, Any]) -> list[dict[str, Any]]:
    """Issue an invitation for each name. A name or file that is refused leaves all of them unissued."""
    from bflnode.node.membership.decisions.review import returning_name_warnings
    from bflnode.node.membership.invitations.issuing import inherited_role, issue, offered_role, revoke
    from bflnode.node.support.clock import now_ms
    from bflnode.node.support.private_files import NO_PERMISSIONS, is_on_open_disk

    files = _files(names, given)
    with reading(home) as reader:
        require_running(reader, home)
        if given.get("replace"):
            roles = [inherited_role(reader, home, name) for name in names]
        else:
            roles = [offered_role(reader, home, name, is_validator=given["validator"]) for name in names]
        addresses, chain = reader.net_info()["advertised"], reader.decisions()
    expires_ms = now_ms() + round(HOUR_MS * (given["valid_hours"] or DEFAULT_HOURS))
    answers = []
    for name, role, out in zip(names, roles, files, strict=True):
        returning = [] if role.replaces else returning_name_warnings(home, chain, role.name)
        notes = [*revoke(home, name), *returning]
        invitation = issue(home, role, addresses, expires_ms)
        if out is not None:
            _write_invitation(out, invitation)
            if is_on_open_disk(out):
                notes.append(f"other users may be able to read {out}: its disk {NO_PERMISSIONS}. Delete it once sent")
        others = sum(other is not role and not other.replaces for other in roles)
        answers.append(
            {
                "name": role.name,
                "invitation": None if out else invitation.to_text(),
                "file": out and str(out),
                "expires_ms": expires_ms,
                "balance": role.balance,
                "stake": role.stake,
                "replaces": role.replaces and role.replaces.hex(),
                "warnings": [*notes, *_warnings(home, chain, invitation, role, others)],
            }
        )
    return answers


def _write_invitation(out: Path, invitation: "Invitation") -> None:
    from bflnode.node.config.home import KEY_MODE
    from bflnode.storage.durable import write_durably

    try:
        write_durably(out, f"{invitation.to_text()}\n".encode(), mode=KEY_MODE)
    except OSError as error:
        raise CommandError(f"cannot write {out}: {error.strerror}: choose another path") from error


def _warnings(home: "Home", chain: "Decisions", invitation: "Invitation", role: "Role", others: int) -> list[str]:
    """`others` counts the further sites that the same command invites on the same terms."""
    from bflnode.node.chain.decision_file import FAULT_TOLERANT, FEW_VOTERS
    from bflnode.node.membership.decisions.review import is_awaited
    from bflnode.node.membership.founding.address import lost_address_warnings
    from bflnode.node.p2p.transport.hosts import is_loopback

    if (testnet := hosted_testnet(home)) is not None:
        return host_warnings(testnet)
    warnings = _few_validators(sum(one["stake"] > 0 for one in chain["members"]) + others, role)
    if all(is_loopback(address.split("/")[2]) for address in invitation.addresses):
        warnings.append(
            "only this machine can reach this node. For a site elsewhere, let a reachable member invite, or run "
            + with_home("`bflnode stop` and `bflnode start --background --address ADDRESS`, and invite again")
        )
    warnings += [with_home(f"{text}, and invite again") for text in lost_address_warnings(home)]
    voters = sum(bool(one["votes"]) or is_awaited(one) for one in chain["members"])
    if role.has_vote and not role.replaces and voters + others + 1 < FAULT_TOLERANT:
        warnings.append(FEW_VOTERS)
    if invitation.network_key is None:
        warnings.append("this network has no pre-shared key: anybody can read its blocks and models uninvited")
    return warnings


def _few_validators(validators: int, role: "Role") -> list[str]:
    from bflnode.node.chain.decision_file import FAULT_TOLERANT

    if role.replaces or not role.stake or validators + 1 >= FAULT_TOLERANT:
        return []
    halts = f"until {FAULT_TOLERANT} validators have joined, the chain halts whenever one of them is offline"
    return [f"{halts}; {FAULT_TOLERANT} tolerate one failure"]


def _say(text: str) -> None:
    notify(printable(text))


def _show_invitations(answers: Sequence[dict[str, Any]], home: "Home") -> None:
    """Only the invitation goes to standard output, so that it can be piped."""
    for answer in answers:
        click.echo(f"wrote {answer['file']}" if answer["file"] else answer["invitation"])
    for warning in dict.fromkeys(warning for answer in answers for warning in answer["warnings"]):
        _say(f"warning: {warning}.")
    first, is_single = answers[0], len(answers) == 1
    for answer in answers:
        if answer["replaces"]:
            holder = "Its holder" if is_single else f"The holder of {answer['file']}"
            _say(f"{holder} takes over the account {short(answer['replaces'])}.")
    secret = f"this secret invitation only to {first['name']}" if is_single else "each secret file only to its site"
    _say(f"Send {secret}. It works once, until {moment(first['expires_ms'])}.")
    testnet = hosted_testnet(home)
    data = "--data ITS-DATA" if testnet is None or testnet.options.is_founded else ""
    if unit := data and _person_column(home):
        data += f" --unit {shlex.quote(unit)}"
    for answer in answers:
        file = shlex.quote(Path(answer["file"]).name) if answer["file"] else "INVITATION"
        options = data + (" --address ITS-ADDRESS" if answer["stake"] else "")
        _say(f"{answer['name']} runs: bflnode start --join {file} {options}".rstrip())
    if unit:
        _say("--unit names the column that identifies a person; a site gives its own name for that column.")
    if testnet is not None:
        _say(with_home("The testnet admits a guest without further approval. `bflnode members` then lists it."))
        return
    if any(answer["stake"] for answer in answers):
        _say(
            "ITS-ADDRESS is the IP address or host name at which the other validators can dial it, by default on TCP "
            "port 26656. A site that allows no inbound connections gives none, as in --address none."
        )
    step = "send the invitations; once the sites have used them, admit them"
    if is_single:
        step = f"send the invitation; once {first['name']} has used it, admit the site"
    _say(with_home(f"next: {step} from `bflnode decision list`"))


def _person_column(home: "Home") -> str:
    """The privacy unit of the inviter's first dataset, if that is a table."""
    from bflnode.consensus.chain.terms import NO_BLOB
    from bflnode.fl.data.samples import DatasetError
    from bflnode.node.config.settings import load_configuration, shard_path
    from bflnode.node.ingest.datasets import summary

    try:
        found = summary(shard_path(home, load_configuration(home)))
    except DatasetError:  # the inviter need not have data
        return ""
    return found.unit if found.is_table or found.schema != NO_BLOB else ""


def _revoked(home: "Home", names: Sequence[str]) -> list[str]:
    from bflnode.node.config.account_names import namesakes
    from bflnode.node.membership.invitations.issuing import revoke

    def no_invitation(name: str) -> CommandError:
        return CommandError(f"{printable(name)} has no invitation from this member: `bflnode invite` lists them")

    listed = _listed(home)
    for name in names:
        states = {one["state"] for one in listed if namesakes(name, [one["name"]])}
        if states - {"revoked"} == {"admitted"}:
            raise CommandError(f"{name} is a member already: see --remove in `bflnode decision draft --help`")
        if not states:
            raise no_invitation(name)
    if not (notes := [note for name in names for note in revoke(home, name)]):
        raise no_invitation(names[0])
    return notes


def _listed(home: "Home") -> list[dict[str, Any]]:
    from bflnode.node.membership.invitations.dial_back import dial_back_result
    from bflnode.node.membership.invitations.issuing import issued_invitations, state_of

    with reading(home) as reader:
        chain = reader.decisions()
    return [
        {
            "name": issued.role.name,
            "is_validator": issued.role.stake > 0,
            "expires_ms": issued.expires_ms,
            "state": state_of(home, chain, issued),
            "dial_back": result.text if (result := dial_back_result(home, issued.account)) else None,
        }
        for issued in sorted(issued_invitations(home).all().values(), key=lambda issued: issued.expires_ms)
    ]


def _show_list(invitations: list[dict[str, Any]]) -> None:
    rows = (
        (one["name"], one["is_validator"], moment(one["expires_ms"]), one["state"], one["dial_back"] or "-")
        for one in invitations
    )
    table(
        ("name", "validator", "expires", "state", "address"),
        rows,
        with_home("no invitations: run `bflnode invite NAME`"),
    )


def join_by_invitation(home: "Home", request: JoinRequest, advise: Callable[[str], None] = paragraph) -> None:
    """Show the terms, make the home and send the join request. A repeated command continues where it stopped.

    `advise` gets the lines on the next steps, if the request awaits approval.
    """
    from bflnode.node.membership.invitations.join_client import KeyRemovedError

    invitation = _read_invitation(request.target)
    if home.genesis_file.exists():
        if home.load_genesis().chain_id != invitation.chain_id:
            raise CommandError(f"{home.root} belongs to another network: add --home NEW-FOLDER to this command")
        with reading(home) as reader:
            is_running, account = reader.is_running, reader.account()
        if account["is_removed"] or (account["exists"] and _is_reported_removed(home, invitation)):
            raise CommandError(_removed_text(home))
        note_existing_home(home, request)
        if account["exists"]:
            notify("A member needs no invitation. To join with a new key or as another site, add --home NEW-FOLDER.")
        if is_running or account["exists"]:
            return
    try:
        _request_admission(home, request, invitation, advise)
    except KeyRemovedError as error:
        raise CommandError(_removed_text(home)) from error


def _is_reported_removed(home: "Home", invitation: "Invitation") -> bool:
    """Ask the inviter: a member that was offline never gets the block that removed it. This uses up no invitation."""
    import trio

    from bflnode.node.config.home import HomeError
    from bflnode.node.keys.signer_messages import SignerError
    from bflnode.node.membership.invitations.join_client import JoinClient, KeyRemovedError, ask_inviter

    async def apply(client: JoinClient) -> None:
        with trio.move_on_after(MEMBERSHIP_CHECK_S):
            await client.apply()

    try:
        ask_inviter(home, invitation, apply)
    except KeyRemovedError:
        return True
    except (HomeError, SignerError) as error:
        _say(f"warning: the inviting node has not confirmed this home's membership: {str(error).split(': ask')[0]}.")
    return False


def _removed_text(home: "Home") -> str:
    return (
        f"a decision has removed or replaced the key of {home.root}, and a key never returns: repeat this command with "
        "--home NEW-FOLDER, which creates a new key. An unused invitation stays valid. It should have your earlier "
        "name, because only then does the new home count the privacy budget that you have spent. Keep the old home, "
        "for its records of withdrawals and policies"
    )


def _request_admission(
    home: "Home", request: JoinRequest, invitation: "Invitation", advise: Callable[[str], None]
) -> None:
    from bflnode.node.membership.founding.founding_file import is_reachable_testnet
    from bflnode.node.membership.invitations.applicant import stored_invitation
    from bflnode.node.membership.invitations.join_client import InviterUnreachableError, JoinClient, ask_inviter

    role = None
    if not home.genesis_file.exists() or stored_invitation(home) != invitation:
        try:
            role = _accept_terms(home, request, invitation)
        except InviterUnreachableError as error:
            raise CommandError(printable(str(error)), UNREACHABLE) from error
    keep_proxy(home)
    try:
        draft = ask_inviter(home, invitation, JoinClient.apply)
    except InviterUnreachableError as error:
        _say(f"warning: {error}. This node keeps trying.")
        return
    if draft is None:
        return
    if role is not None and not role.is_drafted_as(home.load_account(), draft.decision.actions):
        raise CommandError("the inviting node drafted other terms than it showed: tell the members not to approve")
    if is_reachable_testnet(home.load_genesis()):
        await_admission(home, invitation)
        return
    advise(with_home("This node waits for its admission: see `bflnode status`.", is_all_own=True))
    if role is not None and role.replaces is not None:
        advise(with_home("Once it is admitted, confirm this home: `bflnode data withdraw --confirm-list`."))
        advise(with_home("Then approve any running tasks again: see `bflnode task pending`."))
    advise(
        f"next: read the code {draft.code} to the inviting member by phone. That member, and then the others, run "
        f"`bflnode decision approve {draft.code.split()[0]}`"
    )


def _read_invitation(target: str) -> "Invitation":
    from bflnode.fl.support.text_file import TextFileError, read_stream, read_text
    from bflnode.node.config.home import expanded
    from bflnode.node.membership.invitations.invitation import MAX_MAIL_BYTES, PREFIX, Invitation

    if target == "-" and sys.stdin.isatty():
        return Invitation.from_text(click.prompt("Invitation", hide_input=True, err=True))
    try:
        if target == "-":
            return Invitation.from_text(read_stream(sys.stdin.buffer, MAX_MAIL_BYTES))
        return Invitation.from_text(read_text(expanded(target), MAX_MAIL_BYTES))
    except TextFileError as error:
        raise CommandError(f"{target} is not an invitation: it {error}") from error
    except OSError as error:
        if PREFIX in target.lower() or error.errno == errno.ENAMETOOLONG:  # a secret must not be echoed as a path
            return Invitation.from_text(target)
        raise CommandError(
            f"cannot read {target}: {error.strerror}: --join takes an invitation, its file, or the folder of a "
            "testnet from `bflnode testnet up`"
        ) from error


def _accept_terms(home: "Home", request: JoinRequest, invitation: "Invitation") -> "Role":
    """Fetch and confirm the terms, and set up the home. The keys come first, because the token binds to them."""
    from bflnode.node.config.account_names import add_names, namesakes
    from bflnode.node.config.home import KEY_MODE, make_home, read_genesis
    from bflnode.node.membership.founding.founding_file import is_reachable_testnet, read_founding_file
    from bflnode.node.membership.founding.home_setup import HomeSetup, set_up_home
    from bflnode.node.membership.invitations.join_client import JoinClient, ask_inviter
    from bflnode.node.privacy.datasets.rebuilt_home import record_origin
    from bflnode.storage.durable import write_durably
    from bflnode.storage.errors import disk_errors

    is_new, received = not home.genesis_file.exists(), home.genesis_file.with_name("invited-genesis.json")
    if is_new:
        make_home(home.root)
    terms, content = ask_inviter(home, invitation, JoinClient.terms_and_genesis)
    name = printable(terms.role.name)
    with disk_errors(received, "storing the genesis file"):
        write_durably(received, content)
    genesis = read_genesis(received)
    if genesis.chain_id != invitation.chain_id:
        raise CommandError("the inviting node sent the genesis of another chain: ask for a new invitation")
    if request.name is not None and not namesakes(request.name, [name]):
        raise CommandError(f"the invitation is for the name {name}: leave out --name, or ask for a new invitation")
    is_guest = is_reachable_testnet(genesis)
    _show_offer(received, terms, guest_terms(genesis) if is_guest else ())
    confirm_terms(request)
    if is_new and terms.role.stake and not request.address:
        request = replace(request, address=ask_address(may_prompt=not request.yes))

    founding = read_founding_file(received)
    # A testnet's genesis has only loopback addresses.
    founders = () if founding is None or is_guest else founding.peers_of(terms.role.replaces or home.load_account())
    peers = tuple(dict.fromkeys((*invitation.addresses, *founders)))
    is_rebuilt = terms.role.replaces is not None
    setup = HomeSetup(peers=peers, network_key=invitation.network_key, is_rebuilt=is_rebuilt)
    with disk_errors(home.root, "setting up the home"):
        write_durably(home.invitation_file, invitation.to_text().encode(), mode=KEY_MODE)
        if is_new and is_guest:
            make_guest_home(home, request, received, setup, terms)
        elif is_new:
            make_joined_home(home, request, received, setup, name=name)
        else:
            if is_rebuilt:
                record_origin(home, has_imported_key=False, is_rebuilt=True)
            set_up_home(home, received, setup)
        if genesis.origin is not None or founding is None:
            add_names(home, _reported_names(genesis, terms))
        received.unlink()
    return terms.role


def _reported_names(genesis: "Genesis", terms: "JoinTerms") -> dict[str, str]:
    """The inviter's names for the members of a continued chain or a testnet, where no decision has named the first."""
    from bflnode.consensus.codec.keys import account_text
    from bflnode.consensus.economy.treasury import treasury_account
    from bflnode.node.config.account_names import name_fault

    names = {"treasury": account_text(treasury_account(genesis.beacon))} if genesis.tasks else {}
    return names | {one.name: account_text(key) for key, one in terms.members if not name_fault(one.name)}


def _show_offer(genesis_file: Path, terms: "JoinTerms", of_testnet: Sequence[tuple[str, str]]) -> None:
    from bflnode.node.chain.decision_file import token_count

    role = terms.role
    rows = [MemberRow(one.name or "-", key, one.has_vote, one.stake, one.balance) for key, one in terms.members]
    inviter = next((row.name for row in rows if row.account == terms.inviter), "-")
    offer = [
        ("decisions", f"need more than two thirds of the {'members' if terms.has_member_votes else 'stake'}"),
        ("admission", "by the owner's invitation" if of_testnet else "only by a decision"),
        ("invited by", f"{inviter} ({short(terms.inviter.hex())})"),
        ("your name", role.name),
        ("you get", f"{token_count(role.balance)} and {'a' if role.has_vote else 'no'} vote"),
        ("validator", f"once caught up, with a stake of {token_count(role.stake)}" if role.stake else "no"),
    ]
    if role.replaces is not None:
        offer.append(("replaces", f"the key {short(role.replaces.hex())}, whose spent privacy budget you keep"))
    elif not of_testnet:
        offer.append(("earlier key", RETURNING))
    show_terms(genesis_file, sorted(rows, key=lambda row: row.name), [*offer, *of_testnet])
    for warning in _few_validators(sum(row.stake > 0 for row in rows), role):
        _say(f"warning: {warning}.")
