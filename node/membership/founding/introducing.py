"""A founder's first step: a home with keys and data of its own, and the file that introduces it to the others.

It isn't the home of a node yet: the genesis comes with `joining`. Until then the same can be done again, with the same
keys.

What belongs here: `init --network`.
"""

from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from bflnode.consensus.chain.edition import LATEST_EDITION, rules_of
from bflnode.consensus.chain.terms import terms_in_force
from bflnode.consensus.codec.types import Hash
from bflnode.fl.data.folder_dataset import FolderDataset
from bflnode.fl.data.samples import DatasetError, Shard, numbered_classes
from bflnode.fl.linkage.people import People
from bflnode.fl.support.progress import Progress, silent
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.views.export_changes import ExportChanges
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import Home, HomeError, make_home, read_secret_key, require_private_disk
from bflnode.node.config.settings import PeerToPeer, initialise_settings
from bflnode.node.ingest.datasets import TABLE, shown, summary
from bflnode.node.ingest.label_mapping import own_names
from bflnode.node.ingest.offers import for_founding_task
from bflnode.node.ingest.replacement import Replacement
from bflnode.node.ingest.source import (
    DataRequirements,
    DataSource,
    data_requirements,
    fitting_task,
    own_folder,
    read_shard,
    read_site_data,
)
from bflnode.node.owner.import_changes import ImportComparison
from bflnode.node.owner.importing import store_dataset
from bflnode.node.owner.setup import founding_context, member_rows, set_approval
from bflnode.node.p2p.transport.hosts import NOBODY, host_to_listen_on, is_wildcard
from bflnode.node.p2p.transport.peer_identity import public_key
from bflnode.node.privacy.datasets.image_sources import remember_source
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.ledger import Approval
from bflnode.node.privacy.outputs.sample_checks import SampleSets
from bflnode.node.privacy.outputs.task_files import described_site_model, release_files, site_samples
from bflnode.node.support.formatting import listed
from bflnode.node.tasks.publish import Draft
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.durable import is_present, is_regular_file, sync_tree, write_durably

from .address import require_dialable, undialable_address_warnings
from .member import SUFFIX, Member, SignedMember, read_members
from .network_file import Agreement, NetworkFile, kept_copy, read_agreement


@dataclass(frozen=True, slots=True, kw_only=True)
class NewFounder:
    """What an organisation gives for its home; None where nothing is given.

    Attributes:
        root: the folder to make.
        network: the file that all founders have.
        name: one of the founders in it.
        source: its own data; what an earlier call has read stays where nothing is given.
        account_key: key file to take over instead of a new key.
        address: IP address or name at which others reach the node, or `NOBODY`.
        host: address to listen on.
        port: for peers.
        rpc_port: for RPC.
        mdns: whether to look for nodes on the local network.
        approval: "manual" or "automatic", for tasks that are published later.
        agreement: the content of `network`, if the caller has read it and shown its warnings.
        confirmed: the names of the changes to an earlier call's data that the founder confirms.
    """

    root: Path
    network: Path
    name: str
    source: DataSource
    account_key: Path | None = None
    address: str | None = None
    host: str | None = None
    port: int | None = None
    rpc_port: int | None = None
    mdns: bool = False
    approval: str | None = None
    agreement: Agreement | None = None
    confirmed: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Introduced:
    """A founder's home, for its person.

    Attributes:
        home: where it is.
        file: to send to the others.
        member: what it says.
        agreement: what the founders agree on.
        shard: the own data; None without.
        own_names: what the data call each of the network's classes; an empty one for each that they lack.
        warnings: about the imported dataset.
        changes: the comparison with the table of an earlier call, if the data replaced one.
    """

    home: Home
    file: Path
    member: Member
    agreement: Agreement
    shard: Shard | None
    own_names: tuple[str, ...]
    warnings: tuple[str, ...] = ()
    changes: ExportChanges | None = None


