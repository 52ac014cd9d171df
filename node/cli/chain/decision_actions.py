"""Turns the options of `decision draft` into a decision's actions."""

import shlex
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.members import find_member
from bflnode.node.cli.console.options import CommandError
from bflnode.node.cli.console.output import printable

if TYPE_CHECKING:
    from bflnode.consensus.chain.transaction import Action
    from bflnode.node.api.decision_types import Decisions
    from bflnode.node.queries.reader import Reader

EQUAL = "equal"
"""As a stake: the median of the other validators' stakes, weighted by stake."""


def drafted_actions(
    reader: "Reader", chain: "Decisions", names: dict[str, str], given: dict[str, Any]
) -> Iterator["Action"]:
    """The actions for the options in `given`. New members are added to `names`."""
    from bflnode.consensus.chain.edition import rules_of
    from bflnode.consensus.chain.transaction import Action, ActionKind
    from bflnode.consensus.codec.keys import account_text
    from bflnode.consensus.codec.types import Hash
    from bflnode.node.config.account_names import name_fault, namesakes
    from bflnode.node.membership.decisions.review import equal_stake

    if given.get("no_vote") and not given["add_member"]:
        raise click.UsageError("--no-vote is for --add-member.")
    for name, reference, stake in given["add_member"]:
        account = find_member(reference, names, chain)
        if fault := name_fault(name):
            raise click.BadParameter(fault, param_hint="--add-member")
        if taken := [other for other in namesakes(name, names) if names[other] != account_text(account)]:
            raise CommandError(
                f"another member is named {taken[0]}: choose another name. If it has lost its home, run "
                f"`bflnode invite {shlex.quote(taken[0])} --replace`, or use --replace-key"
            )
        names[name] = account_text(account)
        amount = equal_stake(chain, names[name]) if stake == EQUAL else _tokens(stake, "--add-member")
        yield Action(ActionKind.ADD_MEMBER, account, amount, name)
        if amount and given.get("no_vote"):
            raise click.UsageError("stake comes with a vote: give --add-member the stake 0, or leave out --no-vote.")
        if not amount and (chain["has_member_votes"] or given.get("member_votes")) and not given.get("no_vote"):
            yield Action(ActionKind.GIVE_VOTE, account)
        withholds_vote = given.get("no_vote") and not chain["has_member_votes"]
        if withholds_vote and rules_of(reader.edition()["edition"]).removes_votes:
            yield Action(ActionKind.REMOVE_VOTE, account)
    for reference in given.get("remove_vote", ()):
        yield Action(ActionKind.REMOVE_VOTE, find_member(reference, names, chain))
    yield from _validator_changes(chain, names, given)
    for reference in given["remove"]:
        yield Action(ActionKind.REMOVE_MEMBER, find_member(reference, names, chain))
    for reference, heir in given["replace_key"]:
        yield Action(ActionKind.REPLACE_KEY, find_member(reference, names, chain), heir=find_member(heir, names, chain))
    for reference, tokens in given["grant"]:
        yield Action(ActionKind.GRANT, find_member(reference, names, chain), _tokens(tokens, "--grant"))
    for reference in given["stop_task"]:
        if not reference.strip():  # the node would choose the current task
            raise click.BadParameter("give the task's number, name or id", param_hint="--stop-task")
        yield Action(ActionKind.STOP_TASK, task=Hash(bytes.fromhex(reader.task(reference)["id"])))
    if given["retire_admission"]:
        yield Action(ActionKind.RETIRE_ADMISSION)
    if given.get("member_votes"):
        yield Action(ActionKind.MEMBER_VOTES)


def _validator_changes(chain: "Decisions", names: dict[str, str], given: dict[str, Any]) -> Iterator["Action"]:
    """ADD_MEMBER without a name, which only sets the stake of an account that has a vote already."""
    from bflnode.consensus.chain.transaction import Action, ActionKind
    from bflnode.consensus.codec.keys import account_text
    from bflnode.node.membership.decisions.review import equal_stake, is_awaited

    members = {one["account"]: one for one in chain["members"]}
    for option, is_added in (("add_validator", True), ("remove_validator", False)):
        for reference in given.get(option, ()):
            account = find_member(reference, names, chain)
            member = members.get(account_text(account))
            if member is None or (chain["has_member_votes"] and not member["votes"] and not is_awaited(member)):
                remedy = "--add-member gives it a vote and sets its stake, and --remove expels it"
                raise CommandError(f"{printable(reference)} is not a member with a vote: {remedy}")
            if bool(member["stake"]) == is_added:
                raise CommandError(
                    f"{printable(reference)} has {'stake already' if is_added else 'no stake'}: leave it out"
                )
            yield Action(ActionKind.ADD_MEMBER, account, equal_stake(chain, member["account"]) if is_added else 0)


def _tokens(text: str, option: str) -> int:
    from bflnode.node.support.formatting import parse_tokens

    try:
        return parse_tokens(text)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint=option) from error
