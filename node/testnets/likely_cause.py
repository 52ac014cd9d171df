"""The likely cause of a testnet's poor result, where its options explain it, and the option to change.

A site sees only its own scores, so it suspects its labels or another site's data. The testnet's owner knows more: the
faults that were planted, the noise, and how the data was partitioned.
"""

from statistics import fmean
from typing import Any

from bflnode.consensus.chain.specification import PERMILLE
from bflnode.fl.data.planted_groups import GROUPS
from bflnode.node.reports.comparison_text import is_too_short
from bflnode.node.reports.site_scores import commonest_step
from bflnode.node.support.formatting import listed
from bflnode.node.tasks.min_steps import MIN_STEPS, PLAIN_MIN_STEPS
from bflnode.node.tasks.task_file import MICRO, flatten

from .demo_summary import Json
from .folder import TestnetOptions

POOR_GAP = 0.05
"""A mean accuracy this far below training alone needs an explanation. Seeds alone move it by about three points."""

POOR_ACCURACY = 0.5
"""Below this, with a global model that is no better than a constant, a site has learnt next to nothing."""

RATE_FACTOR = 10
"""A learning rate within this factor of the default is not blamed."""

LEVELLED_ROUNDS = 15
"""Under label skew, one model for all sites gains little after so many rounds."""

_DATA_OPTIONS = ("has_planted_groups", "validators", "clients", "dataset", "alpha", "samples")


def unscreened_fault(report: Json) -> str:
    """Why a planted fault reached the models, and the remedy; empty if there is none, or if it was screened."""
    lines = [line for line in report.get("screening", ()) if line["is_faulty"] and not line["screened"]]
    options = report["options"]
    if not lines or not report["rounds"]:
        return ""
    stated, names = flatten(options["agreed"]), listed([line["node"] for line in lines])
    if options["probe_mode"] != "public":
        why, step = "--probe-mode aggregator turns screening off", "leave out --probe-mode"
    elif report["chain"].get("needs_all_updates"):
        why, step = "secure aggregation hides each site's update", "leave out --secure-aggregation, or --faulty"
    elif stated.get("screen") == "off":
        why, step = "the setting screen is off", "leave out that setting"
    elif options["combination"] != "mean" and not stated.get("screen"):
        why = f"--combination {options['combination']} replaces screening, and only limits their influence"
        step = "leave out --combination, or add --set screen=on to have both"
    else:
        return ""
    return f"The faulty updates of {names} were not left out, because {why}. Next step: {step}."


def label_mismatch(report: Json) -> str:
    """The sites whose classes have other names than the rest, and the remedy for the first; or empty."""
    if not (notes := report.get("label_mismatches")):
        return ""
    first, note = next(iter(notes.items()))
    return f"The labels of {listed(list(notes))} do not match the other sites'. At {first}, {note}"


def is_mismatch_the_cause(report: Json) -> bool:
    """Whether the global model is no better than a constant at a site with other labels."""
    return any(
        report.get("models", {}).get(name, {}).get("is_uninformative") for name in report.get("label_mismatches", ())
    )


def unsuitable_rate(report: Json) -> str:
    """The cause and the remedy if an unusual learning rate kept every site from learning, even alone; or empty."""
    options, chain, sites = report["options"], report["chain"], report.get("models", {}).values()
    stated = flatten(options.get("agreed", {}))
    has_other_default = chain.get("epsilon") or any(
        options.get(key) or stated.get(key) for key in ("encoder", "recipe")
    )
    if has_other_default or not chain.get("trains_locally", True) or not sites or not all(map(_learnt_nothing, sites)):
        return ""
    rate, default = options["learning_rate_micro"], TestnetOptions().learning_rate_micro
    if default / RATE_FACTOR <= rate <= default * RATE_FACTOR:
        return ""
    return (
        f"No site has a useful model. Likely cause: the learning rate {rate / MICRO:g} is too "
        f"{'high' if rate > default else 'low'}. Next step: leave out --learning-rate."
    )


def _learnt_nothing(site: Json) -> bool:
    return bool(site.get("is_uninformative")) and all(
        score["metrics"].get("accuracy", 1) < POOR_ACCURACY for score in site["scores"]
    )


def likely_cause(report: Json) -> str:
    """For a partitioned dataset: the cause of a poor result with the next step, or empty."""
    cause, options, default = _cause(report), report["options"], TestnetOptions()
    # With an option less, the command can be one that `with_demo_defaults` gives the demo's data.
    if cause and all(options[key] == getattr(default, key) for key in _DATA_OPTIONS):
        return f"{cause} With -v {default.validators}, the data stays the same."
    return cause


def _cause(report: Json) -> str:
    if cause := unscreened_fault(report) or unsuitable_rate(report):
        return cause
    if not (sites := report.get("accuracies")):
        return ""
    gap = fmean(site["alone"] - site["together"] for site in sites.values())
    if gap >= POOR_GAP:
        subject, found = f"the loss of {100 * gap:.1f} points", _cause_and_step(report)
    else:  # the mean can hide that one group suffers
        poor = [name for name, site in report["models"].items() if _is_poor(site)]
        subject, found = f"the aggregated model's poor fit at {', '.join(poor)}", None
        if poor:
            found = _cause_and_step(report) if report["chain"].get("epsilon") else _unsuitable_options(report)
    return f"Likely cause of {subject}: {found[0]}. Next step: {found[1]}." if found else ""


