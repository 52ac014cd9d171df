"""The one cause that a trial's report names, and the command of the trial to run next."""

import itertools
import os
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import fmean
from typing import Any

from bflnode.fl.models.forest import TREES
from bflnode.fl.models.gam import GAM
from bflnode.fl.scoring.mean_check import differs_notably
from bflnode.node.api.site_model_types import LOCAL_ONLY, NextStep
from bflnode.node.config.home import HomeError, expanded
from bflnode.node.membership.founding.sites import NETWORK_FILE, SiteNetworkOptions, stated_settings
from bflnode.node.models.next_step import MIN_TREE_SITES, has_levelled_off
from bflnode.node.reports.comparison_text import baseline, is_withheld
from bflnode.node.reports.site_model_text import CLIPPED_MEAN, means_text
from bflnode.node.reports.site_scores import common_next_step, commonest_step, scored_metrics
from bflnode.node.support.formatting import listed
from bflnode.node.tasks.task_file import AUTO, flatten, nest
from bflnode.node.testnets.advised_model import (
    advised_verdicts,
    advises_global_model,
    sites_ahead,
    sites_gap_text,
    trailed_kind,
)
from bflnode.node.testnets.demo_summary import Json
from bflnode.node.testnets.folder import TestnetOptions
from bflnode.node.testnets.likely_cause import is_mismatch_the_cause, label_mismatch, unscreened_fault
from bflnode.node.testnets.trial_summary import main_metric

from .choice import settings_conflict
from .command import trial_command
from .resolution import TABLE_KEYS, TREES_PRICE, download_text

_ANY_SCHEMA = {"target": "y", "classes": {"no": [0], "yes": [1]}, "columns": {"x": {"centre": 0, "scale": 1}}}
"""Stands for the table in checks of settings: a temporary trial's folder is gone when its report is printed."""

_MODEL_SPECIFIC = ("architecture", "rounds", "training.learning_rate", "initial")
"""Settings whose values do not carry over to another kind of model."""

_OWN_SPLIT = "Trials with guests differ in their test split, so compare each with its own local-only scores."


@dataclass(frozen=True, slots=True)
class Advice:
    """A cause with the price of its remedy, and the command that applies the remedy. Either may be empty."""

    text: str = ""
    command: str = ""


def trial_advice(report: Json) -> Advice:
    """The advice for a report of `--data` or `--sites`.

    The order of causes: mismatched labels, a planted fault, labels, a missed mean, model, noise.
    With `--sites`, it begins by saying if the global model trails training alone. A `--data` report has said so.
    """
    advice = Advice(unscreened_fault(report)) if is_mismatch_the_cause(report) else _first_cause(report)
    if mismatch := label_mismatch(report):  # the sites may really have different classes, so other advice follows
        advice = replace(advice, text=f"{mismatch} {advice.text}".rstrip())
    if report["options"]["sites"] and _sites_ahead_alone(report):
        return replace(advice, text=f"{sites_gap_text(report, main_metric(report))} {advice.text}".rstrip())
    return advice


def _first_cause(report: Json) -> Advice:
    sites, options = report["models"], TestnetOptions(**report["options"])
    if fault := unscreened_fault(report):
        return Advice(fault)
    if doubted := {name: site for name, site in sites.items() if "label_warning" in site}:
        return Advice(common_next_step(doubted))
    if broken := _sites_to_repair(report):
        return Advice(f"No advice on the model: many rounds lacked the data of {listed(broken)}. Correct that first.")
    if copied := [name for name, site in sites.items() if is_withheld(site.get("verdict"))]:
        return Advice(
            f"No advice: test rows of {listed(copied)} have copies in the training data, which flatters a model that "
            "memorises them. Remove the copies, or name the person's column with --unit."
        )
    if missed := _missed_mean(report):
        return _without_clipping(report, missed)
    if not any(site.get("verdict") for site in sites.values()):
        return Advice()
    if not _supports_more_rounds(report):
        sites = {name: _without_more_rounds(site) for name, site in sites.items()}
    names, step = commonest_step(sites)
    untried = {} if options.is_auto else options.auto_settings
    if encoder := untried.get("encoder"):
        cause = "The network learnt from scratch, and a pretrained encoder usually does better on photographs."
        return _advice(report, f"{cause} {download_text(encoder)}", untried, as_auto=True)
    if step is None or step["kind"] == "none":
        names = _sites_beating_global_model(report) or names
    if _is_noise_the_limit(report, names):
        return _after_gam(report, names) if report["chain"].get("method") == GAM else _without_noise(report, names)
    if _should_try_gam(report, names, step):
        return _with_gam(report, names)
    if step is not None and step["kind"] == "trees":
        untried = untried if untried.get("architecture") == TREES else {}
        depth = {key: value for key, value in step["settings"].items() if key == "depth"}
        cause = f"{_boosting_cause(names)} {TREES_PRICE}"
        return _advice(report, cause, untried or {"architecture": TREES, **depth}, as_auto=bool(untried))
    if step is not None and step["kind"] != "none":
        return _advice(report, _cause(names, step), step["settings"])
    if report["chain"].get("method") == GAM:
        return _after_gam(report, names)
    losers = [name for name in names if not _has_boosted_baseline(report, name)]
    return _without_noise(report, losers) if losers and report["chain"]["epsilon"] else Advice(common_next_step(sites))


