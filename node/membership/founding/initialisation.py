"""Making the home of a node that joins a network: keys, genesis, admission, the person's own data, settings.

Everything that is given is checked before anything is written. Homes of a whole testnet are `testnets.homes`'.
"""

import re
import shlex
import shutil
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.quorum import is_quorum
from bflnode.consensus.chain.terms import manifest_id, task_files
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.codec.keys import AccountKey, account_text
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.ledger import genesis_state
from bflnode.fl.data.manifest import MAX_MANIFEST_BYTES
from bflnode.fl.data.samples import Shard
from bflnode.fl.images.labels import NO_LABELS, LabelOptions
from bflnode.fl.support.progress import Progress, silent
from bflnode.fl.tables.loading import UNKNOWN, TableOptions
from bflnode.fl.tables.views.derivation import NotDerivableError, derivation
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import KEY_MODE, Home, HomeError, make_home, read_account_key, read_genesis
from bflnode.node.config.settings import initialise_settings
from bflnode.node.ingest.datasets import TABLE
from bflnode.node.ingest.offers import for_founding_task
from bflnode.node.ingest.source import (
    FOR_LATER_TASKS,
    DataRequirements,
    DataSource,
    fitting_task,
    own_folder,
    read_shard,
    read_site_data,
    tasks_of,
)
from bflnode.node.keys.remote_signer import RemoteKey
from bflnode.node.owner.importing import store_dataset
from bflnode.node.owner.setup import genesis_context
from bflnode.node.p2p.transport.hosts import NOBODY, host_to_listen_on
from bflnode.node.p2p.transport.network_key import read_network_key
from bflnode.node.privacy.datasets.image_sources import remember_source
from bflnode.node.privacy.datasets.rebuilt_home import NEW_SPLIT, ON_HOLD, is_on_hold, record_origin
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.guarantee import epsilon_asked
from bflnode.node.privacy.ledger import Approval
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import MissingError

from .address import require_dialable, undialable_address_warnings
from .admission import check_credential, sign_credential, take_network_key, write_credential
from .founding_file import FoundingFile, read_founding_file
from .home_setup import HomeSetup, set_up_home

_PEER = re.compile(
    r"/(ip4|ip6|dns|dns4|dns6)/[^/\s]+/tcp/\d{1,5}(/[^/\s]+)*/p2p/([1-9A-HJ-NP-Za-km-z]{40,64}|b[a-z2-7]{50,80})"
)
"""A peer's id is in base58, or as a CID in base32."""