def introduce(wanted: NewFounder, now_ms: int, progress: Progress = silent) -> Introduced:
    """Make a founder's home and its member file.

    Raises:
        HomeError: something given can't be used; nothing has been written then.
        StorageError: the disk is at fault.
    """
    require_private_disk(wanted.root)
    agreement = wanted.agreement or read_agreement(wanted.network)
    network = agreement.network
    if wanted.name not in network.founders:
        raise HomeError(
            f"{wanted.name!r} is not one of the founders in {wanted.network}: give your name with --name, "
            f"{listed(network.founders)}"
        )
    learnt = learnt_first(agreement.task)
    listening, address = _addresses(wanted)
    key = None if wanted.account_key is None else read_secret_key(wanted.account_key)
    store, folder = DatasetStore(Home(wanted.root)), own_folder(wanted.source, [learnt])
    earlier = store.path(FIRST)
    replacement = Replacement(FIRST, earlier, wanted.source)
    with replacement.explaining():
        source = wanted.source if folder else replacement.source
        shard, names = founders_data(network, learnt, source, progress, agreement.task.schema)
    is_new_data = shard is not None
    inherited = [] if shard is None else replacement.warnings(shard)
    comparison = ImportComparison(store, FIRST, replacement, wanted.confirmed)
    if wanted.source.class_names is None and learnt.model is not None:
        _check_classes(wanted.network, learnt, shard)
    if shard is None and folder is None and learnt.model is None and FIRST in store.folders():
        folder = FolderDataset(store.folders()[FIRST])
    if folder is not None:
        store.check_folder(folder)
    elif shard is None and earlier.is_file():
        shard = read_shard(earlier)
        fitting_task(shard, [learnt], str(earlier))
        names = own_names(shard, shard)
    if is_new_data or folder is not None:
        inherited += comparison.require_confirmation(People(None if shard is None else store.comparable(shard)))

    _begin_again(Home(wanted.root))
    home = make_home(wanted.root, account_seed=None if key is None else key.seed)
    own = home.load_account_key()
    shard, warnings = _store(store, agreement.task, folder or shard)
    if wanted.source.data is not None:
        remember_source(store, FIRST, wanted.source)
    warnings += _release_task_files(store, agreement.task)
    member = Member(
        agreed=agreement.hash,
        name=wanted.name,
        account=own.account,
        peer_key=Hash(public_key(home.load_peer_seed())),
        host=address,
        port=listening["port"] if address else 0,
        rows=0 if shard is None and folder is None else member_rows(home, agreement.task.body),
        time_ms=now_ms,
    )
    file = member_file(home, wanted.name)
    member = _as_sent(file, member)
    try:
        settings: dict[str, Any] = {"name": wanted.name, "p2p": listening}
        if wanted.rpc_port is not None:
            settings["rpc"] = {"port": wanted.rpc_port}
        initialise_settings(home, settings)
        if wanted.approval is not None:
            set_approval(home, Approval(wanted.approval))
        write_durably(home.network_file, kept_copy(wanted.network, agreement, home))
        write_durably(file, SignedMember.sign(member, own).to_text().encode())
        sync_tree(home.root)
    except OSError as error:
        raise HomeError(f"cannot initialise the home {wanted.root}: {error.strerror}: {error.filename}") from error
    warnings = (*inherited, *warnings, *undialable_address_warnings(address))
    changes = comparison.table_changes(shard) if is_new_data else None
    return Introduced(home, file, member, agreement, shard, names, warnings, changes)


def _store(
    store: DatasetStore, task: Draft, dataset: Shard | FolderDataset | None
) -> tuple[Shard | None, tuple[str, ...]]:
    """Store the founder's dataset, if there is one; return it as stored, and warnings."""
    if dataset is None:
        return None, ()
    if isinstance(dataset, Shard) and dataset.is_table:  # the member file's count is of the first task's view
        BlobStore(store.home.blobs).put(task.schema)
    before, is_private = _offered_columns(store), task.body.terms.epsilon_milli > 0
    stored = store_dataset(store, founding_context(task.body), FIRST, dataset, is_private=is_private)
    warnings = stored.warnings
    # Unlike `data add`, this may offer more than before: the founders may still be revising their dictionary.
    if before and (added := sorted(_offered_columns(store) - before)):
        warnings += (f"the table now also offers {listed(added)}: to withhold columns, run this again with --exclude",)
    return stored.shard, warnings


