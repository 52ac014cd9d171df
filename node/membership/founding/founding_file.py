"""Reads and writes a founded network's genesis file, and recognises the genesis of a reachable testnet.

    {…the genesis…, "founding": {"members": [signed members], "network_keys": [the key, sealed for each of them],
                                 "schema": of tables, whose hash the genesis has,
                                 "manifest": text of the task's manifest, likewise,
                                 "dictionary": the data dictionary}}

Members are in the order of their accounts. The `founding` part is not on the chain. It gives nodes their first peers,
founders the terms that they signed, and new members the schema for their tables.
"""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from bflnode.consensus.chain.genesis import NO_ADMISSION_KEY, Genesis
from bflnode.consensus.chain.terms import Terms, manifest_id
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.codec.keys import AccountKey, account_text
from bflnode.consensus.codec.record_json import record_to_json
from bflnode.consensus.codec.types import AccountId, Hash
from bflnode.node.config.home import FOUNDING, HomeError, read_founded_genesis

from .member import SignedMember, beacon_of

if TYPE_CHECKING:
    from bflnode.fl.tables.schemas.schema import Schema

    from .genesis import Founded


@dataclass(frozen=True, slots=True)
class FoundingFile:
    """What a founded network's file says.

    Attributes:
        genesis: of its chain.
        members: its founders.
        network_keys: the network's key, sealed for each of them; empty for an open network.
        schema: of the tables that the network learns from; None where it learns from something else.
        manifest: the founding task's manifest; empty if it has none.
        dictionary: the network's data dictionary, if it has one.
    """

    genesis: Genesis
    members: tuple[SignedMember, ...]
    network_keys: tuple[bytes, ...]
    schema: "Schema | None" = None
    manifest: bytes = b""
    dictionary: "Schema | None" = None

    @property
    def names(self) -> dict[str, str]:
        """The founders' account texts, by the names that they signed."""
        return {signed.member.name: account_text(signed.member.account) for signed in self.members}

    @property
    def admitting(self) -> str:
        """Name of the founder that lets newcomers in; empty without an admission key."""
        return next((one.member.name for one in self.members if one.member.account == self.genesis.admission_key), "")

    def peers_of(self, account: AccountId) -> tuple[str, ...]:
        """The addresses of the founders that an account's node dials: the validators, where they are reachable.

        A validator without an address dials all founders, and so does every node if no validator has an address.
        """
        addresses = {one.member.account: address for one in self.members if (address := one.member.multiaddr)}
        validators = {validator.account for validator in self.genesis.validators}
        dials_all = validators.isdisjoint(addresses) or (account in validators and account not in addresses)
        return tuple(addresses[other] for other in addresses if other != account and (dials_all or other in validators))

    def network_key_of(self, founder: AccountKey) -> bytes | None:
        """The key of a private network, for one of its founders; None for anybody else.

        Raises:
            ValueError: it was sealed for another account, or has changed.
        """
        from bflnode.node.p2p.transport.network_key import opened_network_key

        sealed = zip(self.members, self.network_keys, strict=False)  # an open network has no keys
        own = next((key for signed, key in sealed if signed.member.account == founder.account), None)
        return None if own is None else opened_network_key(own, founder)


def comparison_code(genesis: Genesis, network_key: bytes | None) -> str:
    """What founders compare over another channel than the one that brought the file, by phone say.

    Where it is the same, they have the same chain, so the same members with the same keys, and the same network key:
    whoever changes one of them on its way gives others another code than who made the file. 64 bits.
    """
    digits = tagged_hash("comparison", genesis.chain_id, network_key or b"").hex()
    return " ".join(digits[start : start + 4] for start in range(0, 16, 4))


def dictionary_hash(dictionary: "Schema | None") -> Hash:
    """The `Member.agreed` of a founder without a network file, which ties the dictionary to the chain id."""
    return tagged_hash("network-file", b"" if dictionary is None else dictionary.to_bytes())


