"""The model that a trial's report tells the user to export, and the sentences about its quality."""

from collections import Counter
from dataclasses import dataclass

from bflnode.node.api.named_metrics import format_metric
from bflnode.node.api.site_model_types import GLOBAL, LOCAL_ONLY, PERSONALISED, ModelScore, Verdict
from bflnode.node.reports.comparison_text import METRICS
from bflnode.node.reports.site_model_text import is_result_suitable
from bflnode.node.reports.site_scores import mean_metric
from bflnode.node.support.formatting import listed, percent

from .demo_summary import Json

_HIGHER_IS_BETTER = {"accuracy": True, "auc": True, "rmse": False, "loss": False}
"""The direction of any other metric is a recipe's own, and unknown."""


@dataclass(frozen=True, slots=True)
class AdvisedModel:
    """The site to export from, and the kind of model.

    Attributes:
        is_common: it is the global model, which all sites have tested. Otherwise it is one site's model in service.
    """

    site: str
    kind: str
    is_common: bool


def advised_model(report: Json) -> AdvisedModel | None:
    """The global model, or a site's model in service where the sites form groups; None if no site has a model."""
    scored = {name: site for name, site in report["models"].items() if site.get("scores")}
    if not scored:
        return None
    if all(is_result_suitable(site) and "cluster" not in site for site in scored.values()):
        return AdvisedModel(next(iter(scored)), GLOBAL, is_common=True)
    name = min(scored, key=lambda name: scored[name]["served"] == LOCAL_ONLY)
    return AdvisedModel(name, scored[name]["served"], is_common=False)


def advises_global_model(report: Json) -> bool:
    """Whether the report's verdicts and its export concern the global model."""
    return (advised := advised_model(report)) is not None and advised.is_common


def advised_verdicts(report: Json) -> dict[str, Verdict]:
    """Each site's verdict on the advised model. Where the sites form groups, that is its own federated model."""
    key = "global_verdict" if advises_global_model(report) else "verdict"
    return {name: found for name, site in report["models"].items() if (found := site.get(key))}


def scores_by_kind(report: Json) -> dict[str, dict[str, ModelScore]]:
    """For each kind of model, the scores by site. Of a global model's two scores, that with the site's class rates."""
    models: dict[str, dict[str, ModelScore]] = {}
    for name, site in report["models"].items():
        for score in site["scores"]:
            models.setdefault(score["kind"], {}).setdefault(name, score)
    return models


def quality_text(report: Json, metric: str) -> str:
    """The advised model's accuracy and worst recall, and whether it trails the sites' own models in `metric`."""
    if (advised := advised_model(report)) is None:
        return ""
    scores, name = scores_by_kind(report).get(advised.kind, {}), f"The {advised.kind} model"
    if not advised.is_common:
        scores = {site: score for site, score in scores.items() if site == advised.site}
        name += f" of {advised.site}"
    trailing = _trailing_text(report, advised.site, metric)
    if not (classes := _classes_text(list(scores.values()))):
        return f"{name} {trailing}" if trailing else ""
    return f"{name} {classes}" + f" It {trailing}" * bool(trailing)


def _classes_text(scores: list[ModelScore]) -> str:
    """Empty for a numeric target, a recipe's own metrics, and the scores of releases before 0.10."""
    samples, correct = Counter[str](), Counter[str]()
    for score in scores:
        samples.update(score.get("class_samples", {}))
        correct.update(score.get("class_correct", {}))
    if not (total := samples.total()):
        return ""
    largest, count = samples.most_common(1)[0]
    worst = min(samples, key=lambda name: (correct[name] / samples[name], -samples[name]))
    text = (
        f"has accuracy {percent(correct.total() / total)}; the majority class, {largest}, is {percent(count / total)} "
        "of the test samples."
    )
    if correct[worst] == samples[worst]:
        return text
    recall = percent(correct[worst] / samples[worst])
    return f"{text} Its worst recall is {recall}: it finds {correct[worst]} of {samples[worst]} in class {worst}."


def trailed_kind(report: Json, metric: str) -> str:
    """The kind of own model whose mean beats the advised global model's, local-only first; empty if there is none."""
    if metric not in _HIGHER_IS_BETTER or not advises_global_model(report):
        return ""
    if not advised_verdicts(report):  # no baseline, or untrustworthy test rows
        return ""
    for kind in (LOCAL_ONLY, PERSONALISED):
        ours, theirs = _paired_means(report, kind, metric)
        if ours is None or theirs is None or format_metric(metric, ours) == format_metric(metric, theirs):
            continue
        if _is_better(metric, theirs, ours):
            return kind
    return ""


def sites_ahead(report: Json, kind: str, metric: str) -> list[str]:
    """The sites whose own model of this kind scores higher than the global model."""
    pairs = _paired_scores(report, kind, metric).items()
    return [
        site for site, (common, own) in pairs if _is_better(metric, own["metrics"][metric], common["metrics"][metric])
    ]


def _paired_means(report: Json, kind: str, metric: str) -> list[float | None]:
    pairs = _paired_scores(report, kind, metric).values()
    return [mean_metric((pair[side] for pair in pairs), metric) for side in (0, 1)]


def _paired_scores(report: Json, kind: str, metric: str) -> dict[str, tuple[ModelScore, ModelScore]]:
    """The scores of the global model and of another kind, at each site that has the metric for both."""
    models = scores_by_kind(report)
    common = models.get(GLOBAL, {})
    pairs = {site: (common[site], own) for site, own in models.get(kind, {}).items() if site in common}
    return {site: pair for site, pair in pairs.items() if all(metric in score["metrics"] for score in pair)}


def _is_better(metric: str, value: float, other: float) -> bool:
    return value > other if _HIGHER_IS_BETTER[metric] else value < other


def _trailing_text(report: Json, exporter: str, metric: str) -> str:
    """The report's table has the means."""
    if not (kind := trailed_kind(report, metric)):
        return ""
    privacy = ", without differential privacy" * bool(report["chain"]["epsilon"])
    return f"{_trails(report, kind, metric)}; --which {kind} exports that of {exporter}{privacy}."


def _trails(report: Json, kind: str, metric: str) -> str:
    behind, compared = len(sites_ahead(report, kind, metric)), len(_paired_scores(report, kind, metric))
    return f"trails the {kind} model in {METRICS.get(metric, metric)} at {behind} of {compared} sites"


def sites_gap_text(report: Json, metric: str) -> str:
    """For a global model that trails training alone on average: the gap, and the sites that do not use it."""
    ours, theirs = (format_metric(metric, mean) for mean in _paired_means(report, LOCAL_ONLY, metric))
    text = f"The global model {_trails(report, LOCAL_ONLY, metric)}, with a mean of {ours} against {theirs}."
    if alone := [name for name, site in report["models"].items() if site["scores"] and site["served"] == LOCAL_ONLY]:
        privacy = ", which has no differential privacy" * bool(report["chain"]["epsilon"])
        text += f" At {listed(alone)}, `model predict` already uses the local-only model{privacy}."
    return text


def baseline_size_text(report: Json) -> str:
    """The caution that a trial's baseline has less data than its user; empty without a baseline."""
    if len(report["samples"]["sites"]) < 2 or LOCAL_ONLY not in scores_by_kind(report):
        return ""
    return 'Local-only, or "alone", uses one part of your data: less than you have today.'
