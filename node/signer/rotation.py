"""Replacing a home's account key. Datasets, the data key and the privacy ledger do not depend on it, and stay.

HOME/config/account.next.key       the new key, until a decision has made it the heir
HOME/data/retired/<new account>/   the key, signer WAL and credential that it replaced
"""

import secrets
import shutil
from pathlib import Path

from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.membership import lineage
from bflnode.node.chain.stored import open_store, stopped
from bflnode.node.config.home import Home, HomeError, read_secret_key, replace_key_file
from bflnode.node.support.private_files import make_private_folder
from bflnode.storage.durable import is_present, sync_folder
from bflnode.storage.errors import disk_errors
from bflnode.storage.signer_wal import SignerWal


def next_key_file(home: Home) -> Path:
    """The file that `bflnode keys new` writes."""
    return home.account_key_file.with_name("account.next.key")


def switch_key(home: Home, *, is_forced: bool, renews_peer_key: bool) -> tuple[AccountId, Path]:
    """Make the next key the account key; return its account and the old key's folder. Can be repeated after a crash.

    Raises:
        HomeError: the node runs, there is no next key, or the home's chain lacks the decision.
        StorageError: the disk is at fault.
    """
    with stopped(home):
        if not next_key_file(home).exists():
            raise HomeError(f"{home.root} has no new key: make one with `bflnode keys new`")
        key = read_secret_key(next_key_file(home))
        with open_store(home, may_refill=is_forced) as store:
            height, is_heir = store.tip().height, len(lineage(store.load_state(), key.account)) > 1
        if not (is_heir or is_forced):
            raise HomeError(
                f"up to block {height}, where this home's chain ends, no decision names the new key as an heir: "
                "if `bflnode decision list` at another member shows one, give --force"
            )
        retired = home.signer_wal.parent / "retired" / key.account.hex()[:16]
        with disk_errors(retired, "retiring the account key"):
            make_private_folder(retired.parent)
            make_private_folder(retired)
            for path in (home.account_key_file, home.admission_file, home.signer_wal):  # without a key nothing signs
                if is_present(path) and not is_present(retired / path.name):
                    shutil.move(path, retired / path.name)
                    sync_folder(retired)
                    sync_folder(path.parent)
            with SignerWal(home.signer_wal, key, home.load_genesis().chain_id) as wal:
                wal.abstain(height)  # an empty WAL would keep the heir from a vote that the chain may need
            if renews_peer_key:
                replace_key_file(home.peer_key_file, f"{secrets.token_hex(32)}\n")
            next_key_file(home).rename(home.account_key_file)
            sync_folder(home.account_key_file.parent)
    return key.account, retired
