"""Writes accounts by name, given the table of names. `account_names` reads and stores that table."""

import re
from collections.abc import Mapping

from bflnode.node.support.formatting import SHORT_ID, short

ACCOUNT = re.compile(rf"\b[0-9a-f]{{{SHORT_ID},}}\b")
"""An account's id in a text, or a prefix of it."""


def account_label(account: str | None, accounts: Mapping[str, str]) -> str:
    """An account's name, or else its short id."""
    names = [name for name, known in accounts.items() if known == account]
    return names[-1] if names else short(account)


def named_account(account: str, accounts: Mapping[str, str]) -> str:
    """The first digits of an account, after its name if it has one."""
    label, digits = account_label(account, accounts), short(account)
    return digits if label == digits else f"{label} ({digits})"


def with_names(text: str, accounts: Mapping[str, str]) -> str:
    """A text in which accounts have their names."""
    names = {account[:SHORT_ID]: name for name, account in accounts.items()}
    return ACCOUNT.sub(lambda found: names.get(found[0][:SHORT_ID], found[0]), text)
