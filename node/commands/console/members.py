"""Members as operators name them: by a name, an account id, or a prefix of one."""

from typing import TYPE_CHECKING

from .options import CommandError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from bflnode.consensus.codec.types import AccountId
    from bflnode.node.api.decision_types import Decisions
    from bflnode.node.config.home import Home


def member_names(home: "Home", chain: "Decisions") -> dict[str, str]:
    """The current account of each name. The owner's names.toml takes precedence over names from decisions."""
    from bflnode.node.stewardship import decisions

    return decisions.member_names(home, chain)


def find_member(reference: str, names: "Mapping[str, str]", chain: "Decisions") -> "AccountId":
    """Resolve a name or prefix of a member, or the whole id of any account; raises `CommandError`."""
    from bflnode.consensus.codec.keys import parse_account
    from bflnode.node.config.account_names import matching_accounts

    text = reference.strip()
    found = {one["account"] for one in chain["members"] if one["name"] and one["name"] == text}
    found.update(matching_accounts(text, names, (one["account"] for one in chain["members"])))
    if len(found) > 1:
        raise CommandError(f"{text!r} matches {len(found)} members: give the whole account id")
    try:
        return parse_account(found.pop() if found else text)
    except ValueError as error:
        remedy = "`bflnode decision list` shows the members, and a new account needs its whole id"
        raise CommandError(f"no member matches, and {error}: {remedy}") from error
