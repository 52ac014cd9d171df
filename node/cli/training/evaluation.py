"""The command `model eval`."""

from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.api.named_metrics import format_metric
from bflnode.node.api.site_model_types import GLOBAL, LOCAL_ONLY, PERSONALISED, SiteModels
from bflnode.node.cli.console.comparison import print_comparison
from bflnode.node.cli.console.measures import area, recalls
from bflnode.node.cli.console.options import CommandError, examples, home_option, json_option, reading
from bflnode.node.cli.console.output import emit, facts, paragraph, printable, reading_bar
from bflnode.node.cli.console.spellings import RenamedOption
from bflnode.node.cli.datasets.tables import show_findings, table_of_task
from bflnode.node.reports.comparison_text import is_withheld, verdict
from bflnode.node.reports.site_model_text import NEW_SPLIT_WARNING, against_alone_text, applied_text
from bflnode.node.support.formatting import percent

from .chosen_model import announce_model, choice_options, description, find_model, memory_of, model_task_option, path_of
from .class_rates import class_rates_option, rated_predictor, which_for_rates
from .model_summary import print_next_step
from .predictor import check_which, model_error, site_predictor, warn, warn_of_absent_classes, which_option

if TYPE_CHECKING:
    from collections.abc import Callable

    from bflnode.fl.data.samples import LabelledData
    from bflnode.fl.scoring.comparison import Comparison, Outputs
    from bflnode.node.actions.prediction.predictor import Predictor
    from bflnode.node.api import learning_types
    from bflnode.node.config.home import Home


