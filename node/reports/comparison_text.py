"""Formats a site's verdict and its models' metrics for the terminal, the log and the dashboard. Decides nothing."""

from collections.abc import Sequence
from statistics import fmean
from typing import Literal

from bflnode.node.api.learning_types import BestAlone, Comparison, JournalEntry, Score
from bflnode.node.api.named_metrics import format_metric, has_custom_metrics, metric_names, stage_metrics, stage_values
from bflnode.node.api.site_model_types import BEST_MODEL, Verdict
from bflnode.node.support.formatting import percent

Metric = Literal["auc", "loss", "rmse", "r2"]

METRICS = {"auc": "AUC", "loss": "log loss", "rmse": "RMSE", "r2": "R²"}

BASELINES = {
    "linear": "a linear model",
    "boosting": "gradient boosting",
    "mixed": "a linear model at some sites and gradient boosting at others",
}

_OBSTACLES = {
    "few samples": "No test is possible with fewer than 20 samples, or with the samples of fewer than 20 persons.",
    "rare class": "A verdict needs at least 20 samples of the rarer class. All samples of one person count as one.",
    "no losses": "No test was possible, because only the totals of the whole test split were recorded.",
    "repeated rows": (
        "Test rows have copies in the training data, so both scores can be too good. Remove the repeated rows, and "
        "train again."
    ),
}


def baseline(comparison: Comparison) -> BestAlone | None:
    """The baseline that reports show. An earlier version fitted only the linear model."""
    linear = comparison["local_only"]
    if (best := comparison.get("best_alone")) is not None or linear is None:
        return best
    better, is_clear = comparison["better_alone"], comparison["is_significant"]
    return BestAlone(model="linear", score=linear, better_alone=better, is_significant=is_clear, note="")


def baseline_text(comparison: Comparison) -> str:
    """A sentence that names the baseline's model; empty if none was chosen."""
    if (best := comparison.get("best_alone")) is None:
        return ""
    return f"The local-only baseline is {'; '.join(filter(None, (BASELINES[best['model']], best['note'])))}."


def _baseline_score(comparison: Comparison) -> Score | None:
    return None if (best := baseline(comparison)) is None else best["score"]


def is_numeric(comparison: Comparison) -> bool:
    """Whether the task has a numeric target."""
    return comparison["global_model"]["rmse"] is not None


def main_metrics(comparison: Comparison) -> tuple[Metric, Metric]:
    """The metrics by which the models are judged."""
    return ("rmse", "r2") if is_numeric(comparison) else ("auc", "loss")


def named_scores(comparison: Comparison) -> dict[str, Score]:
    """The scores of the models that were evaluated."""
    scores = {
        "global model": comparison["global_model"],
        "personalised model": comparison["fine_tuned"],
        "local-only baseline": _baseline_score(comparison),
    }
    return {name: score for name, score in scores.items() if score is not None}


def metric_text(score: Score | None, name: Metric) -> str:
    """One metric's value; `-` if it is undefined."""
    value = None if score is None else score[name]
    return "-" if value is None else format_metric(name, value) if name == "rmse" else f"{value:.3f}"


def outcome_text(comparison: Comparison, value: float) -> str:
    """A probability, or a value of the numeric target."""
    return format_metric("", value) if is_numeric(comparison) else percent(value)


def score_headings(comparison: Comparison) -> list[str]:
    """The headings of `score_rows`, after the model's name."""
    metrics = [METRICS[name] for name in main_metrics(comparison)]
    return [*metrics, *([] if is_numeric(comparison) else ["accuracy"]), "mean predicted", "observed"]


def score_rows(comparison: Comparison) -> list[list[str]]:
    """A table row for each model."""
    rows = []
    for name, score in named_scores(comparison).items():
        bins = score["calibration"]
        sizes = [one["rows"] for one in bins]
        means = fmean([one["predicted"] for one in bins], sizes), fmean([one["observed"] for one in bins], sizes)
        metrics = [metric_text(score, metric) for metric in main_metrics(comparison)]
        accuracy = [] if is_numeric(comparison) else [percent(score["accuracy"])]
        rows.append([name, *metrics, *accuracy, *(outcome_text(comparison, mean) for mean in means)])
    return rows


