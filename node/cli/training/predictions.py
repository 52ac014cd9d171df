"""The verb `model predict`: from a file as somebody has it to a class for each of its samples, and why."""

import json
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, replace
from itertools import chain, islice
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.options import (
    CommandError,
    FiniteRange,
    OwnPath,
    examples,
    home_option,
    json_option,
    require_free,
)
from bflnode.node.cli.console.output import emit, printable, reading_bar, table
from bflnode.node.cli.datasets.tables import show_findings, table_of_task
from bflnode.node.support.formatting import percent

from .chosen_model import (
    announce_model,
    choice_options,
    description,
    find_model,
    model_task_option,
    refuse_foreign_default,
    refuse_recipe,
)
from .class_rates import announce_rates, class_rates_option, rated_predictor, which_for_rates
from .exported_model import open_export
from .model_code import trust_option
from .predictor import check_which, model_error, site_predictor, switch, warn, warn_of_absent_classes, which_option

if TYPE_CHECKING:
    from bflnode.fl.data.samples import Inputs, Shard
    from bflnode.fl.scoring.comparison import Outputs
    from bflnode.fl.scoring.decision_rule import ModelFunction, Threshold
    from bflnode.fl.serving.command_inputs import CommandInputs
    from bflnode.fl.serving.model_base import ModelBase
    from bflnode.fl.serving.predictions import Predictions
    from bflnode.fl.serving.unlabelled import Unlabelled
    from bflnode.fl.tables.schemas.schema import Schema
    from bflnode.fl.tensors.weights import Tensors
    from bflnode.node.actions.prediction.predictor import Predictor
    from bflnode.node.api import learning_types
    from bflnode.node.config.home import Home

SHOWN_PREDICTIONS = 50
"""Predictions in a terminal."""


@dataclass(frozen=True, slots=True)
class _Input:
    """The command's INPUT, with the options for reading it."""

    given: str
    text: str
    keep: tuple[str, ...]
    is_sentence: bool
    intensity: tuple[float, float] | None
    is_prepared: bool = False