def _missed_mean(report: Json) -> str:
    """The `means_text` of all test rows, if a site's miss is not offset by the others, as when sites only differ."""
    means = [site["means"] for site in report["models"].values() if "means" in site]
    if not (report["chain"]["epsilon"] and any(one["is_missed"] for one in means)):
        return ""
    samples = [one["samples"] for one in means]
    predicted, observed = (fmean([one[key] for one in means], samples) for key in ("predicted", "observed"))
    return means_text(predicted, observed) if differs_notably(predicted, observed) else ""


def _without_clipping(report: Json, missed: str) -> Advice:
    """Only exact sums are not clipped. `gam` has no such form, so trees take its place."""
    cause = f"Over all sites, the global model's predictions are {missed}. {CLIPPED_MEAN}"
    if report["chain"].get("method") == GAM and report["chain"]["nodes"] >= MIN_TREE_SITES:
        return _advice(report, f"{cause} Boosted trees clip nothing. {TREES_PRICE}", {"architecture": TREES})
    price = "An exact linear fit clips nothing, but has no differential privacy, and its sums can show single rows."
    model = {"architecture": "linear"} if report["chain"].get("method") == GAM else {}
    return _advice(report, f"{cause} {price}", {**model, "epsilon": 0, "solver": "newton"})


def _is_noise_the_limit(report: Json, names: list[str]) -> bool:
    """Whether these sites' own linear models already close most of the gap from the global model to their baselines."""
    found = [report.get("sites", {}).get(name) for name in names]
    if not (report["chain"]["epsilon"] and found and all(one and one["local_only"] for one in found)):
        return False
    common, linear = (fmean(one[kind]["loss"] for one in found) for kind in ("global_model", "local_only"))
    boosted = [best["score"]["loss"] for one in found if (best := baseline(one)) and best["model"] == "boosting"]
    return len(boosted) == len(found) and common - linear > max(linear - fmean(boosted), 0.0)


def _sites_to_repair(report: Json) -> list[str]:
    """The sites that were expelled, or left out of most of their rounds, although `--faulty` did not choose them."""
    lines = (line for line in report.get("screening", ()) if not line["is_faulty"])
    return [line["node"] for line in lines if line["is_barred"] or 2 * line["left_out"] > line["screened"]]


def _sites_beating_global_model(report: Json) -> list[str]:
    """The global model can lose significantly where the personalised ones do not.

    With `--data` the user exports it, so one such site counts. Real sites differ, so there it must trail on average.
    """
    if not (report["options"]["data"] or _sites_ahead_alone(report)):
        return []
    return [name for name, found in advised_verdicts(report).items() if found["outcome"] == "worse"]


def _sites_ahead_alone(report: Json) -> list[str]:
    """The sites whose local-only model scores higher than the global model, if the mean over all sites does too."""
    if not (advises_global_model(report) and scored_metrics(report["models"])):
        return []
    metric = main_metric(report)
    return sites_ahead(report, LOCAL_ONLY, metric) if trailed_kind(report, metric) == LOCAL_ONLY else []


