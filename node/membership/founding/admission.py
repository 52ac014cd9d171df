"""Admission credentials: the admission key's signature that lets an account in, as a file."""

import json
from pathlib import Path

from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.codec.keys import account_text, admission_payload, verify
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import AccountId, Signature
from bflnode.node.config.home import (
    KEY_MODE,
    Home,
    HomeError,
    read_account_key,
    read_credential,
    read_sealed_network_key,
    replace_key_file,
)
from bflnode.node.p2p.transport.network_key import opened_network_key, sealed_network_key
from bflnode.storage.durable import write_durably

NO_CREDENTIAL = Signature(bytes(64))
"""Marks a file that only carries the pre-shared key to an account that a decision has opened."""


def sign_credential(admission_key: Path, genesis: Genesis, account: AccountId) -> Signature:
    """Sign an account in.

    Raises:
        HomeError: the key file is no admission key of this chain.
    """
    key = read_account_key(admission_key)
    if key.account != genesis.admission_key:
        raise HomeError(f"{admission_key} is not the admission key of chain {genesis.chain_id.hex()[:16]}")
    return key.sign("admit", genesis.chain_id, admission_payload(account))


def credential_text(admission_key: Path, genesis: Genesis, account: AccountId, network_key: bytes | None = None) -> str:
    """The content of a new credential file.

    Args:
        admission_key: file of the network's admission key.
        genesis: of the network.
        account: of the newcomer.
        network_key: of a private network; sealed for the newcomer.

    Raises:
        HomeError: the key file is no admission key of this chain.
    """
    return _text(account, sign_credential(admission_key, genesis, account), network_key)


def network_key_text(account: AccountId, network_key: bytes | None) -> str:
    """The content of the file for an account that needs no credential."""
    return _text(account, NO_CREDENTIAL, network_key)


def take_network_key(file: Path, home: Home) -> None:
    """Put the network's key into a home if the credential's file has it.

    Raises:
        HomeError: it was sealed for another account, or the home can't be written.
    """
    sealed = read_sealed_network_key(file)
    if sealed is None:
        return
    try:
        key = opened_network_key(sealed, home.load_account_key())
        replace_key_file(home.network_key_file, f"{key.hex()}\n")
    except ValueError as error:
        raise HomeError(f"{file}: the pre-shared key cannot be decrypted ({error}): ask for a new one") from error


def check_credential(file: Path, genesis: Genesis, account: AccountId) -> Signature:
    """Read a credential that must open this account on this chain.

    Raises:
        HomeError: unreadable, of another account or chain.
    """
    admitted, credential = read_credential(file)
    if admitted != account:
        raise HomeError(f"{file} admits account {account_text(admitted)}, this node's is {account_text(account)}")
    if credential == NO_CREDENTIAL:
        return credential
    try:
        verify(genesis.admission_key, "admit", genesis.chain_id, admission_payload(account), credential)
    except Rejection as rejection:
        raise HomeError(
            f"{file} is not signed by the admission key of chain {genesis.chain_id.hex()[:16]}"
        ) from rejection
    return credential


def write_credential(home: Home, account: AccountId, credential: Signature) -> None:
    """Put a credential where the node finds it.

    Raises:
        HomeError: the file can't be written.
    """
    if credential == NO_CREDENTIAL:
        return
    try:
        write_durably(home.admission_file, _text(account, credential).encode(), mode=KEY_MODE)
    except OSError as error:
        raise HomeError(f"cannot write {home.admission_file}: {error.strerror}") from error


def _text(account: AccountId, credential: Signature, network_key: bytes | None = None) -> str:
    content = {"account": account_text(account), "credential": credential.hex()}
    if network_key is not None:
        content["network_key"] = sealed_network_key(network_key, account).hex()
    return json.dumps(content, indent=2) + "\n"