@click.command(
    "eval",
    epilog=examples(
        "bflnode model eval",
        "bflnode model eval --cluster 0 --round 3 --on global --json",
        "bflnode model eval --data test.csv --text text --outcome label --no-prior",
    ),
)
@choice_options
@click.option(
    "--on",
    "data",
    type=click.Choice(["own", "global"]),
    default="own",
    show_default=True,
    help="Test set to evaluate on: the local dataset's test split (own) or the common test set.",
)
@click.option(
    "--data",
    "source",
    default="",
    metavar="SOURCE",
    help="Evaluate on all samples of this labelled table, image folder or .npz file instead, or on the test split of "
    "the dataset with this name.",
)
@click.option("--text", default="", metavar="COLUMN", help="With --data: the column that a text encoder reads.")
@click.option(
    "--target",
    "--outcome",
    cls=RenamedOption,
    default="",
    metavar="COLUMN",
    help="With --data: the label column of texts or images.",
)
@click.option(
    "--prepared",
    is_flag=True,
    help="With --data: state that the .npz file's inputs are ready for the model's `forward`, as in `model predict`.",
)
@click.option(
    "--prior/--no-prior",
    default=None,
    help="Adjust the logits with the local label prior; with Newton's method or differential privacy, fine-tune on "
    "the local dataset. Default: on if the task's clients use the prior, except with --on global.",
)
@click.option(
    "--memory/--no-memory",
    default=None,
    help="Use this node's personalised weights; after plain local training, the average with its last trained model. "
    "Default: on if the task's clients do so, except with --on global, or with --data and --no-prior.",
)
@which_option("as in `model predict`")
@class_rates_option
@home_option
@json_option
@model_task_option
def model_eval(
    data: str,
    source: str,
    text: str,
    target: str,
    prior: bool | None,
    memory: bool | None,
    home: "Home",
    as_json: bool,
    which: str = "",
    class_rates: str = "",
    prepared: bool = False,
    **choice: Any,
) -> None:
    """Evaluate a model on the local or the common test set.

    By default this measures the same model that `model predict` applies. For a recipe task it runs the
    approved recipe, and shows the recipe's own metrics.

    For a table it also compares the global model, the personalised model and the local-only baseline by AUC and log
    loss (RMSE and R² for a numeric target), and plots their calibration.
    """
    from bflnode.fl.tables.prediction_rows import MisfitError
    from bflnode.node.actions.prediction.predictor import keeps_last_update
    from bflnode.node.models.model_files import own_module

    if data == "global" and prior:
        raise CommandError("a local label prior does not apply to the common test set: leave out --prior")
    if data == "global" and source:
        raise click.UsageError("--on global and --data contradict each other: give one of them.")
    if (text or target) and not source:
        raise click.UsageError("--text and --outcome need --data.")
    if prepared and not source.lower().endswith(".npz"):
        raise click.UsageError("--prepared needs --data with an .npz file.")
    check_which(which, prior, memory, choice)
    which = which_for_rates(class_rates, which, bool(prior or memory), choice)
    found = find_model(home, which=which if prior is None and memory is None else None, **choice)
    is_built_in, module = found["defines_inputs"], own_module(found)
    has_other_data = data == "global" or bool(source)
    if not is_built_in and module is None and (has_other_data or prior or memory or class_rates):
        raise CommandError(
            "a recipe evaluates the unchanged model on its approved dataset: leave out --on, --data, --prior and "
            "--memory, as well as --class-rates"
        )
    if prior is False and memory is None and not has_other_data:  # the released meaning of the flag
        memory = memory_of(found, is_wanted=None) is not None and not keeps_last_update(found)
    prior = False if data == "global" and not which else prior
    make_predictor = partial(site_predictor, home, found, prior, memory, which)
    if class_rates:
        make_predictor = partial(rated_predictor, home, found, which, class_rates)
    is_test_split = not has_other_data
    try:
        if module is not None:
            other = source or (str(home.test_set) if has_other_data else "")
            measured = _measure_own(home, found, make_predictor(), other, (text, target), prepared=prepared)
        elif not is_built_in:
            measured = _measure_recipe(home, found, which)
        else:
            samples = _registered_test_set(home, found, source) if source and not (text or target) else None
            is_file = bool(source) and samples is None
            is_test_split = data == "own" and not is_file
            file = _explicit(source) if is_file else ""
            if samples is None and not file:
                samples = _test_set(home, found, data)
            predictor, outputs = make_predictor(), None
            if samples is None:
                read = partial(_read_labelled, home, found, predictor, file, text, target)
                samples, outputs = _read_by_record(home, found, predictor, file, target, read, prepared=prepared)
            warn_of_absent_classes(predictor)
            measured = _measure(
                home, found, predictor, samples, is_test_split=is_test_split, is_own=not has_other_data, outputs=outputs
            )
    except MisfitError as error:
        show_findings([asdict(finding) for finding in error.findings], is_error=True)
        raise CommandError(error.summary) from error
    except (ValueError, OSError) as error:
        raise model_error(error) from error
    if "applied" in measured:
        found["applied"] = measured["applied"]
    if is_test_split and _has_new_split(home, found):
        warn(NEW_SPLIT_WARNING)
        found["cautions"] = [*found["cautions"], NEW_SPLIT_WARNING]
    announce_model(found, as_json)
    emit(
        {**found, "on": source or data, **measured},
        as_json,
        _render_metrics if "dataset" in measured else _render_evaluation,
    )


def _has_new_split(home: "Home", found: "learning_types.Model") -> bool:
    """Whether the task may have trained on today's test split."""
    return (site := _site_models(home, found)) is not None and site.get("has_new_split", False)


def _has_repeated_rows(home: "Home", found: "learning_types.Model") -> bool:
    return (site := _site_models(home, found)) is not None and is_withheld(site.get("verdict"))


def _site_models(home: "Home", found: "learning_types.Model") -> SiteModels | None:
    """Only the node's current model comes with the site's scores."""
    if "site" in found:
        return found["site"]
    with reading(home) as reader:
        return reader.model(task=found["task"]).get("site")


def _test_set(home: "Home", found: "learning_types.Model", data: str) -> "LabelledData":
    from bflnode.fl.data.samples import load_shard
    from bflnode.node.actions.prediction.local_dataset import unbound_choice_note
    from bflnode.node.actions.prediction.local_models import own_data
    from bflnode.node.actions.prediction.predictor import require_fit

    path = own_data(home, found) if data == "own" else home.test_set
    if not path.is_file():
        what = (
            "local dataset (`bflnode init --shard` or --data)"
            if data == "own"
            else "common test set (`bflnode init --test-set`)"
        )
        raise CommandError(f"this home has no {what}: {path} is missing; --data evaluates on a file")
    if data == "own" and (note := unbound_choice_note(home, found)):
        warn(note)
    return require_fit(load_shard(path, exact=False), path, found).test


