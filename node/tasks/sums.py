"""Settings of tasks whose sites send vectors that are summed: Newton's method, secure aggregation and analyses.

`resolve_method` chooses the method and adapts the defaults to it. `with_sum_terms` adds the result to a built task.
"""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.sum_terms import (
    FIRST_VERSION,
    LATEST_VERSION,
    MAX_COHORT,
    MAX_SELECTED_COLUMNS,
    Method,
    SumTerms,
)
from bflnode.consensus.chain.terms import Terms
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.sums import newton
from bflnode.fl.sums.methods import update_bytes
from bflnode.fl.tables.schemas.columns import comparable
from bflnode.node.config.toml_file import shown
from bflnode.node.workers.sum_jobs import sum_task

from .builder import OrderError, Spelling, default_minimum, toml_spelling
from .task_file import MILLI, TaskSettings

REGRESSIONS = ("linear", "logistic", "cox")


def resolve_method(settings: TaskSettings, has_sums: bool, spell: Spelling = toml_spelling) -> TaskSettings:
    """The settings with their solver chosen and the defaults that follow from it.

    Args:
        settings: with the final number of participants.
        has_sums: whether the chain can sum vectors, which makes Newton's method the default for tables. Settings that
            require sums get them regardless; the caller reports a chain that is too old.
        spell: for messages.

    Raises:
        OrderError: names a setting that the method cannot honour.
    """
    for conflict in (*_analysis_conflicts(settings, spell), *_masking_conflicts(settings, spell)):
        raise OrderError(conflict)
    is_newton = not settings.analysis and _uses_newton(settings, has_sums, spell)
    if not (is_newton or settings.secure_aggregation):
        return settings
    changes: dict[str, Any] = {"rule": "paa", "similarity": "updates"}
    if settings.election == "cacc":
        changes["election"] = "stake"
    if is_newton:
        changes |= {"solver": "newton"} | ({} if settings.is_given("rounds") else {"rounds": newton.DEFAULT_ROUNDS})
    if settings.secure_aggregation and settings.min_participants is None:
        enough = max(default_minimum(settings.participants), settings.min_cohort)
        changes["min_participants"] = settings.participants if settings.analysis else enough
    return settings.model_copy(update=changes)


def _uses_newton(settings: TaskSettings, has_sums: bool, spell: Spelling) -> bool:
    obstacle = next(_newton_obstacles(settings, spell), "")
    for cause, is_required in (
        (spell("solver", "newton"), settings.solver == "newton"),
        (spell("shared_noise", ""), settings.shared_noise),
        ("a numeric target", settings.columns is not None and settings.columns.numeric_target is not None),
    ):
        if is_required and obstacle:
            cut = ", or draft classes with --cut" if cause == "a numeric target" else ""
            raise OrderError(f"{cause} uses Newton's method, which {obstacle}{cut}")
        if is_required:
            return True
    # Without noise, X'X shows the whole row of a person with a rare value, so that is never a default.
    return not obstacle and bool(settings.epsilon) and (has_sums or settings.secure_aggregation)


def _newton_obstacles(settings: TaskSettings, spell: Spelling) -> Iterator[str]:
    if settings.columns is None:
        yield "is for tables: give a schema, or leave that setting out"
        return
    single = (setting for setting, _ in _single_update_settings(settings, spell))
    for setting in (*_model_settings(settings, spell), *_training_settings(settings, spell), *single):
        yield f"cannot be combined with {setting}: leave that out"
    if not newton.supports(settings.columns.features, len(settings.columns.class_names)):
        yield f"takes {newton.MAX_INPUTS} inputs, and fewer with 3 to {newton.MAX_CLASSES} classes: shorten the schema"


def _model_settings(settings: TaskSettings, spell: Spelling) -> Iterator[str]:
    """The settings that ask for more than a linear model that starts at zero."""
    if settings.model_kind != "linear":
        yield spell("architecture", settings.architecture)
    if settings.initial:
        yield spell("initial", "")


def _training_settings(settings: TaskSettings, spell: Spelling) -> Iterator[str]:
    """The settings that only gradient steps have."""
    if settings.solver == "gradient":
        yield spell("solver", "gradient")
    if settings.compression != "none":
        yield spell("compression", settings.compression)
    keys = ("training.epochs", "training.batch_size", "training.learning_rate", "server_step", "momentum", "weighting")
    yield from (spell(key, "") for key in keys if settings.is_given(key))


def _single_update_settings(settings: TaskSettings, spell: Spelling) -> Iterator[tuple[str, str]]:
    """Each explicit setting that compares the sites' models, with the technique that it selects."""
    for key, value, is_set, technique in (
        ("clusters", "", settings.clusters not in (None, 1), "clustering"),
        ("shared", "", settings.shared not in (None, 1), "clustering"),
        ("similarity", "prototypes", settings.similarity == "prototypes", "clustering"),
        ("probe", "", bool(settings.probe), "clustering"),
        ("probe_mode", "", settings.probe_mode != "public", "clustering"),
        ("election", "cacc", settings.election == "cacc", "electing cluster centroids"),
        ("rule", "prior-rows", settings.rule == "prior-rows", "averaging by class"),
        ("combination", settings.combination, settings.combination != "mean", "robust aggregation"),
    ):
        if is_set and settings.is_given(key):
            yield spell(key, value), technique


