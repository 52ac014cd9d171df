"""Chooses the one change to try, for a site with the verdict `worse` or a finding of the label check.

Trees that only tie with training alone may also get more rounds. Otherwise there is no advice. Every front end shows
this result; `site_model_text` has the wording.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from math import ceil
from statistics import fmean

from bflnode.consensus.chain.task import Task
from bflnode.consensus.chain.terms import NO_BLOB, Pay
from bflnode.consensus.state.tables import PARTICIPANTS
from bflnode.consensus.state.tree import StateReader
from bflnode.fl.models import forest
from bflnode.fl.models.architectures import CONVNET, architecture
from bflnode.fl.models.gam import GAM
from bflnode.fl.scoring.verdict import NEGLIGIBLE
from bflnode.fl.sums.gam import budget as gam_budget
from bflnode.fl.sums.ring import size_bytes
from bflnode.fl.sums.trees.engine import MAX_VECTOR_BYTES
from bflnode.fl.sums.trees.layout import Layout
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.api.learning_types import JournalEntry
from bflnode.node.api.named_metrics import format_metric, stage_metrics
from bflnode.node.api.site_model_types import NextStep, SiteModels, Verdict
from bflnode.node.chain.task_result import was_cancelled
from bflnode.node.reports.comparison_text import is_too_short, is_withheld
from bflnode.node.task_profile import Personalisation, profile_of
from bflnode.storage.blob_store import BlobStore

from .verdicts import against_alone

MIN_TREE_SITES = 3
"""Trees need secure aggregation, which protects nobody among two sites."""

MIN_CONVNET_SIDE = 16
"""Smaller images get `mlp` by default, and `convnet` has not been measured on them."""

SIMPLER_NETWORKS = ("linear", "mlp", "cnn")

MIN_FURTHER_ROUNDS = 10
"""The advice doubles the rounds, but a very short task needs more than that."""

_GAM_EPSILON = 2
"""The default for tables, which replaces a finished task's epsilon of 0."""

_BOOSTING_LEADS = "At this site, local gradient boosting is significantly better than the task's model"

_OTHER_SITE = " If they are right, tell the requester: another site's data may be wrong."

TREES_COST = (
    "Trees have no differential privacy: members can read single rows in their histograms. Each site must agree with "
    "`bflnode task approve TASK --exact --allow no-privacy --allow histograms`."
)


@dataclass(frozen=True, slots=True)
class FinishedTask:
    """A task as one site has seen it.

    Attributes:
        sites: the number of participants.
        curve: the site's journal entries of the task, in order.
        schema: of a task on tables; None for other tasks, or if the node no longer has the file.
    """

    task: Task
    sites: int
    curve: Sequence[JournalEntry]
    schema: Schema | None = None

    @property
    def is_table(self) -> bool:
        """Whether the task learns from tables."""
        return self.task.terms is not None and self.task.terms.schema != NO_BLOB

    @property
    def is_private(self) -> bool:
        """Whether sites added noise."""
        return self.task.terms is not None and self.task.terms.epsilon_milli > 0

    @property
    def network(self) -> str:
        """The architecture's name."""
        return self.task.specification.architecture.partition("/")[0]


def finished_task(state: StateReader, blobs: BlobStore, task: Task, curve: Sequence[JournalEntry]) -> FinishedTask:
    """Read a task's sites and schema. `state` must include the records of archived tasks."""
    schema = None
    if task.terms is not None and task.terms.schema != NO_BLOB and blobs.has(task.terms.schema):
        with suppress(OSError, ValueError):  # `doctor` reports a damaged file
            schema = Schema.from_bytes(blobs.path(task.terms.schema).read_bytes())
    sites = sum(1 for _ in PARTICIPANTS.scan(state, task.id))
    return FinishedTask(task, sites, curve, schema)


def with_next_step(site: SiteModels, finished: FinishedTask) -> SiteModels:
    """A site's final scores with the keys `against_alone` and `next_step`."""
    result, step = site.get("verdict"), None
    if "label_warning" in site:
        images = f" If they are right, {site['image_advice']}." if "image_advice" in site else ""
        step = NextStep(
            kind="labels", settings={}, reason=f"These scores rely on them.{images or _OTHER_SITE}", caution=""
        )
    elif is_withheld(result) or site["cautions"]:  # each names its own remedy
        step = None
    elif result is not None and result["outcome"] != "better":
        is_worse = result["outcome"] == "worse"
        step = _next_step(result, finished, site) if is_worse else _after_tie(result, finished)
    if step is not None and step["kind"] == "rounds":
        step["command"] = _publish_command(finished.task, step)
    return {**site, "against_alone": None if result is None else against_alone(result), "next_step": step}


