"""Makes a node's home, and reads its genesis, keys and credential. `home_layout` lists its files.

Every command needs `Home`, but a query of a running node reads neither genesis nor keys. Their parsers are slow to
import, so the functions that read those files import them.
"""

import errno
import json
import os
import secrets
import shlex
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Self

from bflnode.consensus.codec.types import AccountId, Signature
from bflnode.fl.support.text_file import TextFileError, read_text
from bflnode.node.keys.home_access import foreign_parent, make_top_folder, other_owner, refusal_text
from bflnode.node.support.private_files import (
    NO_PERMISSIONS,
    closing_advice,
    is_on_open_disk,
    lacks_permissions,
    make_private_folder,
    refused_mode,
)
from bflnode.storage.durable import is_present, is_regular_file, write_durably

from .home_layout import HomeLayout
from .testnet_homes import is_testnet_home, is_testnet_key

if TYPE_CHECKING:
    from bflnode.consensus.chain.genesis import Genesis
    from bflnode.consensus.codec.keys import AccountKey, SecretKey
    from bflnode.node.keys.remote_signer import RemoteKey

KEY_MODE = 0o600
"""Key files are for their owner only."""

MAX_SMALL_FILE = 64 * 1024
"""Most bytes of a key or credential: far more than either has."""


FOUNDING = "founding"
"""Where a genesis file says who founded the network."""


class HomeError(Exception):
    """A home that can't be used. The message names the file, what is wrong and what to do."""


@dataclass(frozen=True, slots=True)
class Home(HomeLayout):
    """One node's home."""

    def has_confirmed_withdrawals(self) -> bool:
        """Whether the withdrawal list is not a copy, or the owner has confirmed it. Homes of 0.3.0 have no list."""
        try:
            return self.withdrawal_stamp_file.read_bytes() == self.withdrawal_stamp()
        except FileNotFoundError:
            return not is_present(self.withdrawal_file) and not is_present(self.withdrawal_stamp_file)

    def confirm_withdrawals(self) -> None:
        """Record that the withdrawal list is complete, and create an empty list if there is none. Raises `OSError`."""
        if not is_present(self.withdrawal_file):
            write_durably(self.withdrawal_file, b"{}\n", mode=KEY_MODE)
        write_durably(self.withdrawal_stamp_file, self.withdrawal_stamp(), mode=KEY_MODE)

    def withdrawal_stamp(self) -> bytes:
        """A value that differs for each copy of the withdrawal list. Raises `OSError`."""
        status = self.withdrawal_file.stat()
        return b"%d %d\n" % (status.st_ino, status.st_mtime_ns)

    def may_be_rebuilt(self) -> bool:
        """False if `rebuilt_home` has nothing to report. This spares `status` that module's slow imports."""
        return self.origin_file.exists() and _json_field(self.origin_file, "is_rebuilt") is not False

    def may_have_pending_decisions(self) -> bool:
        """False if `membership.decisions.pending` would find none. This spares `status` that module's slow imports."""
        sent = self.sent_decisions.glob("*.json")
        return any(self.decisions.glob("*.json")) or not all(_json_field(path, "ending") for path in sent)

    @property
    def how_to_start(self) -> str:
        """What to do where no node runs."""
        return f"start it with `bflnode start --home {shlex.quote(str(self.root))}`"

    def require(self) -> Self:
        """Check that this is an initialised home of this user.

        Raises:
            HomeError: it is not.
        """
        require_owner(self.root)
        if not is_regular_file(self.genesis_file):
            if self.network_file.is_file():
                raise HomeError(
                    f"{self.root} is waiting for its network's genesis: run `bflnode join genesis.json --home "
                    f"{shlex.quote(str(self.root))}` once one of the founders has made it with `bflnode found`"
                )
            if os.access(self.root / "testnet.json", os.F_OK):
                homes = (
                    str(path) for path in sorted(self.root.iterdir()) if os.access(Home(path).genesis_file, os.F_OK)
                )
                raise HomeError(f"{self.root} is a whole testnet: give one of its homes ({', '.join(homes)})")
            raise HomeError(
                f"{self.root} is not the home of a node ({self.genesis_file} is missing): "
                "give --home with a node's or a testnet's folder, or make a home with `bflnode testnet up` and "
                "`bflnode start --join testnet`, or with `bflnode init --home DIR --genesis FILE`"
            )
        return self

    def load_genesis(self) -> "Genesis":
        """Read the chain's genesis.

        Raises:
            HomeError: unreadable or not a genesis.
        """
        return read_genesis(self.genesis_file)

    def load_account(self) -> AccountId:
        """Read which account this home has; needs no passphrase.

        Raises:
            HomeError: the key file can't be used.
        """
        return read_account(self.account_key_file)

    def load_account_key(self) -> "AccountKey":
        """Read the account's key, or where it is; asks for its passphrase where it has one.

        Raises:
            HomeError: the key file can't be used, or the passphrase is wrong or missing.
        """
        return read_account_key(self.account_key_file)

    def load_remote_key(self) -> "RemoteKey | None":
        """The account's key where a signer has it; None where it is in this home. Raises as `load_account_key`."""
        from bflnode.node.keys.remote_signer import is_elsewhere

        text = read_key_file(self.account_key_file)
        return _remote_key(self.account_key_file, text) if is_elsewhere(text) else None

    def load_peer_seed(self) -> bytes:
        """Read the seed of the libp2p identity."""
        return read_seed(self.peer_key_file)

    def is_in_testnet(self) -> bool:
        """Whether the home lies in a testnet's folder, after following links."""
        return (self.root.resolve().parent / "testnet.json").is_file()

    def load_testnet_seed(self) -> bytes:
        """The seed that makes training repeatable; empty outside a seeded testnet's folder."""
        is_seeded = self.testnet_seed_file.exists() and self.is_in_testnet()
        return read_seed(self.testnet_seed_file) if is_seeded else b""

    def load_credential(self) -> Signature | None:
        """Read the admission credential of this account, if there is one.

        Raises:
            HomeError: the file is not a credential of this home's account.
        """
        if not self.admission_file.exists():
            return None
        account, credential = read_credential(self.admission_file)
        if account != self.load_account():
            raise HomeError(
                f"{self.admission_file} admits a different account: ask for a credential for this home's account"
            )
        return credential


