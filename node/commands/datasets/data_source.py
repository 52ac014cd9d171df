"""The options that say how to read a dataset, for `init` and `data add`, and reading a dataset for `data add`."""

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.commands.console.options import Function, OwnPath, reading
from bflnode.node.commands.console.output import reading_bar

from .tables import known_table, table_of_task, table_options

if TYPE_CHECKING:
    from bflnode.fl.data.samples import Shard
    from bflnode.fl.loaders.options import LoadOptions
    from bflnode.node.config.home import Home
    from bflnode.node.data.ingest import Learnt, Source

SOURCE_OPTIONS = ("schema", "target", "answers", "unit", "text", "labels", "image_column")

MAX_LISTED_CLASSES = 20
"""Class names that a command prints; a task may have 1,000, and --json has them all."""


def source_options(function: Function) -> Function:
    """The options named in `SOURCE_OPTIONS`; `parse_source` reads them."""
    unit = click.option(
        "--unit",
        default="",
        metavar="COLUMN",
        help="For several records per person: the column of the table or labels table that identifies the person (the "
        "privacy unit). Images in CLASS/PATIENT/ folders need no option.",
    )
    text = click.option(
        "--text", default="", metavar="COLUMN", help="For a text encoder: the column of the table that has the text."
    )
    labels = click.option(
        "--labels", type=OwnPath(), help="For images: a table with each image's file name and class (see --target)."
    )
    image_column = click.option(
        "--image-column", default="", metavar="COLUMN", help="For images: the labels table's column of file names."
    )
    return table_options(unit(text(labels(image_column(function)))))


def parse_source(data: tuple[str, Path | None] | None, classes: str | None, near: Path, **given: Any) -> "Source":
    """Check the options of `source_options` against the kind of data.

    Args:
        data: kind and path.
        classes: the value of `--classes`.
        near: the network file or genesis, with which a schema may come.
        **given: the options.
    """
    from bflnode.fl.images.labels import NO_LABELS, LabelOptions
    from bflnode.fl.tables.loading import TableOptions
    from bflnode.node.data.datasets import IMAGES, TABLE
    from bflnode.node.data.ingest import Source

    kind, text = data and data[0], given.pop("text", "")
    labels = LabelOptions(table=given.pop("labels", None), image_column=given.pop("image_column", ""))
    if text and (kind != TABLE or given.get("schema")):
        raise click.UsageError("--text names a column of a table, and takes no --schema: give your data as table:FILE.")
    if kind == IMAGES:
        labels = replace(labels, target=given["target"], unit=given.get("unit", ""))
        given |= {"target": "", "unit": ""}
    elif labels != NO_LABELS:
        raise click.UsageError("--labels and --image-column apply only to images: give them as imagefolder:FOLDER.")
    table = TableOptions(**given) if text else known_table(kind == TABLE, near, **given)
    names = None if classes is None else tuple(name.strip() for name in classes.split(","))
    return Source(data=data, class_names=names, table=table, text=text, labels=labels)


def class_list(names: list[str]) -> str:
    """Class names in one line."""
    more = len(names) - MAX_LISTED_CLASSES
    return ", ".join(names[:MAX_LISTED_CLASSES]) + (f" and {more} more" if more > 0 else "")


def task_inputs(home: "Home", reference: str) -> "tuple[Learnt, bool]":
    """The inputs that a task takes, and whether it is private."""
    from bflnode.consensus.chain.terms import NO_BLOB
    from bflnode.consensus.codec.types import BlobId
    from bflnode.fl.data.manifest import FIRST_VERSION
    from bflnode.node.data.ingest import Learnt
    from bflnode.node.queries.manifests import query_model

    with reading(home) as reader:
        task = reader.task(reference=reference)
        if not task["defines_inputs"]:
            return Learnt(task["name"], None, ()), False
        model, terms = query_model(reader, task), task["terms"] or {}
    schema, manifest = (BlobId(bytes.fromhex(terms.get(key, "")) or NO_BLOB) for key in ("schema", "manifest"))
    names = model.manifest.class_names or tuple(terms.get("class_names", ()))
    preprocessing = model.manifest.preprocessing.with_version(terms.get("input_version") or FIRST_VERSION)
    inputs = Learnt(task["name"], model.network, names, schema, manifest, preprocessing)
    return inputs, bool(terms.get("epsilon_milli"))


def read_dataset(
    home: "Home", source: "Source", task: "Learnt | None", encoder: str, replaced: "Shard | None"
) -> "Shard":
    """Read and preprocess a source: for a task, else with an encoder, else like the dataset that it replaces.

    Raises:
        DatasetError: the source cannot be read, or the encoder is not installed.
        HomeError: the data does not fit the task's manifest.
    """
    from bflnode.consensus.chain.terms import NO_BLOB
    from bflnode.fl.loaders.datasets import load
    from bflnode.node.data.ingest import fitting_task
    from bflnode.node.data.label_mapping import in_network_classes

    assert source.data is not None, "the command requires a source"
    options = _load_options(home, source, task, encoder, replaced)
    with reading_bar() as progress:
        shard = load(*source.data, replace(options, progress=progress))
    if task is not None and task.model is not None:
        shard = in_network_classes(shard, [(task.model, task.class_names)], [home.test_set])
        if task.manifest != NO_BLOB or shard.preprocessing or shard.preprocessing.version:
            fitting_task(shard, [task], str(source.data[1] or source.data[0]))
    return shard


def _load_options(
    home: "Home", source: "Source", task: "Learnt | None", encoder: str, replaced: "Shard | None"
) -> "LoadOptions":
    from bflnode.fl.data.manifest import Preprocessing
    from bflnode.fl.encoders import resolve_encoder
    from bflnode.node.data.ingest import load_options

    options = load_options(source, task)
    if task is not None:
        table = table_of_task(home, task.schema, source.table)
        return replace(options, class_names=task.class_names or None, table=table)
    if encoder:
        options = replace(options, preprocessing=Preprocessing(encoder=resolve_encoder(encoder)))
    if replaced is None:
        return options
    if not replaced.preprocessing:
        return replace(options, preprocessing=options.preprocessing.with_version(replaced.preprocessing.version))
    if options.preprocessing.encoder not in (None, replaced.preprocessing.encoder):
        return options
    return replace(
        options,
        class_names=options.class_names or replaced.train.class_names,
        input_shape=None if replaced.preprocessing.encoder else replaced.input_shape,
        preprocessing=replaced.preprocessing,
    )