def _publish_command(task: Task, step: NextStep) -> str:
    """The chain has neither a recipe's code nor a readable validation set, so the command must name them."""
    settings = dict(step["settings"])
    if profile_of(task).needs_code_approval:
        settings["recipe"] = "FOLDER"
    if task.terms is not None and task.terms.pay is Pay.SHAPLEY:
        settings["validation"] = "PATH"
    options = " ".join(f"--set {key}={value}" for key, value in settings.items())
    return f"bflnode task publish {task.number} {options} --approve"


def _after_tie(result: Verdict, finished: FinishedTask) -> NextStep:
    """Too few trees underfit, and then gain nothing from the other sites' rows."""
    may_underfit = finished.network == forest.TREES and result["obstacle"] in ("", "rare class")
    reason = "No test was possible." if result["obstacle"] else "No difference is significant."
    return (_more_rounds(result, finished) if may_underfit else None) or _no_step(reason)


def _next_step(result: Verdict, finished: FinishedTask, site: SiteModels) -> NextStep:
    """A better kind of model comes first, because more rounds cannot make up for it."""
    if result["metric"] == "accuracy" and result["alone"] == 1 and not is_too_short(result):
        limit = ", but only this site's own classes are tested" if site.get("untested_classes") else ""
        return _no_step(f"Training alone already gets every test sample right{limit}.")
    prefers_trees = site.get("prefers_boosting") and finished.network != forest.TREES
    if prefers_trees and (step := _gam(finished)):
        return step
    obstacle = _trees_obstacle(finished) if prefers_trees else ""
    if prefers_trees and not obstacle:
        return _trees(finished)
    if step := _convnet(finished) or _more_rounds(result, finished):
        return step
    if obstacle:
        return _no_step(f"{_BOOSTING_LEADS}, but {obstacle}.")
    if finished.is_private and "mean_warning" in site:
        return _no_step("The global model misses this site's mean outcome, and less noise may not correct that.")
    if finished.is_private:
        return _no_step("The cause may be the privacy noise, which more rounds would raise, or sites that differ.")
    if is_too_short(result) and _has_stopped_improving(finished):
        return _no_step("The baseline took far more steps, but this site's test loss had already stopped falling.")
    return _no_step("This site's learning curve does not show that more rounds would close the gap.")


def _no_step(reason: str) -> NextStep:
    return NextStep(kind="none", settings={}, reason=reason, caution="")


def _gam(finished: FinishedTask) -> NextStep | None:
    """It comes before trees, because it keeps differential privacy. The settings override those that it refuses."""
    schema = finished.schema
    if finished.network == GAM or schema is None or gam_budget.size_error(schema):
        return None
    settings: dict[str, int | str | bool] = {"architecture": GAM, "rounds": gam_budget.DEFAULT_ROUNDS}
    if not finished.is_private:
        settings["epsilon"] = _GAM_EPSILON
    privacy = "the same privacy guarantee" if finished.is_private else "differential privacy"
    reason = f"{_BOOSTING_LEADS}. gam learns curves and interactions, with {privacy}."
    caution = "Leave out any solver, training and aggregation settings."
    if not _trees_obstacle(finished):
        caution += " If gam is not enough, try boosted trees, which have no differential privacy."
    return NextStep(kind="architecture", settings=settings, reason=reason, caution=caution)


def _trees_obstacle(finished: FinishedTask) -> str:
    """Why this network cannot grow trees on this table; empty if it can."""
    return trees_obstacle(finished.sites, finished.task.specification.classes, finished.schema)


def trees_obstacle(sites: int, classes: int, schema: Schema | None) -> str:
    """Why so many sites cannot grow trees on a table; empty if they can."""
    if sites < MIN_TREE_SITES:
        return f"federated trees need at least {MIN_TREE_SITES} sites"
    if classes > forest.MAX_CLASSES:
        return f"federated trees predict at most {forest.MAX_CLASSES} classes"
    return "" if tree_depth(schema) else "the table has too many columns for federated trees"


def tree_depth(schema: Schema | None, wanted: int = forest.DEFAULT_DEPTH) -> int:
    """The wanted depth, or the greatest one whose histograms fit a site's vector; 0 if none does."""
    depths = range(wanted, 0, -1)
    if schema is None:
        return depths[0]
    sizes = {depth: size_bytes(Layout(schema, forest.DEFAULT_TREES, depth).length) for depth in depths}
    return next((depth for depth in depths if sizes[depth] <= MAX_VECTOR_BYTES), 0)


