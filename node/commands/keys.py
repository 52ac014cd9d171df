"""The verbs that put a key file under a passphrase, and take it away again; the other verbs of keys: `accounts`."""

from pathlib import Path
from typing import TYPE_CHECKING

import click

from .options import CommandError, OwnPath, examples, home_option, require_terminal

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
    from bflnode.node.keys.keystore import MIN_PASSPHRASE_LENGTH, ProtectedKey, ProtectedKeyError, is_protected

    path = _chosen(key_file, home)
    if is_protected(read_key_file(path)):
        raise CommandError(f"{path} is already protected: to change the passphrase, run `bflnode keys unprotect` first")
    seed = read_seed(path)
    passphrase = _new_passphrase(path)
    if len(passphrase.decode("utf-8", "replace")) < MIN_PASSPHRASE_LENGTH:
        raise CommandError(f"a passphrase needs at least {MIN_PASSPHRASE_LENGTH} characters: use four words or more")
    try:
        protected = ProtectedKey.seal(seed, passphrase)
        assert protected.open(passphrase) == seed, "what was sealed opens again"
    except ProtectedKeyError as error:
        raise CommandError(f"the key {path} {error}") from error
    replace_key_file(path, protected.to_text())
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
    click.echo(f"{path} now holds the unencrypted key, readable only by you")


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