def side_by_side(comparison: Comparison) -> dict[str, str]:
    """The main metrics of all three models as the cells of one row, by heading."""
    scores = {
        "global": comparison["global_model"],
        "personalised": comparison["fine_tuned"],
        "local-only": _baseline_score(comparison),
    }
    return {
        f"{name} {METRICS[metric]}": metric_text(score, metric)
        for metric in main_metrics(comparison)
        for name, score in scores.items()
    }


def is_withheld(found: Verdict | None) -> bool:
    """Whether repeated rows spoil a site's test scores, so that they support neither a verdict nor advice."""
    return found is not None and found["obstacle"] == "repeated rows"


def verdict_text(found: Verdict, site: str = "This site", *, has_headline: bool = True) -> str:
    """A verdict with its evidence, or only the evidence. One that is not final names its round."""
    federated, alone = _values(found)
    start = f"{verdict_headline(found, site)}: the" if has_headline else "The"
    text = f"{start} {found['model']} model has {federated}, the local-only model {alone}"
    if samples := found["samples"]:
        text += f", on {samples} {'rows with cross-validation' if found['is_cross_validated'] else 'test samples'}"
    if (margin := found["margin"]) is None or found["obstacle"]:
        return f"{text}. {_OBSTACLES[found['obstacle']]}"
    if found["outcome"] == "cannot tell":
        return f"{text}. These could only show a difference above {_amount(found, margin)}{_unit(found)}."
    text += f". The federated model's lead is {lead_text(found)} (95 % confidence interval)."
    return f"{text} {steps_text(found)}".rstrip()


def change_text(found: Verdict, task_number: int) -> str:
    """A model against its counterpart of an earlier task, which `found` has in the place of the local-only model."""
    new, old = _values(found)
    name = "model in service" if found["model"] == BEST_MODEL else f"{found['model']} model"
    samples = f"{found['samples']} test samples" if found["samples"] else "test data"
    text = f"The {name} has {new}, and that of task {task_number} has {old}, on the same {samples}"
    if found["margin"] is None or found["obstacle"]:
        return f"{text}. {_OBSTACLES[found['obstacle']]}"
    outcome = (
        "no clear difference" if found["outcome"] == "cannot tell" else f"the new model is clearly {found['outcome']}"
    )
    return f"{text}: {outcome} ({lead_text(found, as_change=True)})."


def is_too_short(found: Verdict) -> bool:
    """Whether the baseline took at least twice the task's optimiser steps. Its warm-up always gives it some more."""
    return 0 < 2 * found.get("task_steps", 0) <= found.get("baseline_steps", 0)


def steps_text(found: Verdict, baseline_name: str = "The baseline") -> str:
    """The caution for a verdict of `worse` against a baseline that has trained far longer; otherwise empty."""
    if found["outcome"] != "worse" or not is_too_short(found):
        return ""
    task, alone = found["task_steps"], found["baseline_steps"]
    return f"{baseline_name} took {alone:,} steps and the task {task:,}: the task may only be too short."


def brief_verdict(found: Verdict) -> str:
    """For a table's cell or a line of the log, such as `better, +13.8 ± 7.0 points`."""
    if is_withheld(found):
        return verdict_label(found)
    if found["obstacle"] == "rare class":
        return f"{verdict_label(found)}, rare class"
    return f"{verdict_label(found)}, {'no test' if found['margin'] is None or found['obstacle'] else lead_text(found)}"


def verdict_label(found: Verdict) -> str:
    """Such as `better`, or `cannot tell after round 3`."""
    return "no verdict (repeated rows)" if is_withheld(found) else f"{found['outcome']}{round_text(found)}"


def lead_text(found: Verdict, *, as_change: bool = False) -> str:
    """The federated model's lead with its interval, such as `+13.8 ± 7.0 points` or `-0.021 ± 0.013 in loss`.

    With `as_change`, the latter is `0.021 ± 0.013 higher loss`, which needs no explanation of the sign.
    """
    interval = "" if found["margin"] is None or found["obstacle"] else f" ± {_amount(found, found['margin'])}"
    if as_change and found["metric"] != "accuracy":
        direction = "higher" if found["difference"] < 0 else "lower"
        return f"{_amount(found, abs(found['difference']))}{interval} {direction} {found['metric']}"
    return (
        f"{'-' if found['difference'] < 0 else '+'}{_amount(found, abs(found['difference']))}{interval}{_unit(found)}"
    )