def _trees(finished: FinishedTask) -> NextStep:
    """The settings also override those of the finished task that would spoil trees, or conflict with them."""
    profile = profile_of(finished.task)
    settings: dict[str, int | str | bool] = {"architecture": forest.TREES, "rounds": forest.DEFAULT_TREES + 1}
    if finished.is_private:
        settings["epsilon"] = 0
    if profile.offers_shared_noise:
        settings["shared_noise"] = False
    if (depth := tree_depth(finished.schema)) != forest.DEFAULT_DEPTH:
        settings["depth"] = depth
    conflicts = "Leave out the solver, training and aggregation settings. " if profile.trains_locally else ""
    return NextStep(kind="trees", settings=settings, reason=f"{_BOOSTING_LEADS}.", caution=conflicts + TREES_COST)


def _convnet(finished: FinishedTask) -> NextStep | None:
    """For images under a simpler built-in network. With noise, a convolutional network needs pretrained weights."""
    if finished.network not in SIMPLER_NETWORKS or finished.is_private:
        return None
    used = finished.task.specification.architecture
    if min(architecture(used).input_shape[1:]) < MIN_CONVNET_SIDE:  # also a table's row, or an encoder's embedding
        return None
    return NextStep(
        kind="architecture",
        settings={"architecture": CONVNET + used.removeprefix(finished.network)},
        reason=f"On images it usually learns more than {finished.network}.",
        caution="Leave out `initial`, if the task has it.",
    )


def _more_rounds(result: Verdict, finished: FinishedTask) -> NextStep | None:
    """If the loss was still falling, and the baseline trained far longer or the last pace would close the gap."""
    task, metric = finished.task, result["metric"]
    has_fixed_rounds = profile_of(task).personalisation is Personalisation.BLEND
    if finished.is_private or has_fixed_rounds or task.is_converged:
        return None
    planned = task.specification.rounds
    if task.round < planned and not was_cancelled(task):  # `patience` has stopped it, and would do so again
        return None
    if _has_stopped_improving(finished):
        return None
    if is_too_short(result):
        steps, alone = result["task_steps"], result["baseline_steps"]
        reason = f"The local-only baseline took {alone:,} optimiser steps, and the task only {steps:,}."
        rounds = max(planned, ceil(task.round * alone / steps))
        return NextStep(kind="rounds", settings={"rounds": rounds}, reason=reason, caution="")
    losses, values = _last_change(finished.curve, "loss"), _last_change(finished.curve, metric)
    if losses is None or values is None or losses.after >= losses.before - NEGLIGIBLE * abs(losses.before):
        return None
    done = finished.curve[-1]["number"]
    rounds = max(planned, done + max(done, MIN_FURTHER_ROUNDS))
    if finished.network == forest.TREES:
        rounds = min(rounds, forest.MAX_TREES + 1)
    sign = 1 if metric == "accuracy" else -1
    expected_gain = sign * (values.after - values.before) / values.rounds * (rounds - done)
    if expected_gain <= -result["difference"]:
        return None
    change = f"from {format_metric(metric, values.before)} to {format_metric(metric, values.after)}"
    reason = f"In the last rounds, this site's test {metric} was still improving, {change}."
    return NextStep(kind="rounds", settings={"rounds": rounds}, reason=reason, caution="")


def _has_stopped_improving(finished: FinishedTask) -> bool:
    stages = (stage_metrics(entry, "post") for entry in finished.curve)
    return has_levelled_off([post["loss"] for post in stages if "loss" in post])


def has_levelled_off(losses: Sequence[float]) -> bool:
    """Whether a loss has stopped falling within the last third of the rounds; False with fewer than two values.

    The mean of the last third can be well below that of the middle third long after the minimum.
    """
    if len(losses) < 2:
        return False
    part = max(1, len(losses) // 6)
    before, after = fmean(losses[-2 * part : -part]), fmean(losses[-part:])
    return after >= before - NEGLIGIBLE / 2 * abs(before)


@dataclass(frozen=True, slots=True)
class _Change:
    """A metric's means in two successive parts of a task, and the rounds between their centres."""

    before: float
    after: float
    rounds: float


def _last_change(curve: Sequence[JournalEntry], metric: str) -> _Change | None:
    """From the middle third of the measured rounds to the last third; None with fewer than two values."""
    values = {entry["number"]: post[metric] for entry in curve if metric in (post := stage_metrics(entry, "post"))}
    if len(values) == 1 and metric in (received := stage_metrics(curve[0], "received")):
        values[curve[0]["number"] - 1] = received[metric]
    numbers, part = sorted(values), max(1, len(values) // 3)
    if len(numbers) < 2:
        return None
    earlier, later = numbers[-2 * part : -part], numbers[-part:]
    before, after = (fmean(values[number] for number in rounds) for rounds in (earlier, later))
    return _Change(before, after, fmean(later) - fmean(earlier))