def _json_field(path: Path, key: str) -> object:
    """One field of a JSON file; None if the file is damaged, which its own parser reports."""
    try:
        return json.loads(path.read_bytes())[key]
    except OSError, ValueError, KeyError, TypeError, RecursionError:
        return None


def expanded(path: str | Path) -> Path:
    """A path that a person gave, with the user's own folder in the place of `~`.

    Raises:
        HomeError: the user has none, as services that run under a number.
    """
    try:
        return Path(path).expanduser()
    except RuntimeError as error:
        raise HomeError(
            f"{path}: the current user has no home directory: give an absolute path (--home or BFLNODE_HOME for a "
            "node's home)"
        ) from error


def read_genesis(path: Path) -> "Genesis":
    """Read a genesis file.

    Raises:
        HomeError: unreadable or not a genesis.
    """
    return read_founded_genesis(path)[0]


def read_founded_genesis(path: Path) -> tuple["Genesis", object]:
    """Read a genesis file, and what `bflnode found` has written beside the genesis; None where that is nothing.

    Raises:
        HomeError: unreadable or not a genesis.
    """
    from bflnode.consensus.chain.genesis import GenesisError, parse_genesis

    try:
        text, founding = _without_founding(read_text(path, _genesis_limit(path)))
        return parse_genesis(text), founding
    except OSError as error:
        raise HomeError(f"cannot read the genesis {path}: {error.strerror}") from error
    except TextFileError as error:
        raise HomeError(f"the genesis {path} {error}") from error
    except GenesisError as error:
        raise HomeError(f"the genesis {path} is not valid: {error}") from error


def _genesis_limit(path: Path) -> int:
    """The most bytes of a genesis file: only that of a continued network with a long past may be large."""
    from bflnode.consensus.chain.genesis import MAX_GENESIS_TEXT, MAX_PAST_BYTES

    if (size_bytes := path.stat().st_size) <= MAX_GENESIS_TEXT:
        return MAX_GENESIS_TEXT
    with path.open("rb") as file:
        has_past = b'"past_hash"' in file.read(MAX_GENESIS_TEXT)
    return min(size_bytes, MAX_GENESIS_TEXT + 2 * MAX_PAST_BYTES) if has_past else MAX_GENESIS_TEXT


def _without_founding(text: str) -> tuple[str, object]:
    """A genesis as it is hashed, and who founded the network: that is for people and their nodes, not for the chain."""
    if f'"{FOUNDING}"' not in text:
        return text, None
    try:
        content = json.loads(text)
    except ValueError, RecursionError:
        return text, None  # whoever reads the genesis says what is wrong
    founding = content.pop(FOUNDING, None) if isinstance(content, dict) else None
    return (text, None) if founding is None else (json.dumps(content), founding)