def _release_task_files(store: DatasetStore, task: Draft) -> tuple[str, ...]:
    """Pass the founding task's files through the gate if they may come from this site's data; return warnings."""
    described = (described_site_model(store, model) for model in task.supplied.models)
    samples = SampleSets(store, task.supplied)
    files = [*filter(None, described), *samples.renamed(), *site_samples(store, task.supplied)]
    context = founding_context(task.body)
    release_files(Gate(store), context, context.tasks[0], files)
    samples.record(task.body)
    return (*(file.warning for file in files), *samples.warnings())


def _offered_columns(store: DatasetStore) -> set[str]:
    with suppress(DatasetError):
        if (found := summary(store.path(FIRST))).is_table:
            return {column.name for column in Schema.from_bytes(found.dictionary).columns}
    return set()


def learnt_first(task: Draft) -> DataRequirements:
    """What founders' data have to fit."""
    terms = terms_in_force(task.body.terms, rules_of(LATEST_EDITION))
    return data_requirements(task.body.specification, terms, task.manifest)


def founders_data(
    network: NetworkFile, learnt: DataRequirements, source: DataSource, progress: Progress, schema: bytes = b""
) -> tuple[Shard | None, tuple[str, ...]]:
    """A founder's data, and what it calls each of the network's classes. `schema` is the founding task's.

    Raises:
        HomeError: it can't be read, or doesn't fit.
    """
    if network.columns is not None:
        source = replace(source, table=replace(source.table, schema=network.columns))
    if network.encoder and source.data is not None and source.data[0] == TABLE:
        table = replace(source.table, target=source.table.target or network.target)
        source = replace(source, table=table, text=source.text or network.text)
    source = for_founding_task(source, Schema.from_bytes(schema) if schema else None, "in the network file")
    shard, _, names = read_site_data(source, [learnt], (), "", progress)
    return shard, names


def member_file(home: Home, name: str) -> Path:
    """Where a founder's home has its member file."""
    return home.root / f"{name}{SUFFIX}"


def _as_sent(file: Path, member: Member) -> Member:
    """What the file has already, if only the time differs: a genesis made with it stays right."""
    try:
        sent = read_members(file)[0].member
    except HomeError:
        return member
    return sent if replace(sent, time_ms=member.time_ms) == member else member


def _addresses(wanted: NewFounder) -> tuple[dict[str, Any], str]:
    """Settings of where to listen, and the address to tell the others; empty if they can't call."""
    address, host = wanted.address, wanted.host
    require_dialable(address)
    if address is None:
        address = PeerToPeer().host if host is None else host
        if is_wildcard(address):
            raise HomeError(
                f"peers cannot dial {address}: give --address with an IP address or host name that they can reach"
            )
    elif address == NOBODY:
        address = ""
    elif host is None:
        host = host_to_listen_on(address)
    port = PeerToPeer().port if wanted.port is None else wanted.port
    if not port and address:
        raise HomeError("the other founders need a fixed port for this node: choose one with --port")
    listening: dict[str, Any] = {"port": port}
    if host is not None:
        listening["host"] = host
    if address and address != (host or PeerToPeer().host):
        listening["external_host"] = address
    if wanted.mdns:
        listening["mdns"] = True
    return listening, address


def _begin_again(home: Home) -> None:
    """Take back a founder's joining as long as its node has no chain, since founders may have to change something."""
    if is_regular_file(home.network_file) and not (is_present(home.chain) or is_present(home.signer_wal)):
        home.genesis_file.unlink(missing_ok=True)
        home.dictionary_file.unlink(missing_ok=True)


def _check_classes(network: Path, learnt: DataRequirements, shard: Shard | None) -> None:
    """Refuse data whose classes have names where the network has none: each founder would number them by itself."""
    if (
        shard is None
        or shard.schema  # it fixes their order
        or learnt.class_names
        or shard.train.class_names == numbered_classes(shard.classes)
    ):
        return
    raise HomeError(
        f"{network} names no classes, and yours are {shown(shard.train.class_names)}: founders must use the same "
        "class order, so put `classes = [...]` with all names into that file, and send it to everybody"
    )
