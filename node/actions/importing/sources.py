"""Reads the source of an import: for a task, with an encoder, or like the dataset that it replaces."""

from dataclasses import replace

from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.data.manifest import FIRST_VERSION, Preprocessing
from bflnode.fl.data.samples import Shard
from bflnode.fl.encoders import resolve_encoder
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.support.progress import Progress
from bflnode.fl.tables.loading import TableOptions
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.views.roles import as_table, dictionary_of, offered
from bflnode.node.actions.errors import OperationError
from bflnode.node.config.home import Home
from bflnode.node.ingest.datasets import schema_blob, summary
from bflnode.node.ingest.label_mapping import in_network_classes
from bflnode.node.ingest.source import (
    DataRequirements,
    DataSource,
    fitting_task,
    load_options,
    loop_requirements,
    module_requirements,
)
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.queries.manifests import query_model
from bflnode.node.queries.reader import open_reader
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import MissingError


def task_inputs(home: Home, reference: str) -> tuple[DataRequirements, bool]:
    """The inputs that a task takes, and whether it is private."""
    with open_reader(home) as reader:
        task = reader.task(reference=reference)
        terms = task["terms"] or {}
        has_known_loop = terms.get("has_loop_module") and reader.manifest(task["id"])["content"]
        if not (task["defines_inputs"] or terms.get("recipe_training") == "module_on_imports" or has_known_loop):
            return DataRequirements(task["name"], None, ()), False
        model = query_model(reader, task)
    if model.manifest.module is not None:
        return module_requirements(task["name"], model.manifest.module), False
    if model.manifest.loop is not None:
        return loop_requirements(task["name"], model.manifest.loop), False
    keys = ("schema", "plain_manifest" if terms.get("plain_manifest") else "manifest")
    schema, manifest = (BlobId(bytes.fromhex(terms.get(key, "")) or NO_BLOB) for key in keys)
    names = (() if manifest == NO_BLOB else model.manifest.class_names) or tuple(terms.get("class_names", ()))
    preprocessing = model.manifest.preprocessing.with_version(terms.get("input_version") or FIRST_VERSION)
    inputs = DataRequirements(task["name"], model.network, names, schema, manifest, preprocessing)
    return inputs, bool(terms.get("epsilon_milli"))


def read_dataset(
    home: Home,
    source: DataSource,
    task: DataRequirements | None,
    encoder: str,
    replaced: Shard | None,
    progress: Progress,
) -> Shard:
    """Read and preprocess a source: for a task, else with an encoder, else like the dataset that it replaces.

    Raises:
        DatasetError: the source cannot be read, or the encoder is not installed.
        HomeError: the data does not fit the task's manifest.
    """
    assert source.data is not None, "an import requires a source"
    options = _load_options(home, source, task, encoder, replaced)
    shard = load(*source.data, replace(options, progress=progress))
    if task is not None and task.model is not None:
        shard = in_network_classes(shard, [(task.model, task.class_names)], [home.test_set])
        if task.manifest != NO_BLOB or shard.preprocessing or shard.preprocessing.version:
            fitting_task(shard, [task], str(source.data[1] or source.data[0]))
    return shard


def _load_options(
    home: Home, source: DataSource, task: DataRequirements | None, encoder: str, replaced: Shard | None
) -> LoadOptions:
    options = load_options(source, task)
    if task is not None:
        table = table_of_task(home, task.schema, source.table)
        return replace(options, class_names=task.class_names or None, table=table)
    options = replace(options, is_for_new_model=True)  # each task reads the images again in its own size
    if encoder:
        options = replace(options, preprocessing=Preprocessing(encoder=resolve_encoder(encoder)))
    if replaced is None:
        return options
    if not replaced.preprocessing:
        return replace(options, preprocessing=options.preprocessing.with_version(replaced.preprocessing.version))
    if options.preprocessing.encoder not in (None, replaced.preprocessing.encoder):
        return options
    if options.input_shape and replaced.preprocessing.encoder:
        raise OperationError(
            f"the replaced dataset keeps its encoder {replaced.preprocessing.encoder.name}, which sets the image "
            "size: leave out --input-shape, or choose another dataset name"
        )
    return replace(
        options,
        class_names=options.class_names or replaced.train.class_names,
        input_shape=None if replaced.preprocessing.encoder else options.input_shape or replaced.input_shape,
        preprocessing=replaced.preprocessing,
    )


def table_of_task(home: Home, schema: bytes, known: TableOptions) -> TableOptions:
    """What is known about a table, with the schema of a task.

    Args:
        home: of a node that may have that schema.
        schema: the id of it; empty or zeros if the task has none.
        known: what else is known. Its own schema counts if it is that of the task.

    Raises:
        OperationError: the task's schema isn't here.
    """
    wanted = BlobId(schema)
    if not any(wanted):
        return known
    for own in () if known.schema is None else (known.schema, known.schema.with_default_version(1)):
        if schema_blob(own.to_bytes()) == wanted:
            return replace(known, schema=own)
    try:
        stored = Schema.from_bytes(BlobStore(home.blobs, is_shared=True).get(wanted))
        return replace(known, schema=stored, schema_file=None)
    except MissingError as error:
        fault = "does not match the task's schema" if known.schema is not None else "is missing"
        raise OperationError(
            f"the schema {fault}: ask for the network's schema file, and give it with --schema"
        ) from error


def stored_table(store: DatasetStore, name: str, source: DataSource) -> tuple[Shard, list[str]]:
    """A stored dataset as a table with the source's offered columns, and warnings. It keeps its keys and split."""
    if name not in store.names():
        raise OperationError(f"there is no dataset {name!r}: `bflnode data list` shows them")
    if summary(store.path(name)).schema == NO_BLOB:
        raise OperationError(f"dataset {name} is not a table with a schema, so it cannot become a registered table")
    stored = store.keyed(store.for_private_use(name))
    dictionary = offered(dictionary_of(Schema.from_bytes(stored.schema)), source.columns, source.exclude)
    text = f"dataset {name} lacks the {stored.dropped} rows that had no target: register its file to include them"
    return as_table(stored, dictionary), [text] if stored.dropped else []
