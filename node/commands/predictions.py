"""The verb `model predict`: from a file as somebody has it to a class for each of its samples, and why."""

from dataclasses import asdict
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from .chosen_model import (
    announce_model,
    choice_options,
    description,
    find_model,
    memory_of,
    model_task_option,
    own_data,
    path_of,
)
from .options import CommandError, OwnPath, examples, home_option, json_option, require_free
from .output import emit, percent, printable, reading_bar, table
from .tables import show_findings, table_of_task

if TYPE_CHECKING:
    from bflnode.fl.predictions import Predictions
    from bflnode.fl.samples import Shard
    from bflnode.fl.tables.schema import Schema
    from bflnode.node.api import learning_types
    from bflnode.node.config.home import Home

SHOWN_PREDICTIONS = 50
"""Predictions in a terminal."""


@click.command(
    "predict",
    epilog=examples(
        "bflnode model predict patients.csv",
        "bflnode model predict patients.csv --keep patient -o predictions.csv",
        "bflnode model predict photos --json",
    ),
)
@click.argument("path", metavar="FILE", type=OwnPath())
@click.option(
    "--keep", multiple=True, metavar="COLUMN", help="Copy this column of the input table to the output; repeatable."
)
@click.option("-o", "--output", type=OwnPath(), help="Write the predictions to this .csv or .json file.")
@click.option("--force", is_flag=True, help="Overwrite an existing file.")
@click.option(
    "--prior",
    is_flag=True,
    help="Personalise the model with the local label prior; for a differentially private task, fine-tune it on "
    "the local dataset. This is the default for tables.",
)
@click.option(
    "--no-prior", is_flag=True, help="Do not personalise the model: keep the class frequencies that it was trained for."
)
@click.option(
    "--memory",
    is_flag=True,
    help="Predict with the average of the model that this node trains from next and its last locally trained model.",
)
@choice_options
@home_option
@json_option
@model_task_option
def model_predict(
    path: Path,
    output: Path | None,
    force: bool,
    as_json: bool,
    keep: tuple[str, ...],
    prior: bool,
    no_prior: bool,
    memory: bool,
    home: "Home",
    **choice: Any,
) -> None:
    """Classify samples with a model.

    FILE is a table, an image, a folder or archive of images, or an .npz file whose array `inputs` has the shape
    (samples, channels, height, width).

    A table needs no target column, and is read with the column mapping of this node's dataset. Each prediction lists
    the features that support it most: "pain 4 (x3.1)" means that the odds of the class are 3.1 times what they would be
    if pain were a missing value.
    """
    from bflnode.fl.predictions import SUFFIXES
    from bflnode.fl.tables.loading import MisfitError
    from bflnode.node.data.prediction_file import PredictionFile

    if output is not None:
        require_free(output, force)
        if output.suffix.lower() not in SUFFIXES:
            raise CommandError(f"{output} ends in neither {' nor '.join(SUFFIXES)}: choose one of them")
    if prior and no_prior:
        raise click.UsageError("--prior and --no-prior contradict each other: give one of them.")
    is_wanted = True if prior else False if no_prior else None
    found = find_model(home, **choice)
    try:
        predictions, has_prior = _predictions(home, path, found, keep, is_prior_wanted=is_wanted, has_memory=memory)
        if output is not None:
            parts = (predictions.samples, predictions.prediction, predictions.class_names, predictions.kept)
            PredictionFile(*parts, model=found).write(output)
    except MisfitError as error:
        show_findings([asdict(finding) for finding in error.findings], is_error=True)
        raise CommandError(str(error)) from error
    except ValueError as error:
        raise CommandError(str(error)) from error
    except OSError as error:
        raise CommandError(f"{error.filename or output}: {error.strerror}") from error
    for remark in () if predictions.samples.rows is None else predictions.samples.rows.remarks:
        click.echo(f"? {printable(remark)}", err=True)
    announce_model(found, as_json)
    answer = {**found, "has_prior": has_prior}
    if output is not None:
        emit(
            {**answer, "output": str(output), "samples": len(predictions)},
            as_json,
            lambda shown: click.echo(f"wrote {shown['output']}: {shown['samples']} predictions"),
        )
    elif as_json:
        emit({**answer, "predictions": list(predictions.records())}, as_json, print)
    else:
        _render(predictions)


def _predictions(
    home: "Home",
    path: Path,
    found: "learning_types.Model",
    keep: tuple[str, ...],
    *,
    is_prior_wanted: bool | None,
    has_memory: bool,
) -> tuple["Predictions", bool]:
    """Read samples and classify them; also whether with the own data's prior."""
    from bflnode.fl.architectures import architecture
    from bflnode.fl.predictions import Predictions
    from bflnode.fl.samples import load_shard
    from bflnode.fl.unlabelled import read_unlabelled
    from bflnode.node.state.privacy_ledger import bound_dataset
    from bflnode.node.workers.worker_jobs import predict_inputs
    from bflnode.node.workers.worker_protocol import PredictJob

    chosen, own = architecture(found["architecture"]), own_data(home, found)
    shard = load_shard(own) if own.is_file() else None
    schema = _schema(home, found, shard)
    with reading_bar() as progress:
        samples = read_unlabelled(path, chosen.input_shape, schema, shard.answers if shard else b"", progress)
    if samples.rows is None and keep:
        raise CommandError(f"{path} is not a table: leave out --keep")
    has_prior = is_prior_wanted
    if has_prior is None:  # rows are mostly of the same people as those that the node learns from
        has_prior = schema is not None and shard is not None and shard.schema == schema.to_bytes()
    if has_prior and shard is None:
        raise CommandError(f"this home has no local dataset to take a prior from: {own} is missing; leave out --prior")
    if shard is None and schema is not None and (name := bound_dataset(home, found["task"])):
        click.echo(f"? the task's dataset {name} is gone: predicting without its column mapping and prior", err=True)
    remembered = memory_of(found, is_wanted=True) if has_memory else None
    job = PredictJob(
        *(found["architecture"], path_of(found), str(path), str(own) if has_prior else "", remembered),
        is_fitted=found["is_private"],
    )
    parts = schema.parts if samples.rows is not None and schema is not None else ()
    prediction = predict_inputs(job, samples.inputs, parts)
    names = description(home, found).class_names
    kept = [samples.rows.table.column(name) for name in keep] if samples.rows is not None else []
    return Predictions(samples, prediction, names, kept), has_prior


def _schema(home: "Home", found: "learning_types.Model", shard: "Shard | None") -> "Schema | None":
    """How a model's rows are encoded; None for models of other things than tables."""
    from bflnode.fl.tables.loading import TableOptions
    from bflnode.fl.tables.schema import Schema

    own = Schema.from_bytes(shard.schema) if shard is not None and shard.schema else None
    return table_of_task(home, bytes.fromhex(found["schema"]), TableOptions(schema=own)).schema


def _render(predictions: "Predictions") -> None:
    from bflnode.fl.predictions import reasons_text

    samples, kept = predictions.samples, [column.name for column in predictions.kept]
    is_table = samples.rows is not None
    table(
        [samples.kind, *kept, "class", "probability", *(["supporting features"] if is_table else [])],
        [
            (
                *(record["sample"], *record["kept"].values(), record["name"], percent(record["probability"])),
                *([reasons_text(record["reasons"])] if is_table else []),
            )
            for record in islice(predictions.records(), SHOWN_PREDICTIONS)
        ],
    )
    if len(predictions) > SHOWN_PREDICTIONS:
        click.echo(f"and {len(predictions) - SHOWN_PREDICTIONS} more: -o predictions.csv writes all of them")