def read_credential(path: Path) -> tuple[AccountId, Signature]:
    """Read an admission credential: `{"account": …, "credential": …}`.

    Raises:
        HomeError: unreadable or malformed.
    """
    account, credential, _ = _read_admission(path)
    return account, credential


def read_sealed_network_key(path: Path) -> bytes | None:
    """Read the network's key that a credential's file has for its owner, if it has one; raises `HomeError`."""
    return _read_admission(path)[2]


def _read_admission(path: Path) -> tuple[AccountId, Signature, bytes | None]:
    from bflnode.consensus.codec.keys import parse_account

    try:
        content = json.loads(read_text(path, MAX_SMALL_FILE))
        account = parse_account(content["account"])
        credential = bytes.fromhex(content["credential"])
        sealed = bytes.fromhex(content["network_key"]) if "network_key" in content else None
    except OSError as error:
        raise HomeError(f"cannot read the admission credential {path}: {error.strerror}") from error
    except TextFileError as error:
        raise HomeError(f"{path} is not an admission credential: it {error}") from error
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise HomeError(f"{path} is not an admission credential ({error}): ask for a new one") from error
    if len(credential) != 64:
        raise HomeError(f"{path}: a credential has 64 bytes, not {len(credential)}: ask for a new one")
    return account, Signature(credential), sealed


def require_owner(root: Path) -> None:
    """Raise `HomeError` if a home, a testnet's folder or an existing folder for one belongs to another user."""
    if (owner := other_owner(root)) is not None:
        raise HomeError(refusal_text(root, owner))


def require_private_disk(root: Path) -> None:
    """Raise `HomeError` if a new home would be in another user's folder, or on a disk without permissions.

    A testnet's own home may be on such a disk.
    """
    require_owner(root)
    if is_testnet_home(root):
        return
    if not os.path.lexists(root) and (parent := foreign_parent(root)) is not None:
        raise HomeError(refusal_text(*parent))
    for place in (root, root / "config", root / "data"):  # a folder may be a link or a mount
        if lacks_permissions(place):
            raise HomeError(
                f"cannot make a home in {place}: its disk {NO_PERMISSIONS}, so other users could read the keys and "
                "data. Give --home a folder on a disk that has them, such as one in your Linux home directory"
            )


def make_home(root: Path, *, account_seed: bytes | None = None, remote_key: "RemoteKey | None" = None) -> Home:
    """Make the folders and keys of a new home. Its genesis, which whoever fills it writes last, makes it a home.

    Keys of a home whose making was interrupted are kept.

    Args:
        root: must not hold a home already.
        account_seed: 32 bytes to take as the account's key; drawn from the system when not given.
        remote_key: an account's key that is at a signer, instead.

    Raises:
        HomeError: there is a home already, or another key, or the folder can't be written or kept private.
    """
    from bflnode.consensus.codec.keys import SecretKey

    home = Home(root)
    require_owner(root)
    if is_present(home.genesis_file):
        raise HomeError(f"{root} already holds a node's keys: use another --home, or continue with this one")
    require_private_disk(root)
    try:
        make_top_folder(root)
        for folder in (home.configuration_file.parent, home.rounds.parent, home.run):
            make_private_folder(folder)
        home.rounds.mkdir(exist_ok=True)
        if not is_present(home.account_key_file):
            write_durably(home.first_start_file, b"", mode=KEY_MODE)
        if not is_present(home.withdrawal_file) and not is_present(home.data_key_file):
            home.confirm_withdrawals()
        if remote_key is not None and not is_present(home.account_key_file):
            write_durably(home.account_key_file, remote_key.to_text().encode(), mode=KEY_MODE)
        for path, seed in (
            (home.account_key_file, account_seed),
            (home.peer_key_file, None),
            (home.data_key_file, None),
        ):
            if not is_present(path):
                write_seed(path, seed or secrets.token_bytes(32))
        given = remote_key if account_seed is None else SecretKey.from_seed(account_seed)
        if given is not None and read_account(home.account_key_file) != given.account:
            raise HomeError(f"{home.account_key_file} is the key of another account: use another --home")
    except OSError as error:
        raise HomeError(
            f"cannot make a home in {root}: {error.strerror}: choose a writable folder with free space"
        ) from error
    return home


def write_seed(path: Path, seed: bytes) -> None:
    """Write a key file that nobody else can read, and never over an existing one."""
    if is_present(path):
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), os.fspath(path))
    write_durably(path, f"{seed.hex()}\n".encode("ascii"), mode=KEY_MODE)