def _values(found: Verdict) -> tuple[str, str]:
    name = found["metric"]
    return f"{name} {format_metric(name, found['federated'])}", format_metric(name, found["alone"])


def _amount(found: Verdict, value: float) -> str:
    if found["metric"] == "accuracy":
        return f"{100 * value:.1f}"
    return f"{value:.0f}" if value >= 10 else f"{value:#.2g}"


def _unit(found: Verdict) -> str:
    return " points" if found["metric"] == "accuracy" else f" in {found['metric']}"


def verdict(comparison: Comparison, site: str = "This site") -> str:
    """`verdict_text` for one comparison, or its losses if an earlier release stored it. Empty without a baseline."""
    if found := comparison.get("verdict"):
        return verdict_text(found, site)
    losses = ", ".join(f"{name} {metric_text(score, 'loss')}" for name, score in named_scores(comparison).items())
    return f"Cannot tell which is better. Losses: {losses}. {_OBSTACLES['no losses']}" if baseline(comparison) else ""


def gain_text(journal: Sequence[JournalEntry], found: Verdict | None = None) -> str:
    """The gain over the local-only baseline as text: the verdict, else the last measured round's figures, or empty."""
    if found is not None:
        return verdict_text(found)
    if recipe_entries := [entry for entry in journal if has_custom_metrics(entry) and not entry.get("comparison")]:
        return _recipe_summary(recipe_entries)
    number, value, alone = _last_measured(journal)
    return f"After round {number}: {value}, local-only {alone}." if alone else ""


def _recipe_summary(journal: Sequence[JournalEntry]) -> str:
    """The course of the main metric, and its baseline. There is no verdict: a lower value may be the better one."""
    if not (names := metric_names(journal)):
        return ""
    first, last, name = journal[0], journal[-1], names[0]
    before, after = stage_values(first, name)[0], stage_values(last, name)[1]
    text = f"Test {name}: {after} after round {last['number']}, from {before} before round {first['number']}."
    alone = [metrics[name] for entry in journal if name in (metrics := stage_metrics(entry, "control"))]
    return f"{text} Local-only baseline: {format_metric(name, alone[-1])}." if alone else text


def score(journal: Sequence[JournalEntry], found: Verdict | None = None) -> str:
    """A task's main metric at this node, beside the local-only baseline; empty if nothing was measured."""
    value, alone = score_and_baseline(journal, found)
    return f"{value} (alone {alone})" if alone else value


def score_and_baseline(journal: Sequence[JournalEntry], found: Verdict | None = None) -> tuple[str, str]:
    """The named metric and the baseline's value, of the verdict or else of the journal; empty where not measured."""
    return _last_measured(journal)[1:] if found is None else _values(found)


def _last_measured(journal: Sequence[JournalEntry]) -> tuple[int, str, str]:
    for entry in reversed(journal):
        if comparison := entry.get("comparison"):
            metric, alone = main_metrics(comparison)[0], _baseline_score(comparison)
            text = f"{METRICS[metric]} {metric_text(comparison['fine_tuned'] or comparison['global_model'], metric)}"
            return entry["number"], text, "" if alone is None else metric_text(alone, metric)
    # The baseline of the last round may still be training.
    entries = [entry for entry in journal if stage_metrics(entry, "control")] or journal
    name = next(iter(metric_names(entries)), "")
    for entry in reversed(entries):
        if (value := stage_metrics(entry, "post").get(name)) is not None:
            text, baseline = f"{name} {format_metric(name, value)}", stage_metrics(entry, "control").get(name)
            return entry["number"], text, "" if baseline is None else format_metric(name, baseline)
    return 0, "", ""


def verdict_headline(found: Verdict, site: str = "This site") -> str:
    """A verdict's first words, which the dashboard shows apart from the evidence, such as `No clear difference`."""
    headline = {
        "better": "Federated learning is better",
        "worse": f"{site} does better alone",
        "cannot tell": "Cannot tell which is better" if found["obstacle"] else "No clear difference",
    }[found["outcome"]]
    return ("No verdict" if found["obstacle"] == "repeated rows" else headline) + round_text(found)


def round_text(found: Verdict) -> str:
    """Names the round of a verdict that is not final; otherwise empty."""
    return "" if found.get("is_final") or found["round"] is None else f" after round {found['round']}"