@click.command(
    "predict",
    epilog=examples(
        "bflnode model predict patients.csv",
        "bflnode model predict patients.csv --model heart.safetensors",
        "bflnode model predict patients.csv --keep patient -o predictions.csv",
        "bflnode model predict patients.csv --threshold 0.1 --positive ill",
        "bflnode model predict photos --json",
        'bflnode model predict "My card has not arrived"',
        "bflnode model predict tickets.csv --text message --keep ticket",
    ),
)
@click.argument("path", metavar="INPUT", type=click.Path(readable=False))
@click.option(
    "--model",
    "model_file",
    type=OwnPath(),
    metavar="FILE",
    help="Predict with this file from `bflnode model export`, without a node or its home.",
)
@trust_option
@click.option(
    "--text",
    default="",
    metavar="COLUMN",
    help="The column that a text encoder reads; default: `text`, the one used in training, or the only one.",
)
@click.option("--sentence", is_flag=True, help="Take INPUT as the text itself, even if it looks like a file name.")
@click.option(
    "--keep", multiple=True, metavar="COLUMN", help="Copy this column of the input table to the output; repeatable."
)
@click.option(
    "--threshold",
    type=FiniteRange(min=0, max=1),
    metavar="P",
    help="Predict the positive class if its probability is at least P; default: predict the most probable class.",
)
@click.option("--positive", default="", metavar="CLASS", help="The class for --threshold; default: the second of two.")
@click.option(
    "--intensity",
    type=(FiniteRange(), FiniteRange()),
    metavar="LOW HIGH",
    help="Grey range of the training images, if the task has none.",
)
@click.option(
    "--prepared",
    is_flag=True,
    help="State that the .npz file's inputs are ready for the model's `forward`, including the steps of the task's "
    "`step`, `collate` or own loop.",
)
@click.option(
    "-o",
    "--output",
    type=OwnPath(),
    help="Write the predictions to this .csv or .json file; for a model with its own loss, .npz.",
)
@click.option("--force", is_flag=True, help="Overwrite an existing file.")
@click.option(
    "--prior",
    is_flag=True,
    help="Personalise the model with the local label prior; with Newton's method or differential privacy, fine-tune "
    "it on the local dataset. Default: on if the task's clients use the prior.",
)
@click.option("--no-prior", is_flag=True, help="Predict with the received shared model, without personalising it.")
@click.option(
    "--memory",
    is_flag=True,
    help="Use this node's personalised weights; after plain local training, the average with its last trained model. "
    "Default: on with the prior, if the task's clients do so.",
)
@click.option("--no-memory", is_flag=True, help="Use the shared weights instead of the personalised ones.")
@which_option("the model in service, which `bflnode model list` shows")
@class_rates_option
@choice_options
@home_option
@json_option
@model_task_option
def model_predict(
    path: str,
    text: str,
    sentence: bool,
    output: Path | None,
    force: bool,
    as_json: bool,
    keep: tuple[str, ...],
    prior: bool,
    no_prior: bool,
    memory: bool,
    no_memory: bool,
    home: "Home",
    threshold: float | None = None,
    positive: str = "",
    intensity: tuple[float, float] | None = None,
    which: str = "",
    class_rates: str = "",
    model_file: Path | None = None,
    prepared: bool = False,
    trust: str = "",
    **choice: Any,
) -> None:
    """Predict classes or numeric values with a model.

    INPUT is a table, an image, a folder or archive of images, or an .npz file whose array `inputs` has the shape
    (samples, channels, height, width). For a text model it is a sentence, a table, or a .txt file with one text per
    line. Images pass through the transform that the task has recorded, if any.

    By default this uses the personalised model; after a task of edition 7 or later, the global or local-only
    model instead if that scores higher on the site's test data.

    A table needs no target column, and is read with the column mapping of this node's dataset, or of the --model file.
    Each prediction lists the features that support it most: "pain 4 (x3.1)" means that the odds of the class are 3.1
    times what they would be if pain were a missing value. For a numeric target, "(+3.1)" is added to the value.
    A gam model's curves and pairs compare with the average row instead, and --json has all of its contributions.
    """
    from bflnode.fl.data.manifest import SEVERAL_INPUTS
    from bflnode.fl.scoring.decision_rule import Threshold
    from bflnode.node.actions.prediction.predictor_inputs import predictor_inputs
    from bflnode.node.models.model_files import own_module
    from bflnode.node.models.prediction_file import PredictionFile, save_predictions

    if output is not None:
        require_free(output, force)
    if path.endswith(".safetensors") and not sentence:
        raise CommandError(f"INPUT is the data to predict from: give {path} as --model")
    source = _Input(path, text, keep, sentence, intensity, prepared)
    if trust and model_file is None:
        raise click.UsageError("--trust is for the code in a --model file: leave it out, or give that file.")
    if model_file is not None:
        with _prediction_errors(output):
            model = open_export(model_file, class_rates, trust)
            positive = _class_name(positive, model.schema, model.column_mapping)
            rule = Threshold.of(threshold, positive, model.class_names)
            predictions, about = _predict_with_export(model, source, rule, output, as_json)
        _report(predictions, about, rule, output, as_json)
        return
    wanted = switch("prior", prior, no_prior), switch("memory", memory, no_memory)
    check_which(which, *wanted, choice)
    which = which_for_rates(class_rates, which, any(wanted), choice)
    found = find_model(home, which=which if wanted == (None, None) else None, **choice)
    if not which and all(value in (None, "") for value in choice.values()):
        refuse_foreign_default(home, found)
    refuse_recipe(found, "`model predict`")
    with _prediction_errors(output):
        names = description(home, found).class_names
        if (module := own_module(found)) is not None and module.has_several_inputs:
            raise CommandError(SEVERAL_INPUTS)
        if module is not None and not names and not (output and output.suffix.lower() == ".npz"):
            names = module.predicted_classes
        _check_output(output, has_classes=bool(names), needs_classes=threshold is not None or bool(positive or keep))
        if class_rates:
            predictor = rated_predictor(home, found, which, class_rates)
        else:
            predictor = site_predictor(home, found, *wanted, which)
        dataset = predictor.dataset or predictor._table()
        schema = _schema(home, found, dataset)
        rule = Threshold.of(threshold, _class_name(positive, schema, dataset.answers if dataset else b""), names)
        inputs = predictor_inputs(predictor, warn, is_table=bool(schema), prepared=prepared, has_classes=bool(names))
        samples, outputs = _site_samples(source, predictor, schema, inputs)
        found["applied"] = predictor.applied
        if output is not None and not names:
            outputs = inputs.function(samples.inputs) if outputs is None else outputs
            _write_outputs(output, predictor, samples, outputs, found, as_json)
            return
        function = inputs.function if outputs is None else lambda _: outputs
        predictions = _predictions(function, samples, schema, names, keep=keep, rule=rule, gam=_gam_of(predictor))
        if output is not None:
            parts = (predictions.samples, predictions.prediction, predictions.class_names, predictions.kept)
            save_predictions(output, PredictionFile(*parts, model=found))
    _print_remarks(predictions.samples)
    warn_of_absent_classes(predictor)
    announce_model(found, as_json)
    _report(predictions, {**found, **predictor.to_json(), **announce_rates(found, predictor)}, rule, output, as_json)


