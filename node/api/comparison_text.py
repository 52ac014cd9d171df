"""The wording and the table cells of a `Comparison`, shared by the terminal and the dashboard."""

from statistics import fmean
from typing import Literal

from bflnode.node.formatting import percent

from .learning_types import BestAlone, Comparison, Score
from .named_metrics import format_metric

Metric = Literal["auc", "loss", "rmse", "r2"]

METRICS = {"auc": "AUC", "loss": "log loss", "rmse": "RMSE", "r2": "R²"}

BASELINES = {
    "linear": "a linear model",
    "boosting": "gradient boosting",
    "mixed": "a linear model at some sites and gradient boosting at others",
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
        "fine-tuned model": comparison["fine_tuned"],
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
        "fine-tuned": comparison["fine_tuned"],
        "local-only": _baseline_score(comparison),
    }
    return {
        f"{name} {METRICS[metric]}": metric_text(score, metric)
        for metric in main_metrics(comparison)
        for name, score in scores.items()
    }


def verdict(comparison: Comparison, site: str = "This site") -> str:
    """Whether a site gains from the task, and the evidence; empty without a local-only baseline."""
    scores = named_scores(comparison)
    alone, chosen = scores.pop("local-only baseline", None), baseline(comparison)
    if alone is None or chosen is None:
        return ""
    name, best = min(scores.items(), key=lambda item: item[1]["loss"])
    shown = [metric for metric in main_metrics(comparison) if alone[metric] is not None]
    own, shared = (", ".join(f"{METRICS[one]} {metric_text(score, one)}" for one in shown) for score in (alone, best))
    figures = f"the {name} has {shared}; the local-only baseline has {own}"
    is_clear, is_behind = chosen["is_significant"], alone["loss"] < best["loss"]
    test = f"paired test of each row's {'squared error' if is_numeric(comparison) else 'log loss'}"
    evidence = f"The difference is significant on {comparison['rows']} test rows ({test}, p < 0.05)."
    if chosen["better_alone"]:
        metrics = " and ".join(METRICS[metric] for metric in chosen["better_alone"])
        if not (is_clear and is_behind):
            outcome = "favours federated learning" if is_clear else "does not confirm it"
            evidence = f"With {comparison['rows']} test rows this may be chance: a {test} {outcome}."
        return f"{site} does better alone by {metrics}: {figures}. {evidence}"
    if is_clear and not is_behind:
        return f"Federated learning is better: {figures}. {evidence}"
    return f"No clear difference: {figures}."