def _registered_test_set(home: "Home", found: "learning_types.Model", name: str) -> "LabelledData | None":
    """The test split of a registered dataset; None if `name` is no dataset's, or is also a path to data."""
    from bflnode.fl.data.samples import load_shard
    from bflnode.node.actions.prediction.predictor import require_fit
    from bflnode.node.cli.datasets.data import fitting_data
    from bflnode.node.ingest.examples import EXAMPLES, PREFIX, split_source
    from bflnode.node.privacy.datasets.store import DatasetStore

    if name not in DatasetStore.of(home).names() or (split_source(name, Path())[1] and Path(name).exists()):
        return None
    if name in EXAMPLES:
        click.echo(f"{name!r} is this node's dataset. For the example dataset, write {PREFIX}{name}", err=True)
    with reading(home) as reader:
        path = fitting_data(home, reader.task(reference=found["task"]), name)
    return require_fit(load_shard(path, exact=False), path, found).test


def _explicit(source: str) -> str:
    from bflnode.node.ingest.examples import explicit_source

    return explicit_source(source)


def _read_labelled(
    home: "Home", found: "learning_types.Model", predictor: "Predictor", source: str, text: str, target: str
) -> "LabelledData":
    """Raw samples, prepared as the task's training data is."""
    from bflnode.fl.data.samples import concatenated
    from bflnode.fl.images.labels import LabelOptions
    from bflnode.fl.loaders.options import LoadOptions
    from bflnode.fl.tables.loading import TableOptions
    from bflnode.node.actions.prediction.predictor import trained_model
    from bflnode.node.ingest.datasets import read_data, summary_of

    model = trained_model(found)
    stored = predictor.dataset.answers if predictor.dataset else b""
    table = TableOptions(finds_unit=False, target=target, stored=stored)
    options = LoadOptions(
        class_names=description(home, found).class_names,
        input_shape=model.network.input_shape,
        table=table_of_task(home, bytes.fromhex(found["schema"]), table),
        preprocessing=model.manifest.preprocessing,
        text=text,
        labels=LabelOptions(finds_unit=False, target=target, stored=stored),
    )
    with reading_bar() as progress:
        dataset = read_data(source, replace(options, progress=progress))
    schema = b"" if options.table.schema is None else options.table.schema.to_bytes()
    if dataset.schema not in (b"", schema) or dataset.preprocessing != options.preprocessing:
        raise CommandError(f"{source} was not prepared with the task's schema or encoder: give the task's kind of data")
    if misfit := summary_of(dataset).version_misfit(options.preprocessing.version):
        raise CommandError(f"{source} {misfit}")
    return concatenated([dataset.train, dataset.test])


def _read_by_record(
    home: "Home",
    found: "learning_types.Model",
    predictor: "Predictor",
    source: str,
    target: str,
    read: "Callable[[], LabelledData]",
    *,
    prepared: bool,
) -> "tuple[LabelledData, Outputs | None]":
    """The samples of --data, prepared as in `model predict`, with their outputs if these are known already.

    `read` reads them by the rules for imported data.
    """
    from bflnode.node.actions.prediction.predictor_inputs import predictor_inputs
    from bflnode.node.ingest.datasets import IMAGES, kind_and_place
    from bflnode.node.privacy.datasets.store import DatasetStore
    from bflnode.node.privacy.datasets.withdrawal_list import load_withdrawals

    is_dataset = not Path(source).exists() and source in DatasetStore.of(home).names()
    kind, path = ("", None) if is_dataset else kind_and_place(source)
    if path is not None and load_withdrawals(home).people:
        warn(f"People who have withdrawn are not left out of {source}: delete any of their records from it first.")
    is_table = bool(found["schema"]) or predictor._table() is not None
    inputs = predictor_inputs(predictor, warn, is_table=is_table, prepared=prepared)
    names = description(home, found).class_names
    stored = predictor.dataset.answers if predictor.dataset else b""
    return inputs.labelled(path if kind in (IMAGES, "npz") else None, names, target, read, stored)