def _masking_conflicts(settings: TaskSettings, spell: Spelling) -> Iterator[str]:
    if not settings.secure_aggregation:
        if settings.analysis or settings.shared_noise or settings.is_given("colluders"):
            key = "analysis" if settings.analysis else "shared_noise" if settings.shared_noise else "colluders"
            yield f"{spell(key, '')} needs secure aggregation: turn {spell('secure_aggregation', '')} on"
        return
    if settings.compression != "none":
        yield (
            f"{spell('compression', settings.compression)} cannot be used with secure aggregation, because masked "
            "updates look random and cannot be compressed: leave one of them out"
        )
    shapley = [(spell("pay", "shapley"), "contribution evaluation")] if settings.pay == "shapley" else []
    for setting, technique in (*_single_update_settings(settings, spell), *shapley):
        yield (
            f"{setting} cannot be used with secure aggregation, because {technique} needs each site's update and "
            "members see only the sum: leave it out"
        )
    if settings.shared_noise and settings.columns is not None and not settings.epsilon:
        yield f"{spell('shared_noise', '')} has no noise to share without {spell('epsilon', '')}: leave it out"
    if (fewest := settings.min_participants or settings.participants) < settings.min_cohort:
        key = "min_participants" if settings.min_participants else "the number of participants"
        yield (
            f"secure aggregation needs at least {settings.min_cohort} sites (colluders + 2), or a site's update "
            f"follows from the sum, but {key} is {fewest}: raise it"
        )
    if (most := settings.max_participants or settings.participants) > MAX_COHORT:
        yield f"secure aggregation takes at most {MAX_COHORT} participants, not {most}: allow fewer"


def _analysis_conflicts(settings: TaskSettings, spell: Spelling) -> Iterator[str]:
    for key, analyses in (
        ("columns", ("describe", *REGRESSIONS)),
        ("site_effects", REGRESSIONS),
        ("evaluate", ("evaluate",)),
    ):
        if settings.is_given(key) and settings.analysis not in analyses:
            yield f"{spell(key, '')} is only for {spell('analysis', '')} {', '.join(analyses)}: leave it out"
    if settings.report_times and settings.analysis not in ("describe", "cox"):
        yield f"report_times is only for {spell('analysis', '')} describe, cox: leave it out"
    if not settings.analysis:
        return
    analysis = spell("analysis", settings.analysis)
    if settings.epsilon:
        yield f"{analysis} uses exact sums, since noise would invalidate its results: leave out {spell('epsilon', '')}"
    unused = [*_training_settings(settings, spell), *([spell("recipe", "")] if settings.recipe else [])]
    if settings.analysis == "evaluate":
        if not settings.initial:
            yield f"{analysis} needs a model: name a finished task or a model file in {spell('evaluate', '')}"
    elif settings.columns is None:
        yield f"{analysis} is for tables: give their schema, which `bflnode data schema` drafts"
    else:
        unused += _model_settings(settings, spell)
    for setting in unused:
        yield f"{analysis} trains no model, so it cannot use {setting}: leave that out"


def with_sum_terms(
    settings: TaskSettings, specification: TaskSpecification, terms: Terms, read: Callable[[BlobId], bytes]
) -> Terms:
    """The terms with the method of the resolved settings; `read` gives the task's schema and manifest.

    An analysis gets the earliest version that has its settings; `with_analysis_version` raises it to the chain's.

    Raises:
        OrderError: the method cannot run with this schema or model.
    """
    if not (settings.secure_aggregation or settings.solver == "newton"):
        return terms
    sums = SumTerms(
        method=Method[(settings.analysis or ("newton" if settings.solver == "newton" else "mean")).upper()],
        update_bytes=1,  # the method computes it from the other fields
        is_masked=settings.secure_aggregation,
        colluders=settings.colluders,
        shares_noise=settings.shared_noise,
        has_site_effects=settings.site_effects,
        columns=_column_positions(settings),
        version=LATEST_VERSION if settings.report_times else FIRST_VERSION,
        report_times_milli=tuple(sorted({round(time * MILLI) for time in settings.report_times})),
    )
    return with_sized_sums(specification, terms, sums, read)


def with_sized_sums(
    specification: TaskSpecification, terms: Terms, sums: SumTerms, read: Callable[[BlobId], bytes]
) -> Terms:
    """The terms with `sums` and the size of their vectors; raises `OrderError` if the method cannot run."""
    try:
        size = update_bytes(sum_task(specification, replace(terms, sums=sums), read))
    except ValueError as error:
        raise OrderError(str(error)) from error
    return replace(terms, sums=replace(sums, update_bytes=size))


def _column_positions(settings: TaskSettings) -> tuple[int, ...]:
    names = [] if settings.columns is None else [column.name for column in settings.columns.columns]
    positions = {comparable(name): position for position, name in enumerate(names)}
    for name in settings.selected_columns:
        if comparable(name) not in positions:
            known = ", ".join(map(shown, names[:MAX_SELECTED_COLUMNS]))
            raise OrderError(f"columns: {shown(name)} is not an input column of the schema: choose from {known}")
    return tuple(sorted({positions[comparable(name)] for name in settings.selected_columns}))