def _should_try_gam(report: Json, names: list[str], step: NextStep | None) -> bool:
    """Sites name a step only if their best federated model loses. Without one, the global model's rivals decide."""
    if step is not None:
        return step["settings"].get("architecture") == GAM
    is_untried = _is_table(report) and report["chain"].get("method") not in (GAM, TREES)
    return is_untried and bool(names) and all(_has_boosted_baseline(report, name) for name in names)


def _has_boosted_baseline(report: Json, name: str) -> bool:
    """`prefers_boosting` alone misses a baseline that beats the global model, but not the personalised one."""
    comparison = report.get("sites", {}).get(name)
    best = baseline(comparison) if comparison else None
    return bool(report["models"][name].get("prefers_boosting")) or (best is not None and best["model"] == "boosting")


def _after_gam(report: Json, names: list[str]) -> Advice:
    """`gam` has no form without noise. So one trial cannot tell whether noise or the kind of model is the limit.

    The remedies that keep differential privacy come first. With a rare outcome, a large gap in the AUC is often not
    significant at any site, so the mean counts too.
    """
    doubt = ""
    if not names and all(found["outcome"] != "better" for found in advised_verdicts(report).values()):
        names, doubt = _sites_ahead_alone(report), "No site's test confirms the gap, so it may be chance. "
    if not names:
        return Advice()
    cause = f"{doubt}Privacy noise may limit this result: {_do_better(names)}, without noise."
    if report["chain"]["nodes"] >= MIN_TREE_SITES and not _shares_noise(report):
        price = "Shared noise is weaker, but its guarantee needs the other sites to add their share."
        return _advice(report, f"{cause} {price}", {"shared_noise": True})
    cause += (
        " A larger --epsilon lowers the noise, but weakens the guarantee. At this epsilon, --architecture linear "
        "sometimes does better."
    )
    if not any(_has_boosted_baseline(report, name) for name in names):
        return Advice(cause)
    trees = f"Boosted trees avoid the noise, and learn more complex patterns. {TREES_PRICE}"
    return _advice(report, f"{cause} {trees}", {"architecture": TREES})


def _shares_noise(report: Json) -> bool:
    options = TestnetOptions(**report["options"])
    filed: dict[str, Any] = {}
    with suppress(HomeError):  # `_advice` reports it
        filed = _filed_settings(options)
    return bool({**filed, **options.agreed}.get("shared_noise"))


def _filed_settings(options: TestnetOptions) -> dict[str, Any]:
    return flatten(stated_settings(expanded(options.sites), SiteNetworkOptions())) if options.sites else {}


def _boosting_cause(names: list[str]) -> str:
    return f"The kind of model limits this result: {_do_better(names)} with gradient boosting."


def _supports_more_rounds(report: Json) -> bool:
    """One site's curve is noisy, so the sites' mean test loss decides. Without that curve, the majority does."""
    means = (line["metrics"].get("post", {}) for line in report.get("rounds", ()) if line["task"] == 0)
    losses = [mean["loss"] for mean in means if "loss" in mean]
    if losses[1:]:
        return not has_levelled_off(losses)
    return 2 * sum(map(_names_more_rounds, report["models"].values())) > len(report["models"])


def _names_more_rounds(site: Json) -> bool:
    return bool(site.get("next_step") and site["next_step"]["kind"] == "rounds")


def _without_more_rounds(site: Json) -> Json:
    reason = "The sites' learning curves together do not show that more rounds would help."
    step = NextStep(kind="none", settings={}, reason=reason, caution="")
    return {**site, "next_step": step} if _names_more_rounds(site) else site


def _do_better(names: list[str]) -> str:
    return f"{listed(names)} {'do' if names[1:] else 'does'} better alone"


def _cause(names: list[str], step: NextStep) -> str:
    if step["kind"] == "rounds":
        return f"Too few rounds limit the result at {listed(names)}. {step['reason']}"
    return f"The network limits this result: {_do_better(names)}. Try convnet. {step['reason']}"


def _with_gam(report: Json, names: list[str]) -> Advice:
    privacy = "the same privacy guarantee" if report["chain"]["epsilon"] else "differential privacy"
    cause = (
        f"{_boosting_cause(names)} gam learns curves and interactions with {privacy}; if it is not enough, try trees, "
        "which have none."
    )
    return _advice(report, cause, {"architecture": GAM})