def _class_name(positive: str, schema: "Schema | None", mapping: bytes) -> str:
    """As in Python, the positive class is given by its name, or else by the site's label in `classes_`."""
    from bflnode.fl.tables.schemas.mapping import parse_mapping
    from bflnode.fl.tables.schemas.python_values import outcome_values, site_outcome_values

    if not positive or schema is None or not schema.classes or positive in schema.class_names:
        return positive
    codes = parse_mapping(mapping, Path("the model's column mapping")).value.get(schema.target, {})
    labels = site_outcome_values(schema, codes) or outcome_values(schema)
    return dict(zip(labels, schema.class_names, strict=True)).get(positive, positive)


def _predict_with_export(
    model: "ModelBase", source: _Input, rule: "Threshold | None", output: Path | None, as_json: bool
) -> "tuple[Predictions, dict[str, Any]]":
    """Predict, write any output file, and return the predictions with the model's keys for `--json`."""
    from bflnode.fl.serving.command_inputs import CommandInputs
    from bflnode.fl.serving.model_base import consumer_of
    from bflnode.node.models.prediction_file import ExportPredictionFile, save_predictions

    _check_output(output, has_classes=True, needs_classes=False)
    names, schema = model.class_names, model.schema
    if not names:
        raise CommandError("this model returns arrays instead of classes: call `bflnode.load_model(FILE).predict`")
    if model._lacks_site_schema and not source.is_prepared:
        from bflnode.fl.serving.own_inputs import NO_SITE_SCHEMA  # imports torch

        raise CommandError(NO_SITE_SCHEMA)
    if model._file_warning:
        warn(model._file_warning)
        model._warnings_given |= {model._file_warning}
    consumer = replace(consumer_of(model), warn=warn, is_command=True)

    def checked_outputs(samples: "Inputs") -> "Outputs":
        try:
            return model.prepared_outputs(samples)
        except (RuntimeError, TypeError, IndexError) as error:
            if not consumer.is_own:
                raise
            raise CommandError(
                f"the model fails on inputs of shape {samples.shape} ({printable(str(error))}): give samples as in "
                "training"
            ) from error

    inputs = CommandInputs(
        record=model._input_record,
        consumer=consumer,
        preprocessing=model.preprocessing,
        function=checked_outputs,
        is_table=schema is not None,
        prepared=source.is_prepared,
    )
    shape = model.input_shape if consumer.reads_images or schema else None
    samples, outputs = _samples(source, inputs, shape, schema, model.column_mapping, model.text_column)
    function = inputs.function if outputs is None else lambda _: outputs
    predictions = _predictions(function, samples, schema, names, keep=source.keep, rule=rule, gam=model._gam)
    samples = predictions.samples
    identity = {
        "id": model.id,
        "origin": model.origin or f"model {model.id}",
        "differential_privacy": model.differential_privacy,
        "unfinished": model.unfinished,
    }
    if output is not None:
        save_predictions(
            output, ExportPredictionFile(samples, predictions.prediction, names, predictions.kept, model=identity)
        )
    _print_remarks(samples)
    if not as_json:
        click.echo(f"using {printable(identity['origin'])}", err=True)
    rates = model.class_rates and model.class_rates.to_json()
    return predictions, {**identity, "class_names": list(names), "class_rates": rates}


@contextmanager
def _prediction_errors(output: Path | None) -> Iterator[None]:
    from bflnode.fl.tables.prediction_rows import MisfitError

    try:
        yield
    except MisfitError as error:
        show_findings([asdict(finding) for finding in error.findings], is_error=True)
        raise CommandError(error.summary) from error
    except ValueError as error:
        raise model_error(error) from error
    except OSError as error:
        raise CommandError(f"{error.filename or output}: {error.strerror}") from error


def _print_remarks(samples: "Unlabelled") -> None:
    for remark in (*(() if samples.rows is None else samples.rows.remarks), *samples.warnings):
        click.echo(f"? {printable(remark)}", err=True)


