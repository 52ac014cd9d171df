"""Arranges the final scores of several sites' models side by side, for a testnet's report and for notebooks."""

from collections.abc import Iterable, Mapping
from statistics import fmean

from bflnode.fl.data.class_rates import EQUAL
from bflnode.node.api.site_model_types import GLOBAL, PERSONALISED, ModelScore, NextStep, SiteModels

from .comparison_text import steps_text
from .site_model_text import POSTPONED_PERSONALISATION, next_step_text, shown_step


def is_scoring(site: SiteModels | None) -> bool:
    """Whether a node has yet to store its final scores. None, which callers without the RPC token get, has none."""
    return site is not None and site["status"] in ("training", "pending")


def awaits_baseline(site: SiteModels | None) -> bool:
    """Whether a site has scored its federated models, and only its local-only baseline is missing."""
    return site is not None and bool(site["scores"] and site.get("baseline_rounds_left"))


def model_label(score: ModelScore) -> str:
    """Tells a site's scores apart: such as `personalised`, or `global (equal rates)`."""
    names_rates = score["class_rates"] == EQUAL or (score["kind"] == GLOBAL and score["class_rates"])
    return f"{score['kind']} ({score['class_rates']} rates)" if names_rates else score["kind"]


def scores_by_model(sites: Mapping[str, SiteModels]) -> dict[str, dict[str, ModelScore]]:
    """For each `model_label`, the scores by site."""
    models: dict[str, dict[str, ModelScore]] = {}
    for name, site in sites.items():
        for score in site["scores"]:
            models.setdefault(model_label(score), {})[name] = score
    return models


def scored_metrics(sites: Mapping[str, SiteModels]) -> list[str]:
    """All metric names, with the accuracy first and the loss last."""
    names = dict.fromkeys(name for site in sites.values() for score in site["scores"] for name in score["metrics"])
    return sorted(names, key=lambda name: (name != "accuracy", name == "loss"))


def mean_metric(scores: Iterable[ModelScore], name: str) -> float | None:
    """The unweighted mean over the scores that have this metric."""
    values = [score["metrics"][name] for score in scores if name in score["metrics"]]
    return fmean(values) if values else None


def site_warnings(sites: Mapping[str, SiteModels]) -> list[str]:
    """Each distinct warning once, with the sites that give it."""
    named: dict[str, list[str]] = {}
    for name, site in sites.items():
        postponed = [POSTPONED_PERSONALISATION] if PERSONALISED in site.get("postponed", ()) else []
        for warning in (*postponed, *site["warnings"]):
            named.setdefault(warning, []).append(name)
    return [f"Warning from {', '.join(names)}: {warning}" for warning, names in named.items()]


def steps_cautions(sites: Mapping[str, SiteModels]) -> list[str]:
    """Each site's `steps_text` with its outcome, where the whole verdict is not shown."""
    return [
        f"{name} does better alone{'' if found.get('is_final') else ' so far'}, {text}"
        for name, site in sites.items()
        if (found := site.get("verdict")) and (text := steps_text(found, "but its baseline"))
    ]


def common_next_step(sites: Mapping[str, SiteModels], *, in_python: bool = False) -> str:
    """One step for a task that all sites share: the one that most sites name. Empty if no site has a finding."""
    names, step = commonest_step(sites)
    return "" if step is None else next_step_text(step, in_python=in_python, sites=", ".join(names))


def commonest_step(sites: Mapping[str, SiteModels]) -> tuple[list[str], NextStep | None]:
    """The sites that name the commonest step, and that step. Any change comes before `none`."""
    steps = {name: step for name, site in sites.items() if (step := shown_step(site))}
    named: dict[str, list[str]] = {}
    for name, step in steps.items():
        named.setdefault(repr((step["kind"], sorted(step["settings"].items()))), []).append(name)
    if not named:
        return [], None
    names = max(named.values(), key=lambda group: (steps[group[0]]["kind"] != "none", len(group)))
    step = steps[names[0]].copy()
    if any(steps[name]["reason"] != step["reason"] for name in names):  # a reason has one site's figures
        step["reason"] = f"The reason at {names[0]}: {step['reason']}"
    return names, step