def _is_table(report: Json) -> bool:
    return bool(report["comparison"]) and not report["options"]["agreed"].get("encoder")


def _without_noise(report: Json, losers: list[str]) -> Advice:
    """`epsilon = 0` alone would replace Newton's method by gradient steps, which fit another model."""
    cause = f"Privacy noise may limit this result: {_do_better(losers)}, without noise."
    if _is_table(report) and not report["chain"]["trains_locally"]:
        price = "The same fit without noise has no differential privacy, and its sums can show single rows."
        return _advice(report, f"{cause} {price}", {"epsilon": 0, "solver": "newton"})
    price = "--epsilon 0 gives up differential privacy, and also changes the training method."
    return _advice(report, f"{cause} {price}", {"epsilon": 0})


def _advice(report: Json, cause: str, changes: Mapping[str, Any], *, as_auto: bool = False) -> Advice:
    """Repeat the trial with these settings, and without those of the user's that conflict with them."""
    if obstacle := report["chain"].get("model_obstacles", {}).get(changes.get("architecture")):
        return Advice(f"{cause} But {obstacle}.")
    options = TestnetOptions(**report["options"])
    try:
        filed = _filed_settings(options)
    except HomeError as error:
        return Advice(f"{cause} Before another trial, correct {error}")
    own, added = flatten(options.agreed), {"architecture": AUTO} if as_auto else dict(changes)
    if changes.keys() != {"rounds"}:
        if changes.keys() & {"architecture", "encoder"}:
            own = {key: value for key, value in own.items() if key not in _MODEL_SPECIFIC}
        if changes.get("architecture") == TREES and filed.get("epsilon"):
            changes, added = {**changes, "epsilon": 0}, {**added, "epsilon": 0}
        own = _compatible(report, filed, own, changes)
        if conflict := _conflict(report, {**filed, **own, **changes}):
            return Advice(f"{cause} Before another trial, change the sites' {NETWORK_FILE}: {conflict}.")
        if options.agreed.get("pay") == "shapley" and "pay" not in own:
            cause += " Shapley pay cannot value that model."
        if options.faulty and _conflict(report, {**filed, **own, **changes}, options.faulty):
            cause += " That trial has no updates for --faulty to change."
            options = replace(options, faulty=0)
    if "schema" in own and (file := Path(report["directory"], NETWORK_FILE)).is_file():
        own["schema"] = str(file)
    clients = 0 if {**filed, **own}.get("validators") else options.clients
    options = replace(options, clients=clients, agreed=nest(own | added))
    if options.address and (_is_table(report) or report["chain"]["epsilon"] or {**filed, **own}.get("text")):
        cause += f" {_OWN_SPLIT}"
    return Advice(f"{cause} Next step:", trial_command(options, keep=_next_folder(report)))


def _next_folder(report: Json) -> str:
    """An unused folder beside a kept trial's. Empty if the trial was temporary, or `--data` numbers the next itself."""
    folder = Path(os.path.normpath(Path(report["directory"]).absolute()))
    stem = re.sub(r"-\d{1,2}$", "", folder.name)
    is_default = report["options"]["data"] and folder.parent == Path.cwd() and stem.endswith("-trial")
    if is_default or not folder.is_dir():
        return ""
    candidates = (folder.parent / f"{stem}-{number}" for number in itertools.count(2))
    return str(next(one for one in candidates if not os.path.lexists(one)))


def _compatible(
    report: Json, filed: Mapping[str, Any], own: Mapping[str, Any], changes: Mapping[str, Any]
) -> dict[str, Any]:
    """The second pass keeps the settings that need another one, as `patience` needs `select`."""
    kept: dict[str, Any] = {}
    for key in [*own, *own]:
        if key not in kept and not _conflict(report, {**filed, **kept, key: own[key], **changes}):
            kept[key] = own[key]
    return kept


def _conflict(report: Json, settings: Mapping[str, Any], faulty: int = 0) -> str:
    if _is_table(report) and not settings.get("encoder"):
        settings = {key: value for key, value in settings.items() if key not in TABLE_KEYS} | {"schema": _ANY_SCHEMA}
    return settings_conflict(settings, report["chain"]["nodes"], faulty)