def _report(
    predictions: "Predictions", about: dict[str, Any], rule: "Threshold | None", output: Path | None, as_json: bool
) -> None:
    answer = {**about, "text_warnings": predictions.samples.warnings}
    if rule is not None:
        positive = predictions.class_names[rule.label]
        answer |= {"threshold": rule.probability, "positive": positive}
        if not as_json:
            click.echo(f"predicting {printable(positive)} from a probability of {rule.probability:g} on", err=True)
    if output is not None:
        emit(
            {**answer, "output": str(output), "samples": len(predictions)},
            as_json,
            lambda shown: click.echo(f"wrote {shown['output']}: {shown['samples']} predictions"),
        )
    elif as_json:
        _emit_records(answer, predictions)
    else:
        _render(predictions)


def _emit_records(answer: dict[str, Any], predictions: "Predictions") -> None:
    """Print the JSON that `emit` would, without holding all predictions in memory."""
    from bflnode.fl.support.json_text import list_chunks

    start, _, end = json.dumps({**answer, "predictions": []}, indent=2).rpartition("[]")
    for chunk in chain([start], list_chunks(predictions.records(), depth=1), [end, "\n"]):
        click.echo(chunk, nl=False)


def _check_output(output: Path | None, *, has_classes: bool, needs_classes: bool) -> None:
    from bflnode.fl.serving.predictions import SUFFIXES
    from bflnode.fl.serving.unlabelled import ARRAY_SUFFIX

    if has_classes:
        if output is not None and output.suffix.lower() not in SUFFIXES:
            raise CommandError(f"{output} ends in neither {' nor '.join(SUFFIXES)}: choose one of them")
    elif needs_classes or output is None or output.suffix.lower() != ARRAY_SUFFIX:
        raise CommandError(
            "a model with its own loss, or with its own `train` and no CLASSES, returns arrays: give -o FILE.npz, and "
            "none of --threshold, --positive and --keep"
        )


def _write_outputs(
    output: Path,
    predictor: "Predictor",
    samples: "Unlabelled",
    outputs: "Outputs",
    found: "learning_types.Model",
    as_json: bool,
) -> None:
    from bflnode.node.actions.prediction.own_predictor import OwnPredictor
    from bflnode.node.models.model_identity import origin_text
    from bflnode.storage.durable import atomic_file

    assert isinstance(predictor, OwnPredictor), "a built-in model has classes or a target"
    with atomic_file(output, is_private=True) as file:
        file.write(predictor.own.outputs_file(samples, origin_text(found), outputs))
    announce_model(found, as_json)
    answer = {**found, **predictor.to_json(), "output": str(output), "samples": len(samples.names)}
    emit(
        answer, as_json, lambda _: click.echo(f"wrote {output}: the array `outputs`, for {len(samples.names)} samples")
    )


def _site_samples(
    source: _Input, predictor: "Predictor", schema: "Schema | None", inputs: "CommandInputs"
) -> "tuple[Unlabelled, Outputs | None]":
    from bflnode.fl.serving.unlabelled import ARRAY_SUFFIX

    dataset, shape = predictor.dataset, predictor.input_shape
    if dataset is None and schema and not source.given.lower().endswith(ARRAY_SUFFIX):  # an own loop's table
        dataset = predictor._table()
        shape = dataset.input_shape if dataset else shape
    answers, column = (dataset.answers, dataset.text_column) if dataset else (b"", "")
    return _samples(source, inputs, shape, schema, answers, column)


def _samples(
    source: _Input,
    inputs: "CommandInputs",
    shape: tuple[int, int, int] | None,
    schema: "Schema | None",
    answers: bytes,
    trained_column: str,
) -> "tuple[Unlabelled, Outputs | None]":
    """Read and encode the command's input. Transformed images come with their outputs."""
    from bflnode.fl.serving.loop_model import read_loop_inputs
    from bflnode.fl.serving.own_model import read_model_inputs
    from bflnode.fl.serving.unlabelled import ARRAY_SUFFIX, encode_sentence, read_unlabelled, takes_text

    given, text, keep, intensity = source.given, source.text, source.keep, source.intensity
    path, preprocessing = OwnPath().convert(given, None, None), inputs.preprocessing
    if source.is_sentence and (text or keep):
        raise click.UsageError("--text and --keep name columns of a table: leave them out with --sentence.")
    if source.is_prepared and (source.is_sentence or intensity or path.suffix.lower() != ARRAY_SUFFIX):
        raise click.UsageError("--prepared is for an .npz file whose values are ready for the model: leave it out.")
    if source.is_sentence or (takes_text(preprocessing) and not (text or keep or _is_file_name(given))):
        return encode_sentence(given, preprocessing), None
    if shape is None and (text or keep or intensity):
        raise click.UsageError("this model takes prepared arrays: leave out --text, --keep and --intensity.")
    if (text or keep or intensity) and inputs.record is not None and inputs.record.transform is not None:
        raise click.UsageError("this model has its own transform: leave out --text, --keep and --intensity.")
    with reading_bar() as progress:
        found = replace(inputs, consumer=replace(inputs.consumer, progress=progress)).unlabelled(path)
        if found is not None and not (text or keep or intensity):  # the reader below applies or refuses these
            return found
        if shape is None:
            return (read_model_inputs if inputs.consumer.scales_bytes else read_loop_inputs)(path), None
        samples = read_unlabelled(
            path,
            shape,
            schema,
            answers,
            progress,
            preprocessing=preprocessing,
            text=text,
            trained_column=trained_column,
            keep=keep,
            intensity=intensity,
        )
    return samples, None