_ONLY_FIRST_TASK = (
    "the table does not fit the network's data dictionary, so only the first task's columns are stored. For later "
    "tasks, run `bflnode data check FILE --schema {dictionary}`, then `bflnode data add NAME FILE`"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class NewHome:
    """What a person gives for a new home; None where nothing is given.

    Attributes:
        root: the folder to make.
        genesis: the chain's genesis file.
        name: shown to people.
        account_key: key file to take over instead of a new key.
        admission: credential of the account of `account_key`.
        admission_key: the network's admission key, to sign the new account in at once.
        shard: the node's own data as an .npz with train and test parts.
        data: kind and place of the node's own data in another form, such as ("imagefolder", path).
        class_names: all classes of the task in its order, where the own data has only some of them.
        table: what is known about data that is a table.
        test_set: global test data, as an .npz like `shard`.
        blobs: a folder of blobs with the initial model and probe set.
        peers: multiaddrs to connect to.
        bootstrap: multiaddrs that are dialled as long as there are no peers.
        mdns: whether to look for nodes on the local network.
        network_key: key file of a private network.
        address: IP address or name at which others call the node, or `hosts.NOBODY`.
        host: address to listen on for peers.
        port: for peers.
        rpc_port: for RPC.
        approval: "manual" or "automatic", for tasks that are published later.
        text: the column that a text encoder reads from a table.
        labels: the labels table of images, and its columns.
        columns: the columns of a data dictionary that tasks may use; empty for all.
        exclude: the columns of a data dictionary that are neither stored nor offered.
        setup: further names and choices; `peers`, `network_key` and `approval` override its fields.
    """

    root: Path
    genesis: Path
    name: str = "node"
    account_key: Path | None = None
    admission: Path | None = None
    admission_key: Path | None = None
    shard: Path | None = None
    data: tuple[str, Path | None] | None = None
    class_names: tuple[str, ...] | None = None
    table: TableOptions = UNKNOWN
    test_set: Path | None = None
    blobs: Path | None = None
    peers: tuple[str, ...] = ()
    bootstrap: tuple[str, ...] = ()
    mdns: bool = False
    network_key: Path | None = None
    address: str | None = None
    host: str | None = None
    port: int | None = None
    rpc_port: int | None = None
    approval: str | None = None
    text: str = ""
    labels: LabelOptions = NO_LABELS
    columns: tuple[str, ...] = ()
    exclude: tuple[str, ...] = ()
    setup: HomeSetup = field(default_factory=HomeSetup)


@dataclass(frozen=True, slots=True)
class Initialised:
    """A new home, for its person.

    Attributes:
        home: where it is.
        account: in text form.
        chain_id: of the genesis, hexadecimal.
        is_member: whether the account exists in the genesis or has a credential.
        samples: training and test samples of the own data; None without data.
        task: name of the task that the data fits; None without data.
        class_names: what the labels of the data mean, in their order; empty without data.
        own_names: what the person's data call each of them, such as a folder; an empty one for each that they lack.
        admits: the founder that lets newcomers in, where the genesis says who founded the network.
        warnings: about the imported dataset, and the hold of a rebuilt home.
    """

    home: Home
    account: str
    chain_id: str
    is_member: bool
    samples: tuple[int, int] | None
    task: str | None
    class_names: tuple[str, ...] = ()
    own_names: tuple[str, ...] = ()
    admits: str = ""
    warnings: tuple[str, ...] = ()


def initialise(wanted: NewHome, progress: Progress = silent) -> Initialised:
    """Make a home.

    Args:
        wanted: what it is to hold.
        progress: of reading the own data.

    Raises:
        HomeError: something given can't be used; nothing has been written then.
        StorageError: the disk is at fault.
    """
    genesis = read_genesis(wanted.genesis)
    _check_genesis(wanted.genesis, genesis)
    founding = read_founding_file(wanted.genesis)
    _check_network(wanted)
    key = None if wanted.account_key is None else read_account_key(wanted.account_key)
    setup = _setup(wanted, _founders_network_key(wanted, founding, key))
    _check_admission(wanted, genesis, key)
    manifests = tuple(_manifests(wanted, genesis, founding))
    schemas = () if founding is None or founding.schema is None else (founding.schema.to_bytes(),)
    tasks, source = tasks_of(genesis, manifests), _source(wanted, founding)
    folder = own_folder(source, tasks)
    if folder is not None:
        DatasetStore(Home(wanted.root)).check_folder(folder)
    warnings: tuple[str, ...] = ()
    try:
        shard, task, names = _own_data(wanted, source, tasks, progress)
    except HomeError:
        if founding is None or not _may_use_task_schema(wanted, founding):
            raise
        source = _source(wanted, replace(founding, dictionary=None))
        shard, task, names = _own_data(wanted, source, tasks, progress)
        warnings = (_ONLY_FIRST_TASK.format(dictionary=shlex.quote(str(Home(wanted.root).dictionary_file))),)
    blobs = () if wanted.blobs is None else tuple(_needed_blobs(genesis, wanted.blobs))

    home = (
        make_home(wanted.root, remote_key=key)
        if isinstance(key, RemoteKey)
        else make_home(wanted.root, account_seed=None if key is None else key.seed)
    )
    own = home.load_account_key()
    try:
        if key is not None and _may_fork(wanted, genesis, founding, own.account):
            home.first_start_file.unlink(missing_ok=True)
            home.signer_wal.touch(mode=KEY_MODE)
        _write(wanted, home, own, genesis, blobs, (*manifests, *schemas))
        initialise_settings(home, _settings(wanted))
        if (dataset := folder or shard) is not None:
            is_private = any(one.specification.name == task and epsilon_asked(one.terms) for one in genesis.tasks)
            context = genesis_context(home, genesis)
            stored = store_dataset(DatasetStore(home), context, FIRST, dataset, is_private=is_private)
            remember_source(DatasetStore(home), FIRST, source)
            shard, warnings = stored.shard, warnings + stored.warnings
        if not _is_testnet(setup, genesis, founding):
            is_rebuilt = setup.is_rebuilt or (key is not None and _had_home(wanted, founding, own.account))
            record_origin(home, has_imported_key=key is not None, is_rebuilt=is_rebuilt)
        set_up_home(home, wanted.genesis, setup)
    except OSError as error:
        raise HomeError(f"cannot initialise the home {wanted.root}: {error.strerror}: {error.filename}") from error
    accounts = {entry.account for entry in genesis.accounts} | {entry.account for entry in genesis.validators}
    warnings += tuple(undialable_address_warnings(wanted.address))
    return Initialised(
        home=home,
        account=account_text(own.account),
        chain_id=genesis.chain_id.hex(),
        is_member=own.account in accounts or home.load_credential() is not None,
        samples=None if shard is None else (len(shard.train), len(shard.test)),
        task=task,
        class_names=() if shard is None or shard.is_table else shard.train.class_names,
        own_names=names,
        admits="" if founding is None else founding.admitting,
        warnings=(*warnings, NEW_SPLIT, ON_HOLD) if is_on_hold(home) else warnings,
    )


def _is_testnet(setup: HomeSetup, genesis: Genesis, founding: FoundingFile | None) -> bool:
    """A copy of a testnet's genesis is known by its name. Founders cannot claim that for their network."""
    return setup.is_testnet or (founding is None and genesis.name.partition("-")[0] == "testnet")


def _had_home(wanted: NewHome, founding: FoundingFile | None, account: AccountId) -> bool:
    """Whether an imported key comes from a lost home, as far as the arguments tell. The node also watches the chain.

    New members bring a key too: for a hand-made genesis, or with its admission.
    """
    if founding is None:
        return False
    is_being_admitted = founding.genesis.has_admission_key and bool(wanted.admission or wanted.admission_key)
    return not is_being_admitted or any(entry.account == account for entry in founding.genesis.accounts)


def _setup(wanted: NewHome, founders_key: bytes | None) -> HomeSetup:
    given_key = None if wanted.network_key is None else bytes.fromhex(read_network_key(wanted.network_key))
    return replace(
        wanted.setup,
        peers=wanted.peers or wanted.setup.peers,
        network_key=given_key or founders_key or wanted.setup.network_key,
        approval=wanted.setup.approval if wanted.approval is None else Approval(wanted.approval),
    )


def _may_use_task_schema(wanted: NewHome, founding: FoundingFile) -> bool:
    """Whether the dictionary was only a default, so that a table with just the first task's columns is enough."""
    has_chosen = wanted.table.schema is not None or bool(wanted.columns or wanted.exclude)
    return not has_chosen and founding.dictionary is not None and founding.schema is not None


def _may_fork(wanted: NewHome, genesis: Genesis, founding: FoundingFile | None, account: AccountId) -> bool:
    """Whether an imported key must wait for the network, because it could otherwise finalise a second block 1.

    The homes of a new network with a hand-made genesis are made in the same way, and must start by themselves. There,
    a key that is a quorum alone has no peers to name, and founders have their homes before the genesis exists.
    """
    stakes = {validator.account: validator.stake for validator in genesis.validators}
    has_peers = bool(wanted.peers or wanted.bootstrap)
    return founding is not None or (has_peers and is_quorum(stakes.get(account, 0), sum(stakes.values())))


def _check_network(wanted: NewHome) -> None:
    """Check how the node reaches others."""
    if wanted.address and wanted.address.isascii():  # no member file limits this name to ASCII
        require_dialable(wanted.address)
    if wanted.network_key is not None:
        read_network_key(wanted.network_key)
    for peer in (*wanted.peers, *wanted.bootstrap):
        if not _PEER.fullmatch(peer):
            raise HomeError(
                f"{peer!r} is not the address of a peer: it looks like /ip4/192.0.2.7/tcp/26656/p2p/12D3KooW…"
            )


def _check_admission(wanted: NewHome, genesis: Genesis, key: AccountKey | None) -> None:
    """Check what opens the account on the chain."""
    if wanted.admission is not None:
        if key is None:
            raise HomeError(
                f"{wanted.admission} admits an account that exists already: give its key too (--account-key), or make "
                "the home first and run `bflnode keys accept`"
            )
        check_credential(wanted.admission, genesis, key.account)
    if wanted.admission_key is not None:
        sign_credential(wanted.admission_key, genesis, genesis.admission_key)


def _manifests(wanted: NewHome, genesis: Genesis, founding: FoundingFile | None) -> Iterator[bytes]:
    """The tasks' manifests: from the genesis file, `--blobs`, or the testnet or home in which the genesis lies."""
    if founding is not None and founding.manifest:
        yield founding.manifest
    folders = (wanted.blobs, wanted.genesis.parent / "blobs", Home(wanted.genesis.parent.parent).blobs)
    for blob in (manifest_id(task.terms) for task in genesis.tasks):
        for folder in filter(None, folders):
            with suppress(OSError), (folder / blob.hex()[:2] / blob.hex()).open("rb") as file:
                content = file.read(MAX_MANIFEST_BYTES)
                if content and manifest_of([content]).id == blob:
                    yield content


def _source(wanted: NewHome, founding: FoundingFile | None) -> DataSource:
    table = wanted.table
    is_table = wanted.data is not None and wanted.data[0] == TABLE and not wanted.text
    if founding is not None and table.schema is not None and (agreed := founding.dictionary or founding.schema):
        table = replace(table, schema=table.schema.with_default_version(agreed.version))
    if founding is not None and is_table and table.schema is None:
        table = replace(table, schema=founding.dictionary)
    if founding is not None and founding.schema is not None:
        if table.schema is None or not table.schema.is_dictionary:
            table = replace(table, schema=founding.schema)
        else:
            try:
                derivation(table.schema, founding.schema)
            except NotDerivableError as error:
                raise HomeError(
                    f"a table with this dictionary {error}: ask the founders for their dictionary"
                ) from error
    source = DataSource(
        shard=wanted.shard,
        data=wanted.data,
        class_names=wanted.class_names,
        table=table,
        text=wanted.text,
        labels=wanted.labels,
        columns=wanted.columns,
        exclude=wanted.exclude,
    )
    return for_founding_task(source, None if founding is None else founding.schema, "as --schema")


def _own_data(
    wanted: NewHome, source: DataSource, tasks: tuple[DataRequirements, ...], progress: Progress
) -> tuple[Shard | None, str | None, tuple[str, ...]]:
    """Read the own data, as `read_site_data` does, and check the test set."""
    beside_genesis = wanted.genesis.parent / "test.npz"  # in the folder of a testnet
    in_its_home = wanted.genesis.parent.parent / "data" / "test.npz"
    tests = [beside_genesis, in_its_home]
    if wanted.test_set is not None:
        tests.insert(0, wanted.test_set)
        fitting_task(read_shard(wanted.test_set), tasks, str(wanted.test_set), FOR_LATER_TASKS)
    return read_site_data(source, tasks, tests, FOR_LATER_TASKS, progress)


def _founders_network_key(wanted: NewHome, founding: FoundingFile | None, key: AccountKey | None) -> bytes | None:
    """What the genesis holds for a founder that makes its home again; None where another key is given, or none is."""
    if founding is None or key is None or wanted.network_key or wanted.admission:
        return None
    try:
        return founding.network_key_of(key)
    except ValueError as error:
        raise HomeError(
            f"{wanted.genesis}: the pre-shared key cannot be decrypted ({error}): have it sent again"
        ) from error


def _write(
    wanted: NewHome,
    home: Home,
    key: AccountKey,
    genesis: Genesis,
    blobs: tuple[Path, ...],
    manifests: tuple[bytes, ...],
) -> None:
    """Put what was given into a home."""
    if wanted.admission is not None:
        write_credential(home, key.account, check_credential(wanted.admission, genesis, key.account))
        take_network_key(wanted.admission, home)
    elif wanted.admission_key is not None:
        write_credential(home, key.account, sign_credential(wanted.admission_key, genesis, key.account))
    if wanted.test_set is not None:
        shutil.copy(wanted.test_set, home.test_set)
    store = BlobStore(home.blobs)
    for path in blobs:
        store.put_file(path)
    for content in manifests:
        store.put(content)


def _settings(wanted: NewHome) -> dict[str, Any]:
    """The node's name, ports and peer discovery."""
    address = None if wanted.address == NOBODY else wanted.address
    host = host_to_listen_on(address) if address and wanted.host is None else wanted.host
    listening = {"host": host, "port": wanted.port, "external_host": address}
    p2p: dict[str, Any] = {name: value for name, value in listening.items() if value is not None}
    if wanted.bootstrap:
        p2p["bootstrap"] = list(wanted.bootstrap)
    if wanted.mdns:
        p2p["mdns"] = True
    settings: dict[str, Any] = {"name": wanted.name, "p2p": p2p}
    if wanted.rpc_port is not None:
        settings["rpc"] = {"port": wanted.rpc_port}
    return settings


def _check_genesis(path: Path, genesis: Genesis) -> None:
    try:
        genesis_state(genesis)
    except ValueError as error:
        raise HomeError(f"the genesis {path} is not valid: {error}") from error


def _needed_blobs(genesis: Genesis, folder: Path) -> Iterator[Path]:
    """The files in a folder of blobs that the tasks name."""
    if not folder.is_dir():
        raise HomeError(f"{folder} is not a folder of blobs: leave --blobs out, they are then fetched from peers")
    for entry in genesis.tasks:
        for blob in task_files(entry.specification, entry.terms).values():
            path = folder / blob.hex()[:2] / blob.hex()
            if not path.is_file():
                raise MissingError(path, "this blob is not here", "Leave --blobs out, it is then fetched from peers")
            yield path