def _is_poor(site: Json) -> bool:
    is_worse = (found := site.get("verdict")) is not None and found["outcome"] == "worse"
    return is_worse or "label_warning" in site or bool(site.get("is_uninformative"))


def _unsuitable_options(report: Json) -> tuple[str, str] | None:
    """The stated options that keep planted groups from having their own models, or that cut local training short."""
    has_groups, rounds, epochs = (report["options"][key] for key in ("has_planted_groups", "rounds", "epochs"))
    flags = _one_model_options(report) if has_groups else []
    causes = []
    if flags:
        causes.append(f"with {listed(flags)}, one global model must fit both the upright and the rotated group")
    elif has_groups and report["chain"].get("adapts_clusters") and rounds < TestnetOptions().rounds:
        flags.append(f"--rounds {rounds}")
        causes.append(f"--rounds {rounds} leaves the groups too few rounds after the clusters have been found")
    verdicts = [site["verdict"] for site in report["models"].values() if site.get("verdict")]
    if any(map(is_too_short, verdicts)) and _has_few_steps(report):
        flags.append(f"--epochs {epochs}")
        causes.append(f"too little training, because --epochs {epochs} turns the minimum of steps off")
    names = [flag if flag.startswith("--set ") else flag.split()[0] for flag in flags]
    return ("; also ".join(causes), f"leave out {listed(names)}") if flags else None


def _one_model_options(report: Json) -> list[str]:
    options, chain = report["options"], report["chain"]
    if chain.get("needs_all_updates"):
        return ["--secure-aggregation"]
    if optimiser := options["agreed"].get("server_optimiser"):
        return [f"--set server_optimiser={optimiser}"]
    shared = options["shared_permille"]
    flags = {
        "--clusters 1": not chain.get("adapts_clusters") and options["clusters"] < len(GROUPS),
        f"--combination {options['combination']}": options["combination"] != "mean" and shared is None,
        "--shared 1": shared == PERMILLE,
    }
    return [flag for flag, applies in flags.items() if applies]


def _has_few_steps(report: Json) -> bool:
    """Whether --epochs has at least halved the training. At the demo's sites, an epoch is one step."""
    options, default = report["options"], TestnetOptions()
    minimum = MIN_STEPS if options["rule"] == default.rule else PLAIN_MIN_STEPS
    usual = minimum if options["has_planted_groups"] else default.epochs
    is_chosen = options["epochs"] != default.epochs and "min_steps" not in options["agreed"]
    return bool(is_chosen and 2 * options["epochs"] <= usual)


def _cause_and_step(report: Json) -> tuple[str, str] | None:
    options = report["options"]
    is_skewed = bool(options["alpha"]) and not options["has_planted_groups"]
    if epsilon := report["chain"].get("epsilon"):
        cause = f"the noise for epsilon {epsilon:g}, which the local-only models do not have"
        return cause, "leave out --epsilon, which gives up differential privacy"
    if found := _unsuitable_options(report):
        return found
    needs_own_models = report["chain"].get("needs_all_updates") and is_skewed
    has_levelled_off = needs_own_models and options["rounds"] >= LEVELLED_ROUNDS
    if (step := commonest_step(report["models"])[1]) is not None and step["kind"] == "rounds" and not has_levelled_off:
        return f"too little training. {step['reason'].rstrip('.')}", f"give --rounds {step['settings']['rounds']}"
    if step is not None and step["kind"] == "architecture":
        return None
    if needs_own_models:
        cause = "the sites' data differs, but secure aggregation gives all of them the same model"
        return cause, "leave out --secure-aggregation, or give --alpha 0 for sites that are alike"
    if options["rule"] == "paa" and is_skewed:
        cause = "label skew. PAA's cluster models ignore a site's class rates, which its local-only model learns"
        return cause, "leave out --rule paa, or give --demo, without --alpha, for sites that form groups"
    if not report["chain"].get("adapts_clusters") and options["clusters"] > 1 and is_skewed:
        return "a fixed number of clusters separates sites that form no groups", "leave out --clusters"
    return None


def without_suspicions(sites: Json) -> dict[str, Any]:
    """The sites' final scores without their own guesses at a cause, for a report that names the cause."""
    return {
        name: {**site, "next_step": None, "warnings": _other_warnings(site), "verdict": _without_steps(site)}
        for name, site in sites.items()
    }


def _without_steps(site: Json) -> Json | None:
    """From the numbers of steps in a verdict, a site guesses that the task was too short."""
    found = site.get("verdict")
    return found and {key: value for key, value in found.items() if key not in ("task_steps", "baseline_steps")}


def _other_warnings(site: Json) -> list[str]:
    return [text for text in site["warnings"][site["is_uninformative"] :] if text != site.get("label_warning")]