def _measure(
    home: "Home",
    found: "learning_types.Model",
    predictor: "Predictor",
    samples: "LabelledData",
    *,
    is_test_split: bool = False,
    is_own: bool = False,
    outputs: "Outputs | None" = None,
) -> dict[str, Any]:
    from bflnode.fl.data.text_flags import text_warnings
    from bflnode.fl.scoring.evaluation import evaluate_outputs, margin
    from bflnode.fl.scoring.metrics import metrics_of
    from bflnode.node.models.repeated_rows import comparison_without_verdict
    from bflnode.node.task_profile import Personalisation

    if outputs is None:
        predictor.require_inputs(samples.inputs)
    if samples.classes != predictor.model.classes:
        raise CommandError(f"the data has {samples.classes} classes, but the model has {predictor.model.classes}")
    outputs = predictor.function()(samples.inputs) if outputs is None else outputs
    result = evaluate_outputs(outputs, samples)
    is_compared = found["schema"] or found["personalisation"] == Personalisation.BLEND
    # The own split repeats the node's report. Other samples must not choose the model whose verdict they give.
    judged = GLOBAL if predictor.applied["kind"] == GLOBAL else PERSONALISED
    comparison = (
        _compare(home, found, predictor, samples, outputs, judged="" if is_own else judged) if is_compared else None
    )
    if comparison and is_test_split and _has_repeated_rows(home, found):
        comparison = comparison_without_verdict(comparison)
    return {
        "applied": predictor.applied,
        **predictor.to_json(),
        **asdict(result),
        **({"margin": margin([result])} if samples.targets is None else {"accuracy": None, "margin": None}),
        "class_names": list(samples.class_names),
        "metrics": metrics_of(result),
        "text_warnings": text_warnings(samples.text_flags),
        "comparison": None if comparison is None else asdict(comparison),
    }


def _compare(
    home: "Home",
    found: "learning_types.Model",
    predictor: "Predictor",
    samples: "LabelledData",
    outputs: "Outputs",
    *,
    judged: str,
) -> "Comparison":
    """All three models, whichever of them gave `outputs`. Without a local dataset there is only the global model."""
    from bflnode.fl.data.samples import DatasetError
    from bflnode.fl.scoring.comparison import compare
    from bflnode.fl.serving.baseline import fit_baseline
    from bflnode.node.actions.prediction.predictor import choose_predictor, require_fit
    from bflnode.node.actions.waiting import ignore

    if predictor.applied["kind"] == LOCAL_ONLY:
        predictor = choose_predictor(home, found, False, False, ignore)
    received = replace(predictor, weights=Path(path_of(found)).read_bytes(), prior=None, rates=None)
    shared = received.function()(samples.inputs)
    try:
        dataset = predictor.dataset and require_fit(predictor.dataset, Path(), found)
    except DatasetError:
        dataset = None
    if dataset is None:
        return compare(samples, shared, None, None)
    tuned = None if predictor.prior is None else outputs
    if tuned is None and found["has_prior"]:
        tuned = choose_predictor(home, found, True, None, ignore).function()(samples.inputs)
    boosts_small_sites = found.get("boosts_small_sites", False)
    baseline = fit_baseline(
        dataset.train,
        is_blended=predictor.is_blended,
        boosts_small_sites=boosts_small_sites,
        known=_scored_baseline(home, found),
    )
    return baseline.compare(samples, shared, tuned, judged=judged)


def _scored_baseline(home: "Home", found: "learning_types.Model") -> bytes:
    """The weights of the local-only model that the node has fitted to the dataset's current version; else empty."""
    from bflnode.node.actions.errors import OperationError
    from bflnode.node.actions.prediction.results import site_weights

    if (site := found.get("site")) is None or site["status"] != "scored":  # scores lapse when the dataset changes
        return b""
    try:
        stored = site_weights(home, found, LOCAL_ONLY)
    except OperationError:  # a damaged file is fitted again
        return b""
    scored = [one["id"] for one in site["scores"] if one["kind"] == LOCAL_ONLY]
    return stored[1] if stored is not None and stored[0].id in scored else b""