def _is_file_name(given: str) -> bool:
    """A misspelt file name must not be classified as a sentence."""
    from bflnode.fl.tables.readers.formats import TABLE_SUFFIXES, format_suffix

    looks_like_path = re.fullmatch(r"[!-~]*(/[!-~]*|\.[A-Za-z]\w{1,7})", given)
    return os.path.lexists(given) or bool(looks_like_path) or format_suffix(Path(given)) in TABLE_SUFFIXES


def _predictions(
    function: "ModelFunction",
    samples: "Unlabelled",
    schema: "Schema | None",
    names: tuple[str, ...],
    *,
    keep: tuple[str, ...],
    rule: "Threshold | None",
    gam: "Tensors | None",
) -> "Predictions":
    from bflnode.fl.scoring.decision_rule import prediction_of
    from bflnode.fl.serving.gam_reasons import with_contributions
    from bflnode.fl.serving.outcome_range import with_range_notes
    from bflnode.fl.serving.predictions import Predictions

    kept = [samples.rows.table.column(name) for name in keep] if samples.rows is not None else []
    parts = schema.parts if samples.rows is not None and schema is not None else ()
    prediction = prediction_of(function, samples.inputs, parts if gam is None else (), rule)
    if gam is not None and parts:
        prediction = with_contributions(prediction, gam, samples.inputs, len(parts))
    if samples.rows is not None and prediction.values is not None and schema and schema.numeric_target:
        samples = replace(samples, rows=with_range_notes(samples.rows, prediction.values, schema.numeric_target))
    return Predictions(samples, prediction, names, kept)


def _gam_of(predictor: "Predictor") -> "Tensors | None":
    """The tensors that predict, if they are those of a `gam` model."""
    from bflnode.fl.models.gam import GAM
    from bflnode.fl.tensors.weights import parse

    model = predictor.model
    return parse(predictor.personalised_weights(), model.table) if model.id.startswith(f"{GAM}/") else None


def _schema(home: "Home", found: "learning_types.Model", shard: "Shard | None") -> "Schema | None":
    """How a model's rows are encoded; None for models of other things than tables."""
    from bflnode.fl.tables.loading import TableOptions
    from bflnode.fl.tables.schemas.schema import Schema

    own = Schema.from_bytes(shard.schema) if shard is not None and shard.schema else None
    return table_of_task(home, bytes.fromhex(found["schema"]), TableOptions(schema=own)).schema


def _render(predictions: "Predictions") -> None:
    from bflnode.fl.serving.predictions import reasons_text, rounded_text

    samples, kept = predictions.samples, [column.name for column in predictions.kept]
    is_table = samples.rows is not None and bool(samples.rows.columns)
    records = list(islice(predictions.records(), SHOWN_PREDICTIONS))
    notes = ["notes"] if any(record["notes"] for record in records) else []
    is_numeric = predictions.prediction.values is not None
    outcome = ["class", "probability", *(["supporting features"] if is_table else [])]
    if is_numeric:
        outcome = [f"predicted {predictions.class_names[0]}", *(["largest effects"] if is_table else [])]
    table(
        [samples.kind, *kept, *outcome, *notes],
        [
            (
                *(record["sample"], *record["kept"].values()),
                *(
                    [rounded_text(record["value"], 5)]
                    if is_numeric
                    else (record["name"], percent(record["probability"]))
                ),
                *([reasons_text(record["reasons"])] if is_table else []),
                *("; ".join(record["notes"]) for _ in notes),
            )
            for record in records
        ],
    )
    if len(predictions) > SHOWN_PREDICTIONS:
        click.echo(f"and {len(predictions) - SHOWN_PREDICTIONS} more: -o predictions.csv writes all of them")
