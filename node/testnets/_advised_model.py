"""The model that a trial's report tells the user to export, and the sentences about its quality."""

from collections import Counter
from dataclasses import dataclass

from bflnode.node.api.comparison_text import METRICS
from bflnode.node.api.named_metrics import format_metric
from bflnode.node.api.site_model_text import is_result_suitable
from bflnode.node.api.site_model_types import GLOBAL, LOCAL_ONLY, PERSONALISED, ModelScore, Verdict
from bflnode.node.api.site_scores import mean_metric
from bflnode.node.formatting import percent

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
    if all(map(is_result_suitable, scored.values())):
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
    trailing = _trailing_text(report, advised.site, metric) if advised.is_common else ""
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


def _trailing_text(report: Json, exporter: str, metric: str) -> str:
    """Compares with the local-only model first. Empty if the global model's mean trails no kind of own model."""
    if metric not in _HIGHER_IS_BETTER or not advised_verdicts(report):  # no baseline, or untrustworthy test rows
        return ""
    models = scores_by_kind(report)
    sign, common = 1 if _HIGHER_IS_BETTER[metric] else -1, models.get(GLOBAL, {})
    for kind in (LOCAL_ONLY, PERSONALISED):
        own = {site: score for site, score in models.get(kind, {}).items() if metric in score["metrics"]}
        sites = [site for site in own if site in common and metric in common[site]["metrics"]]
        ours, theirs = (mean_metric((scores[site] for site in sites), metric) for scores in (common, own))
        if ours is None or theirs is None or sign * (theirs - ours) <= 0:
            continue
        if format_metric(metric, ours) == format_metric(metric, theirs):
            continue
        leads = {site: sign * (own[site]["metrics"][metric] - common[site]["metrics"][metric]) for site in sites}
        privacy = ", without differential privacy" * bool(report["chain"]["epsilon"])
        return (
            f"trails the {kind} model at {sum(lead > 0 for lead in leads.values())} of {len(sites)} sites (mean "
            f"{METRICS.get(metric, metric)} {format_metric(metric, ours)} against {format_metric(metric, theirs)}); "
            f"--which {kind} exports that of {exporter}{privacy}."
        )
    return ""


def baseline_size_text(report: Json) -> str:
    """The caution that a trial's baseline has less data than its user; empty without a baseline."""
    sizes = [train for train, _ in report["samples"]["sites"].values()]
    if len(sizes) < 2 or LOCAL_ONLY not in scores_by_kind(report):
        return ""
    return (
        f'Local-only, or "alone", means one part of your data (about {sum(sizes) // len(sizes):,} of {sum(sizes):,} '
        "training samples), so less than you have today."
    )