def _measure_own(
    home: "Home",
    found: "learning_types.Model",
    predictor: "Predictor",
    source: str,
    columns: tuple[str, str],
    *,
    prepared: bool = False,
) -> dict[str, Any]:
    """An own model on its dataset's test split, or a classifier of imported data on `source`."""
    from bflnode.node.actions.prediction.own_predictor import OwnPredictor

    assert isinstance(predictor, OwnPredictor), "the caller has checked the manifest"
    warn_of_absent_classes(predictor)
    if source:
        read = partial(predictor.read_labelled, home, source, *columns)
        if not predictor.spec.classes:
            return _measure(home, found, predictor, read())
        labelled, outputs = _read_by_record(home, found, predictor, source, columns[1], read, prepared=prepared)
        return _measure(home, found, predictor, labelled, outputs=outputs)
    metrics, samples = predictor.test_metrics()
    main = {name: metrics.get(name) for name in ("accuracy", "loss")}
    tested = {"dataset": predictor.own.run.dataset, "samples": samples, "metrics": metrics}
    return {"applied": predictor.applied, **predictor.to_json(), **main, **tested}


def _measure_recipe(home: "Home", found: "learning_types.Model", which: str) -> dict[str, Any]:
    from bflnode.node.actions.prediction.local_models import chosen_kind, global_model

    from .recipe_evaluation import evaluate_recipe

    if (kind := chosen_kind(found, which, warn)) == LOCAL_ONLY:
        raise CommandError("the node itself evaluates this recipe's local-only model: see `bflnode model list`")
    if kind == GLOBAL:
        found.update(global_model(home, found, warn))
    dataset, metrics = evaluate_recipe(home, found)
    common = {"has_prior": False, "has_memory": False, "accuracy": metrics.get("accuracy"), "loss": metrics.get("loss")}
    return {**common, "dataset": dataset, "metrics": metrics}


def _model_facts(answer: dict[str, Any]) -> list[tuple[str, str]]:
    lines, applied = [("model", f"{answer['id']} ({answer['origin']})")], answer.get("applied")
    is_plain = applied is None or (applied["id"] == answer["id"] and applied["class_rates"] is None)
    return lines if is_plain else [*lines, ("applied", applied_text(answer["applied"]))]


def _render_metrics(answer: dict[str, Any]) -> None:
    facts(
        [
            *_model_facts(answer),
            *([("personalised", "for this site")] if answer["has_prior"] or answer["has_memory"] else []),
            ("evaluated by", f"{answer['model_label']}, on the test split of dataset {answer['dataset']}"),
            *((printable(name), format_metric(name, value)) for name, value in answer["metrics"].items()),
        ]
    )


def _render_evaluation(answer: dict[str, Any]) -> None:
    if answer["accuracy"] is None:
        facts([*_model_facts(answer), ("test set", answer["on"])])
    else:
        _render_classifier(answer)
    if answer["comparison"] is not None:
        print_comparison(answer["comparison"], "model")
        if answer["omits_class_rates"]:
            click.echo("Here the global model is the received one, without your class rates: compare --which global.")
        site = answer.get("site")
        is_own = answer["on"] == "own" and site and site.get("verdict")  # other data has a verdict of its own
        if text := against_alone_text(answer["site"]) if is_own else verdict(answer["comparison"]):
            paragraph(text)
        print_next_step(site)


def _render_classifier(answer: dict[str, Any]) -> None:
    from bflnode.node.task_profile import Personalisation

    is_tuned = answer["personalisation"] in (
        Personalisation.FINE_TUNING,
        Personalisation.NEWTON_STEPS,
        Personalisation.BLEND,
    )
    personalised = ", personalised on the local dataset" if is_tuned else ", with the local label prior"
    is_stored = answer["has_memory"] and answer["memory"]["share"] == 1
    memory = ", personalised weights" if is_stored else ", averaged with the last local model"
    facts(
        [
            *_model_facts(answer),
            (
                "accuracy",
                f"{percent(answer['accuracy'])} ± {percent(answer['margin'])} of {answer['samples']} test samples ("
                f"{answer['on']}{personalised if answer['has_prior'] else ''}"
                f"{memory if answer['has_memory'] else ''})",
            ),
            ("majority-class baseline", percent(answer["baseline"])),
            ("AUC", area(answer["auc"])),
            ("loss", f"{answer['loss']:.4f} nats"),
            ("recall by class", recalls(answer["class_accuracies"], answer["class_names"])),
            *(("warning", text) for text in answer.get("text_warnings", ())),
        ]
    )
