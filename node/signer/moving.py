"""Moving an account's key out of a node's home into one for its signer.

SIGNER/config/account.key      the key as it was, in the clear or under its passphrase
SIGNER/config/remote.key       what a node's home has in its place
SIGNER/config/genesis.json     the chain for which it signs
SIGNER/config/allowed.json     what a person allows for a while (see `permissions`)
SIGNER/data/signer.wal         what the key has signed
SIGNER/run/signer.sock         where it answers
"""

from pathlib import Path

from bflnode.node.config.home import (
    KEY_MODE,
    Home,
    HomeError,
    read_key_file,
    read_secret_key,
    replace_key_file,
    require_private_disk,
)
from bflnode.node.config.testnet_homes import is_testnet_home
from bflnode.node.keys.home_access import make_top_folder
from bflnode.node.keys.remote_signer import RemoteKey
from bflnode.node.p2p.messages import hello_payload
from bflnode.node.p2p.transport.peer_identity import peer_id_text
from bflnode.node.support.private_files import make_private_folder
from bflnode.storage.durable import is_present, sync_tree, write_durably
from bflnode.storage.home_lock import HomeLock
from bflnode.storage.signer_wal import SignerWal

from .service import socket_path


def remote_key_file(signer: Home) -> Path:
    """What says where the signer is: a new home of the node takes it over as its account's key."""
    return signer.root / "config" / "remote.key"


def move_key(node: Home, signer: Home, socket: Path | None = None) -> RemoteKey:
    """Make a signer's home of a stopped node's key and log; the node's home says then where the key is.

    Stopped in the middle, the node still has its key, and the signer's home isn't one yet or has a copy.

    Args:
        node: whose key moves.
        signer: must not be a home already.
        socket: where the node finds its signer, if that isn't the signer's own socket.

    Raises:
        HomeError: one of the homes can't be used, or the key is at a signer already.
        StorageError: the node runs, or the disk is at fault.
    """
    genesis = node.require().load_genesis()
    if is_present(signer.genesis_file):
        raise HomeError(f"{signer.root} is already a home: use another --home")
    if not is_testnet_home(node.root):
        require_private_disk(signer.root)
    key, text = read_secret_key(node.account_key_file), read_key_file(node.account_key_file)
    greeting = hello_payload(peer_id_text(node.load_peer_seed()), key.account)
    place = socket_path(signer) if socket is None else socket.absolute()
    remote = RemoteKey(key.account, place, key.sign("hello", genesis.chain_id, greeting))
    with HomeLock(node.root), SignerWal(node.signer_wal, key, genesis.chain_id) as wal:
        if wal.is_new and is_present(node.chain):
            raise HomeError(f"{node.signer_wal} is missing: start the node, which creates a new one, and stop it again")
        try:
            make_top_folder(signer.root)
            for folder in (signer.account_key_file.parent, signer.signer_wal.parent, signer.run):
                make_private_folder(folder)
            write_durably(signer.account_key_file, text.encode(), mode=KEY_MODE)
            write_durably(remote_key_file(signer), remote.to_text().encode(), mode=KEY_MODE)
            write_durably(signer.signer_wal, node.signer_wal.read_bytes(), mode=KEY_MODE)
            with SignerWal(signer.signer_wal, key, genesis.chain_id) as copy:
                copy.abstain(0)  # begins the log of a key that has signed nothing
            sync_tree(signer.root)
            write_durably(signer.genesis_file, node.genesis_file.read_bytes())
        except OSError as error:
            raise HomeError(f"cannot make a signer's home in {signer.root}: {error}") from error
        replace_key_file(node.account_key_file, remote.to_text())
    return remote