def replace_key_file(path: Path, text: str) -> None:
    """Write a key file anew, readable by its owner only: after a crash there is the old one or the new one.

    Raises:
        HomeError: it can't be written.
    """
    try:
        write_durably(path, text.encode("ascii"), mode=KEY_MODE)
    except OSError as error:
        raise HomeError(f"cannot write the key {path}: {error.strerror}; the file is unchanged") from error


def read_seed(path: Path) -> bytes:
    """Read 32 secret bytes from a key file; asks for its passphrase where it has one.

    Raises:
        HomeError: unreadable, readable by others, not 64 hexadecimal digits, or under another passphrase.
    """
    from bflnode.node.keys.keystore import is_protected
    from bflnode.node.keys.remote_signer import is_elsewhere

    text = read_key_file(path)
    if is_elsewhere(text):
        raise HomeError(f"{path} refers to a key held by a remote signer: run this command on the signer's home")
    return _unlocked(path, text) if is_protected(text) else _plain_seed(path, text)


def read_account_key(path: Path) -> "SecretKey | RemoteKey":
    """Read the key in a file, or where it is; raises as `read_seed`."""
    from bflnode.consensus.codec.keys import SecretKey
    from bflnode.node.keys.remote_signer import is_elsewhere

    text = read_key_file(path)
    return _remote_key(path, text) if is_elsewhere(text) else SecretKey.from_seed(read_seed(path))


def _remote_key(path: Path, text: str) -> "RemoteKey":
    from bflnode.node.keys.remote_signer import RemoteKey

    try:
        return RemoteKey.from_text(text)
    except ValueError as error:
        raise HomeError(f"the key {path} is damaged ({error}): restore it from a backup") from error


def read_account(path: Path) -> AccountId:
    """Read whose key a file holds; one that isn't in the clear says it too.

    Raises:
        HomeError: unreadable, readable by others, or not a key.
    """
    from bflnode.consensus.codec.keys import SecretKey
    from bflnode.node.keys.keystore import ProtectedKey, ProtectedKeyError, is_protected
    from bflnode.node.keys.remote_signer import is_elsewhere

    text = read_key_file(path)
    if is_elsewhere(text):
        return _remote_key(path, text).account
    if not is_protected(text):
        return SecretKey.from_seed(_plain_seed(path, text)).account
    try:
        return ProtectedKey.from_text(text).account
    except ProtectedKeyError as error:
        raise HomeError(f"the key {path} {error}") from error


def read_key_file(path: Path) -> str:
    """Read the text of a key file that nobody else can read.

    On a disk without permissions, a group may read a member's key, and everybody a testnet's.

    Raises:
        HomeError: unreadable, readable by others, or no text.
    """
    try:
        others = 0 if is_on_open_disk(path) and is_testnet_key(path) else refused_mode(path)
        text = read_text(path, MAX_SMALL_FILE)
    except OSError as error:
        raise HomeError(f"cannot read the key {path}: {error.strerror}") from error
    except TextFileError as error:
        raise HomeError(f"the key {path} {error}; or restore it from a backup") from error
    if others:
        advice = closing_advice(path, f"chmod 600 {path}", "the home" if path.parent.name == "config" else "it")
        raise HomeError(f"the key {path} can be read by others (mode {others:o}): {advice}")
    return text


def _plain_seed(path: Path, text: str) -> bytes:
    try:
        seed = bytes.fromhex(text.strip())
    except ValueError as error:
        raise HomeError(f"the key {path} is not 64 hexadecimal digits: restore it from a backup") from error
    if len(seed) != 32:
        raise HomeError(f"the key {path} has {len(seed)} bytes instead of 32: restore it from a backup")
    return seed


@cache
def _unlocked(path: Path, text: str) -> bytes:
    """The seed in a protected file; asked for once in a process, which keeps its key in memory anyway."""
    from bflnode.node.keys.keystore import ProtectedKey, ProtectedKeyError, opened

    try:
        return opened(ProtectedKey.from_text(text), path)
    except ProtectedKeyError as error:
        raise HomeError(f"the key {path} {error}") from error


def read_secret_key(path: Path) -> "SecretKey":
    """Read a key file, for instance a network's admission key.

    Raises:
        HomeError: unreadable, readable by others, or not a key.
    """
    from bflnode.consensus.codec.keys import SecretKey

    return SecretKey.from_seed(read_seed(path))