def founding_text(founded: "Founded", network_key: bytes | None) -> str:
    """The file.

    Args:
        founded: the network.
        network_key: 32 secret bytes for a private network.
    """
    from bflnode.node.p2p.transport.network_key import sealed_network_key

    members = [signed.to_bytes().hex() for signed in founded.members]
    keys = (
        []
        if network_key is None
        else [sealed_network_key(network_key, signed.member.account).hex() for signed in founded.members]
    )
    founding: dict[str, Any] = {"members": members, "network_keys": keys}
    if founded.schema:
        founding["schema"] = json.loads(founded.schema)
    if founded.manifest:
        founding["manifest"] = founded.manifest.decode("ascii")
    if founded.dictionary is not None:
        founding["dictionary"] = json.loads(founded.dictionary.to_bytes())
    return json.dumps({**record_to_json(founded.genesis), FOUNDING: founding}, indent=2) + "\n"


def read_founding_file(path: Path) -> FoundingFile | None:
    """Read the file; None for a genesis that was made in another way.

    Raises:
        HomeError: it can't be read, or is damaged.
    """
    genesis, content = read_founded_genesis(path)
    if content is None or (genesis.origin is not None and isinstance(content, dict) and "members" not in content):
        return None
    try:
        return _parsed(genesis, content)
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise HomeError(
            f"{path}: its part {FOUNDING!r} is damaged ({error}): have the file sent again, as an attachment"
        ) from error


def _parsed(genesis: Genesis, content: Any) -> FoundingFile:
    from bflnode.fl.tables.schemas.schema import Schema

    members = tuple(map(SignedMember.from_hexadecimal, content["members"]))
    keys = tuple(map(bytes.fromhex, content["network_keys"]))
    if keys and len(keys) != len(members):
        raise ValueError(f"{len(keys)} keys for {len(members)} members")
    if (
        genesis.admission_key not in [NO_ADMISSION_KEY, *(signed.member.account for signed in members)]
        or beacon_of(members) != genesis.beacon
    ):
        raise ValueError("these members didn't found this network")
    manifest = content.get("manifest", "").encode("ascii")
    if manifest and manifest_of([manifest]).id != manifest_id(_first_terms(genesis)):
        raise ValueError("the manifest is not the network's")
    schema, document = _schema(genesis, content.get("schema")), content.get("dictionary")
    dictionary = None if document is None else Schema.from_json(document)
    file = FoundingFile(genesis, members, keys, schema, manifest, dictionary)
    if not _has_own_dictionary(file):
        raise ValueError("the data dictionary is not the network's")
    return file


def _has_own_dictionary(file: FoundingFile) -> bool:
    """Whether the only founder has signed the dictionary, or else the founding task's schema follows from it."""
    from bflnode.fl.tables.views.derivation import NotDerivableError, derivation

    if file.genesis.admission_key == NO_ADMISSION_KEY and not is_reachable_testnet(file.genesis):
        return all(signed.member.agreed == dictionary_hash(file.dictionary) for signed in file.members)
    if file.dictionary is None or file.schema is None:
        return file.dictionary is None
    try:
        derivation(file.dictionary, file.schema)
    except NotDerivableError:
        return False
    return file.dictionary.is_dictionary


def _first_terms(genesis: Genesis) -> Terms | None:
    return next((task.terms for task in genesis.founding_tasks), None)


def _schema(genesis: Genesis, document: Any) -> "Schema | None":
    """The schema that the first task names."""
    from bflnode.fl.tables.schemas.schema import Schema

    if document is None:
        return None
    schema, terms = Schema.from_json(document), _first_terms(genesis)
    if terms is None or terms.schema != manifest_of([schema.to_bytes()]).id:
        raise ValueError("the schema is not the network's")
    return schema


def is_reachable_testnet(genesis: Genesis) -> bool:
    """Whether a genesis is of a testnet that takes guests from other machines: it has a task and no admission key.

    The genesis of `found --name`, and that of a continued chain, has no task.
    """
    return bool(genesis.tasks) and not genesis.has_admission_key
