"""The commands that protect and replace the account key; the other `keys` commands are in `accounts`."""

import secrets
from pathlib import Path
from typing import TYPE_CHECKING

import click

from bflnode.node.cli.console.options import (
    CommandError,
    OwnPath,
    examples,
    home_option,
    local_options,
    require_terminal,
)
from bflnode.node.cli.console.output import emit, facts

if TYPE_CHECKING:
    from bflnode.node.config.home import Home

key_file_option = click.option(
    "--key-file",
    type=OwnPath(),
    help="Key file to use instead of the home's account key, such as a network's admission key.",
)


@click.command("protect", epilog=examples("bflnode keys protect", "bflnode keys protect --key-file admission.key"))
@key_file_option
@home_option
def keys_protect(key_file: Path | None, home: "Home") -> None:
    """Encrypt the account key with a passphrase.

    The passphrase is read from the file named by BFLNODE_PASSPHRASE_FILE, or else prompted for. Commands that need the
    key, such as `bflnode start`, get the passphrase in the same way.
    """
    from bflnode.node.config.home import read_key_file, read_seed, replace_key_file
    from bflnode.node.keys.keystore import is_protected

    path = _chosen(key_file, home)
    if is_protected(read_key_file(path)):
        raise CommandError(f"{path} is already protected: to change the passphrase, run `bflnode keys unprotect` first")
    replace_key_file(path, _protected(read_seed(path), path))
    click.echo(f"{path} is protected. Keep the passphrase: without it the account is lost")
    click.echo("Earlier copies, including backups, still hold the unencrypted key: delete them")


@click.command("unprotect", epilog=examples("bflnode keys unprotect"))
@key_file_option
@home_option
def keys_unprotect(key_file: Path | None, home: "Home") -> None:
    """Remove the passphrase from the account key."""
    from bflnode.node.config.home import read_key_file, read_seed, replace_key_file
    from bflnode.node.keys.keystore import is_protected

    path = _chosen(key_file, home)
    if not is_protected(read_key_file(path)):
        raise CommandError(f"{path} is not protected")
    replace_key_file(path, f"{read_seed(path).hex()}\n")
    click.echo(f"{path} now holds the unencrypted key")


@click.command("new", epilog=examples("bflnode keys new", "bflnode keys new --json"))
@local_options
def keys_new(home: "Home", as_json: bool) -> None:
    """Make a key to replace a lost or leaked account key.

    The node keeps its current key until a decision has replaced it and you run `bflnode keys switch`. Repeating this
    command shows the same new key. It gets a passphrase if the current key has one.
    """
    from bflnode.consensus.codec.keys import account_text
    from bflnode.node.config.home import read_account, read_key_file, replace_key_file
    from bflnode.node.keys.keystore import is_protected
    from bflnode.node.signer.rotation import next_key_file
    from bflnode.storage.durable import is_present

    path, current = next_key_file(home.require()), home.account_key_file
    if not is_present(path):
        seed, has_passphrase = secrets.token_bytes(32), is_present(current) and is_protected(read_key_file(current))
        replace_key_file(path, _protected(seed, path) if has_passphrase else f"{seed.hex()}\n")
    account = account_text(read_account(path))
    old = account_text(home.load_account()) if current.exists() else "MEMBER"
    step = f"a member runs `bflnode decision draft --replace-key {old} {account} -o key.json`"
    rows = [("new account", account), ("key file", f"{path}: back it up"), ("next step", step)]
    emit({"account": account, "account_key_file": str(path)}, as_json, lambda _: facts(rows))


@click.command("switch", epilog=examples("bflnode keys switch", "bflnode keys switch --keep-peer-key --force"))
@click.option("--force", is_flag=True, help="Switch although this home has not received the block with the decision.")
@click.option(
    "--keep-peer-key", is_flag=True, help="Keep the node id and address. Only safe if config/peer.key has not leaked."
)
@local_options
def keys_switch(force: bool, keep_peer_key: bool, home: "Home", as_json: bool) -> None:
    """Switch a stopped node to the key from `bflnode keys new`.

    Run this once a decision has replaced the old key. Datasets, policies and the privacy budget stay. The node also
    gets a new node id, because the holder of a leaked peer key could pose as this node.
    """
    from bflnode.consensus.codec.keys import account_text
    from bflnode.node.p2p.transport.peer_identity import peer_id_text
    from bflnode.node.signer.rotation import switch_key

    had_signer = home.require().account_key_file.exists() and home.load_remote_key() is not None
    account, retired = switch_key(home, is_forced=force, renews_peer_key=not keep_peer_key)
    answer = {"account": account_text(account), "node_id": peer_id_text(home.load_peer_seed()), "retired": str(retired)}
    steps = ["move the new key to a new signer with `bflnode signer init`"] if had_signer else []
    steps.append(home.how_to_start)
    steps += [] if keep_peer_key else ["members that dial this node put its new node id into p2p.persistent_peers"]
    rows = [("account", answer["account"]), ("node id", answer["node_id"]), ("old key", answer["retired"])]
    emit(answer, as_json, lambda _: facts([*rows, *(("next step", step) for step in steps)]))


def _protected(seed: bytes, path: Path) -> str:
    from bflnode.node.keys.keystore import MIN_PASSPHRASE_LENGTH, ProtectedKey, ProtectedKeyError

    passphrase = _new_passphrase(path)
    if len(passphrase.decode("utf-8", "replace")) < MIN_PASSPHRASE_LENGTH:
        raise CommandError(f"a passphrase needs at least {MIN_PASSPHRASE_LENGTH} characters: use four words or more")
    try:
        protected = ProtectedKey.seal(seed, passphrase)
        assert protected.open(passphrase) == seed, "what was sealed opens again"
    except ProtectedKeyError as error:
        raise CommandError(f"the key {path} {error}") from error
    return protected.to_text()


def _chosen(key_file: Path | None, home: "Home") -> Path:
    return home.require().account_key_file if key_file is None else key_file


def _new_passphrase(path: Path) -> bytes:
    from bflnode.node.keys.keystore import ProtectedKeyError, passphrase_from_file

    try:
        given = passphrase_from_file()
    except ProtectedKeyError as error:
        raise CommandError(f"the key {path} {error}") from error
    if given is not None:
        return given
    require_terminal("set BFLNODE_PASSPHRASE_FILE to a file that contains the passphrase")
    asked: str = click.prompt("New passphrase", hide_input=True, confirmation_prompt=True)
    return asked.encode()
