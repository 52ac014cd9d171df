"""Names of accounts: the founders' from the genesis file, later members' from decisions, and the owner's own.

    HOME/config/names.toml      the owner's names, which take precedence: node3 = "370cadb559aa…"
    HOME/data/names.json        the node's copy of the chain's names, for code that does not read the chain

`ChainNames.merged` builds the table, and `matching_accounts` resolves a user's input with it.
"""

import logging
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

import tomli_w
from pydantic import BaseModel, TypeAdapter, ValidationError

from bflnode.consensus.chain.transaction import MAX_MEMBER_NAME
from bflnode.consensus.codec.keys import account_text, parse_account
from bflnode.node.support.formatting import MIN_PREFIX, SHORT_ID, hex_digits
from bflnode.storage.durable import is_present, write_durably

from .account_labels import ACCOUNT
from .home import KEY_MODE, Home, HomeError
from .toml_file import parse_table, read_bytes

_log = logging.getLogger(__name__)

NAMES = TypeAdapter(dict[str, str])


def name_fault(name: str) -> str | None:
    """The reason why a text cannot be a new member's name, if any."""
    if not name.isprintable() or ACCOUNT.search(name):
        return "a name has no control characters, and does not look like an id"
    if name.isascii() and 0 < len(name) <= MAX_MEMBER_NAME and name == name.strip() and "," not in name:
        return None
    return f"a name has 1 to {MAX_MEMBER_NAME} ASCII characters, without commas or surrounding spaces"


def namesakes(name: str, names: Iterable[str]) -> list[str]:
    """The names that equal `name`, ignoring case and repeated spaces.

    An exact match stands alone, because earlier versions let two members differ only in those.
    """
    words = name.lower().split()
    found = [other for other in names if other.lower().split() == words]
    return [name] if name in found else found


def add_names(home: Home, names: Mapping[str, str]) -> None:
    """Add names, each with its account's text.

    Raises:
        HomeError: the file that is there can't be read.
        StorageError: the disk is at fault.
    """
    known = read_names(home.names_file) if is_present(home.names_file) else {}
    write_durably(home.names_file, tomli_w.dumps({**known, **names}).encode(), mode=KEY_MODE)


def read_names(path: Path) -> dict[str, str]:
    """Each name's account.

    Raises:
        HomeError: it can't be read, or has something else than names.
    """
    try:
        names = NAMES.validate_python(parse_table(read_bytes(path, "names"), path))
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


class ChainNames(BaseModel):
    """The names from the genesis file and from decisions.

    Attributes:
        accounts: each name's account.
        lineages: the keys of each member whose key was replaced, newest first.
        removed: the last key of each removed member.
    """

    accounts: dict[str, str] = {}
    lineages: list[list[str]] = []
    removed: list[str] = []

    def merged(self, own: Mapping[str, str]) -> dict[str, str]:
        """Each name's current account. The owner's names come last, so they win when the table is inverted.

        The owner's file also has the founders, so a removed member's name there yields to one that has returned.
        """
        lineages = {key: keys for keys in self.lineages for key in keys}
        gone = {key for last in self.removed for key in lineages.get(last, [last])}
        members = [name for name, account in self.accounts.items() if account not in gone]
        own = {name: account for name, account in own.items() if account not in gone or not namesakes(name, members)}
        shared = {name: account for name, account in self.accounts.items() if name not in own}
        names: dict[str, str] = {}
        for name, account in {**shared, **own}.items():
            current, *earlier = lineages.get(account, [account])
            names |= {f"{name} (old key {number})": key for number, key in enumerate(reversed(earlier), 1)}
            names[name] = current
        return names


def stored_chain_names(home: Home) -> ChainNames:
    """The chain's names when the node last ran. The next start rewrites a missing or damaged copy."""
    try:
        return ChainNames.model_validate_json(home.chain_names_file.read_bytes())
    except OSError, ValidationError:
        return ChainNames()


def store_chain_names(home: Home, names: ChainNames) -> None:
    """Update the home's copy of the chain's names; raises `StorageError`."""
    if names != stored_chain_names(home):
        write_durably(home.chain_names_file, names.model_dump_json().encode(), mode=KEY_MODE)


def known_names(home: Home) -> dict[str, str]:
    """Each name's account, without opening the chain or asking the node."""
    return stored_chain_names(home).merged(Names(home.names_file).accounts())


def matching_accounts(reference: str, names: Mapping[str, str], accounts: Iterable[str] = ()) -> list[str]:
    """The accounts that a whole id, a name, an id prefix or "name (short id)" can mean.

    A whole id means only itself. Prefixes are looked up in `accounts` and among the named accounts.
    """
    text = reference.strip()
    with suppress(ValueError):
        return [account_text(parse_account(text.lower()))]
    found = {account for name, account in names.items() if text in (name, f"{name} ({account[:SHORT_ID]})")}
    found = found or {names[name] for name in namesakes(text, names)}
    if len(digits := hex_digits(text)) >= MIN_PREFIX:
        found |= {account for account in (*accounts, *names.values()) if account.startswith(digits)}
    return sorted(found)
