"""What the owner of a home calls accounts: for people alone, since the chain knows keys only.

    HOME/config/names.toml      node3 = "370cadb559aa…"

Founders get each other's names as they join, nodes of a testnet theirs; anybody may write more. No other node hears of
them.
"""

import logging
import re
from collections.abc import Mapping
from pathlib import Path

import tomli_w
from pydantic import TypeAdapter, ValidationError

from bflnode.consensus.codec.keys import account_text, parse_account
from bflnode.node.formatting import SHORT_ID
from bflnode.storage.durable import write_durably

from .home import KEY_MODE, Home, HomeError
from .toml_file import parse_table, read_bytes

_log = logging.getLogger(__name__)

NAMES = TypeAdapter(dict[str, str])

ACCOUNT = re.compile(rf"\b[0-9a-f]{{{SHORT_ID},}}\b")
"""Its digits in a text, or the first of them."""


def add_names(home: Home, names: Mapping[str, str]) -> None:
    """Add names, each with its account's text.

    Raises:
        HomeError: the file that is there can't be read.
        StorageError: the disk is at fault.
    """
    known = read_names(home.names_file) if home.names_file.exists() else {}
    write_durably(home.names_file, tomli_w.dumps({**known, **names}).encode(), mode=KEY_MODE)


def read_names(path: Path) -> dict[str, str]:
    """Each name's account.

    Raises:
        HomeError: it can't be read, or has something else than names.
    """
    try:
        names = NAMES.validate_python(parse_table(read_bytes(path, "names"), path, "names"))
        return {name: account_text(parse_account(account)) for name, account in names.items()}
    except ValidationError as error:
        raise HomeError(
            f'{path} has entries that are not account names: write lines such as bob = "ACCOUNT"'
        ) from error
    except ValueError as error:
        raise HomeError(f"{path}: {error}") from error


class Names:
    """The names in a file as it is now; one that can't be read is complained about once, and names none."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._read_ns: int | None = None
        self._accounts: Mapping[str, str] = {}

    def accounts(self) -> Mapping[str, str]:
        """Each name's account."""
        try:
            written_ns = self._path.stat().st_mtime_ns
        except OSError:
            return {}
        if written_ns != self._read_ns:
            self._read_ns, self._accounts = written_ns, {}
            try:
                self._accounts = read_names(self._path)
            except HomeError as error:
                _log.warning("%s", error)
        return self._accounts


def named_account(account: str, accounts: Mapping[str, str]) -> str:
    """The first digits of an account, after its name if it has one."""
    digits = account[:SHORT_ID]
    return next((f"{name} ({digits})" for name, known in accounts.items() if known == account), digits)


def with_names(text: str, accounts: Mapping[str, str]) -> str:
    """A text in which accounts have their names."""
    names = {account[:SHORT_ID]: name for name, account in accounts.items()}
    return ACCOUNT.sub(lambda found: names.get(found[0][:SHORT_ID], found[0]), text)
