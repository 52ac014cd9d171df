"""A site's models and final scores in words, for the commands and the dashboard."""

from collections.abc import Sequence
from typing import NamedTuple

from bflnode.node.api import dataset_choice
from bflnode.node.api.named_metrics import format_metric
from bflnode.node.api.site_model_types import (
    GLOBAL,
    LOCAL_ONLY,
    PERSONALISED,
    SHARED,
    AppliedModel,
    NextStep,
    SiteModels,
)
from bflnode.node.support.formatting import short

from .comparison_text import change_text, is_too_short, verdict_text

_STATUS_TEXTS = {
    "training": "This site scores its models after the task's last round.",
    "pending": "This site's models are not scored yet: the running node does that once it has them all.",
    "failed": "This site's models could not be scored: `bflnode health` has the cause, and a restart tries again.",
    "none": "There are no final scores: this site did not take part, or lacks the task's models, test data or an "
    "approved evaluation. `bflnode model eval` scores the model on a dataset that fits.",
}

_POSTPONED = "is postponed: `bflnode health` on the running node has the cause, and a restart tries again at once"

POSTPONED_WORK = f"it {_POSTPONED}"

POSTPONED_BASELINE = f"the local-only baseline {_POSTPONED}"

POSTPONED_PERSONALISATION = f"The latest personalised model {_POSTPONED}. Until then, an earlier model is used."

NEW_SPLIT_WARNING = (
    "The dataset has changed or was split again since this task, as after a rebuild of the home, so its test samples "
    "may have been trained on, and these scores may be too high: check the models with `bflnode model eval --data` on "
    "new samples."
)

UNSCORED_WARNING = (
    "This site's models are not scored yet. Once they are, the site may switch to a model that scores higher, which "
    "changes this result: repeat this once `bflnode model list` has the scores, or choose a model with --which."
)

CLIPPED_MEAN = "Private training clips large errors, which shifts the mean of a skewed outcome, such as a cost."

MAX_NAMED_CLASSES = 3

MAX_ADVISED_LOSS = 0.2
"""Advice names no model whose accuracy at the site is this far below the best one's."""

_TRAINER_RECORDS = (
    "epoch",
    "eval_runtime",
    "eval_samples_per_second",
    "eval_steps_per_second",
    "eval_model_preparation_time",
)
"""Hugging Face's `Trainer.evaluate` returns these with its metrics. The table of final scores omits them."""

_RATE_TEXTS = {"site": "the site's", "given": "the given", "pooled": "the pooled"}


def model_name(kind: str) -> str:
    """Such as `local-only model`."""
    return f"{kind} model"


def applied_text(applied: AppliedModel) -> str:
    """Such as `personalised model ID of round 6, with the site's class rates`."""
    number = "an unknown round" if applied["round"] is None else f"round {applied['round']}"
    text, rates = f"{model_name(applied['kind'])} {applied['id']} of {number}", applied["class_rates"]
    return text if rates is None else f"{text}, with {_RATE_TEXTS.get(rates, rates)} class rates"


def class_labels(labels: Sequence[int], names: Sequence[str] | None) -> list[str]:
    """The names of these classes; their numbers if the task states no names."""
    return [names[label] if names and label < len(names) else str(label) for label in labels]


def classes_text(names: Sequence[str]) -> str:
    """Such as `class cat`, or `classes cat, dog, fox and 4 more`."""
    more = len(names) - MAX_NAMED_CLASSES
    named = ", ".join(names[:MAX_NAMED_CLASSES]) + (f" and {more} more" if more > 0 else "")
    return f"class {named}" if len(names) == 1 else f"classes {named}"


def is_result_suitable(site: SiteModels) -> bool:
    """Whether advice may name the global model. A site that is alone in its cluster needs its shared model."""
    return bool(site["result"]) and not site.get("has_group_model")


def is_shared_model_unfit(site: SiteModels) -> bool:
    """Whether the model that advice would name in place of the site's own scores far worse at this site."""
    kind = GLOBAL if is_result_suitable(site) else SHARED
    scored = [(one["kind"], one["metrics"]["accuracy"]) for one in site["scores"] if "accuracy" in one["metrics"]]
    named = [accuracy for own, accuracy in scored if own == kind]
    is_far_behind = bool(named) and max(accuracy for _, accuracy in scored) - max(named) > MAX_ADVISED_LOSS
    return is_far_behind or (kind == GLOBAL and site["is_uninformative"])


def global_model_options(*, assumes_equal_rates: bool) -> str:
    """The options that apply the global model without the site's class rates."""
    return f"--which {GLOBAL}" + " --class-rates equal" * assumes_equal_rates


def rare_classes_text(kind: str, absent: Sequence[str], remedy: str) -> str:
    """The warning for a model that is adapted to training data without the classes `absent`.

    `remedy` is empty if no other model suits the site.
    """
    text = f"Your training data lacks {classes_text(absent)}, which the {model_name(kind)} therefore treats as rare."
    return text + f" If new data has {'it' if len(absent) == 1 else 'them'}, use {remedy}." * bool(remedy)


def absent_classes_text(site: SiteModels) -> str:
    """`rare_classes_text` for the model in service; empty if it has none of the site's class rates."""
    served = next((one for one in site["scores"] if one["kind"] == site["served"]), None)
    if not (absent := site.get("absent_classes")) or served is None or served["class_rates"] in (None, "equal"):
        return ""
    has_equal_rates = any(one["class_rates"] in ("equal", "pooled") for one in site["scores"])
    options = global_model_options(assumes_equal_rates=has_equal_rates) if is_result_suitable(site) else "--no-prior"
    is_unfit = site["served"] != GLOBAL and is_shared_model_unfit(site)
    return rare_classes_text(site["served"], absent, "" if is_unfit else f"`{options}`")


def choice_text(site: SiteModels) -> str:
    """Why the best model is not the default one."""
    found = site.get("verdict") if site["best"] == LOCAL_ONLY else None
    rival_kind = site["default"] if found is None else found["model"]
    leads = f"The {model_name(site['best'])} scores higher than the {model_name(rival_kind)}"
    if found is not None and found["margin"] is not None:
        return f"{leads} in the deciding paired test, at the 20 % level."
    if site.get("prefers_boosting") and site["best"] == LOCAL_ONLY:  # the choice of release 0.7
        return "It uses gradient boosting, which led a linear model in this site's cross-validation."
    best, rival = (next(one for one in site["scores"] if one["kind"] == kind) for kind in (site["best"], rival_kind))
    pairs = [
        f"{name} {format_metric(name, value)} against {format_metric(name, rival['metrics'].get(name))}"
        for name, value in best["metrics"].items()
        if name in ("accuracy", "loss")
    ]
    accuracies = [one["metrics"].get("accuracy") or 0.0 for one in (best, rival)]
    measure = " by its loss" * (accuracies[0] < accuracies[1])
    return f"{leads}{measure} on this site's {_test_split(best['samples'])}: {', '.join(pairs)}."


def _dataset_text(site: SiteModels) -> str:
    """The choice among several datasets, unless it is among the site's warnings."""
    choice = site.get("dataset_choice")
    return (
        f" {dataset_choice.choice_text(choice)}" if choice and choice["reason"] != dataset_choice.FIRST_ALLOWED else ""
    )


def _test_split(samples: int) -> str:
    return f"{samples} test samples" if samples else "test data"


def status_text(site: SiteModels) -> str:
    """The model in service and the reason for it, or the reason why there are no scores; then the task's dataset."""
    return _service_text(site) + _dataset_text(site)


def _service_text(site: SiteModels) -> str:
    if site["status"] == "pending" and (text := baseline_text(site)):
        return f"{text} Its scores follow, and it may then replace the model in service."
    if site["status"] != "scored":
        return site.get("unscored_reason") or _STATUS_TEXTS[site["status"]]
    if site["served"] == site["default"]:
        return f"In service: the {model_name(site['served'])}.{_small_lead_text(site)}"
    return f"In service: the {model_name(site['served'])}. {choice_text(site)}"


def _small_lead_text(site: SiteModels) -> str:
    """Why the default model is served although another leads in accuracy and loss; otherwise empty."""
    served = next((one["metrics"] for one in site["scores"] if one["kind"] == site["served"]), {})
    rivals = [one for one in site["scores"] if one["kind"] != site["served"] == site["best"]]
    for one in rivals:
        leads = {name: value - served[name] for name, value in one["metrics"].items() if name in served}
        gains = leads.get("accuracy", 0), -leads.get("loss", 0)
        if one["kind"] in (GLOBAL, LOCAL_ONLY) and min(gains) >= 0 and max(gains) > 0:
            return f" The {model_name(one['kind'])} has a better score, but its lead is too uncertain to replace it."
    return ""


def baseline_text(site: SiteModels) -> str:
    """The sentence for an unfinished baseline; otherwise empty."""
    if not (left := site.get("baseline_rounds_left")):
        return ""
    return f"The local-only baseline has {left} round{'s' * (left > 1)} left to train, while the node runs."


def against_alone_text(site: SiteModels, *, has_headline: bool = True) -> str:
    """The site's verdict with the limits of its baseline, or the reason why it has no baseline."""
    if reason := site.get("no_baseline_reason"):
        return f"No comparison with training alone: {reason}."
    if not (result := site.get("verdict")):
        return ""
    text = verdict_text(result, has_headline=has_headline)
    rounds = {one["kind"]: one.get("round") for one in site["scores"]}
    reached, last = rounds.get(LOCAL_ONLY), rounds.get(result["model"])
    if reached and last and reached < last:
        text += f" The baseline stopped after round {reached} of {last}."
    if result["outcome"] != "better" and (untested := site.get("untested_classes")):
        text += f" But the test data lacks {classes_text(untested)}, which training alone cannot learn."
    return text


class PoorFit(NamedTuple):
    """The likely cause of a useless global model, as a sentence, and the next step as a clause; each may be empty."""

    cause: str
    step: str


def poor_fit(site: SiteModels) -> PoorFit:
    """Explain a global model that is no better than a constant. The labels are doubted only if nothing learns them."""
    if site.get("cluster", 0) is None:
        return PoorFit("The sites have formed groups, and this site is in none of them.", "")
    if "label_warning" in site:  # it has the cause: reversed labels are learnt at the site as well as correct ones
        return PoorFit("", "")
    if "mean_warning" in site:  # it has the cause
        return PoorFit("", "")
    if (has_own_model := site.get("has_informative_own_model")) is None:
        return PoorFit(
            "No score of a local-only model shows whether the cause is this site's data or the task's training.",
            "ask the requester whether the model fits the other sites; if it does, check this site's data",
        )
    if has_own_model:
        return PoorFit(
            f"This site's own model does better: {_cause_elsewhere(site)}.",
            "tell the requester that the global model does not fit this site, and do not use that model here",
        )
    return PoorFit(
        "The local-only model is no better, so the labels may not belong to their samples, or the inputs "
        "may not predict them.",
        "check that this site's labels belong to their samples, and that the inputs can predict them",
    )


def _cause_elsewhere(site: SiteModels) -> str:
    """The task's own settings are likelier causes than another site's data."""
    if site.get("has_noise"):
        return "the privacy noise may be the cause, or else sites that differ, or another site's data"
    if (found := site.get("verdict")) and is_too_short(found):
        return "the task may be too short, or else the sites differ, or another site's data is the cause"
    return "the sites may differ, or another site's data may be the cause"


def means_text(predicted: float, observed: float) -> str:
    """Such as `too low on average: their mean is 63, and the mean outcome 326`."""
    side = "low" if predicted < observed else "high"
    ours, theirs = (format_metric("", mean) for mean in (predicted, observed))
    return f"too {side} on average: their mean is {ours}, and the mean outcome {theirs}"


def mean_warning(site: SiteModels, *, is_private: bool) -> str:
    """The warning if the global model misses the mean of a numeric outcome; otherwise empty."""
    if (means := site.get("means")) is None or not means["is_missed"]:
        return ""
    found = means_text(means["predicted"], means["observed"])
    causes = f"{CLIPPED_MEAN} This site may also" if is_private else "This site may"
    text = (
        f"The global model's predictions are {found}, on this site's {means['samples']} test samples. {causes} "
        "differ from the others. Do not use these predictions for totals here."
    )
    if own := next((one["kind"] for one in site["scores"] if one["kind"] in (PERSONALISED, LOCAL_ONLY)), None):
        text += f" `--which {own}` is fitted to this site's rows{', without differential privacy' * is_private}."
    return text


def previous_text(site: SiteModels) -> str:
    """The comparisons with the last comparable task; empty if there is none, or if a warning has them."""
    if (previous := site.get("previous")) is None or previous_warning(site):
        return ""
    number, shared, served = previous["task_number"], previous["verdict"], previous.get("served_verdict")
    if shared is None:
        return f"No comparison with task {number}: {previous['reason']}."
    shown = [served or shared, *[shared] * (served is not None and shared["outcome"] == "worse")]
    return " ".join(change_text(one, number) for one in shown)


def written_score_text(site: SiteModels, written: AppliedModel | None) -> str:
    """The final score of an exported model, or until then the latest verdict on its kind; empty without either."""
    if written is None:
        return ""
    for score in site["scores"]:
        name = "accuracy" if "accuracy" in score["metrics"] else "loss"
        if (score["id"], score["class_rates"]) == (written["id"], written["class_rates"]) and name in score["metrics"]:
            value = format_metric(name, score["metrics"][name])
            model = model_name(score["kind"]) + ", not the global model" * (written["id"] != site["result"])
            return f"This file has the {model}: {name} {value} on this site's {_test_split(score['samples'])}."
    latest = site.get("verdict")
    return verdict_text(latest) if latest and not site["scores"] and latest["model"] == written["kind"] else ""


def previous_warning(site: SiteModels, *, is_global: bool = False) -> str:
    """The warning if the model in service, or the global one, is clearly worse than that task's; otherwise empty."""
    if (previous := site.get("previous")) is None or (shared := previous["verdict"]) is None:
        return ""
    found = shared if is_global else previous.get("served_verdict") or shared
    if found["outcome"] != "worse":
        return ""
    number, which = previous["task_number"], f" --which {GLOBAL}" * (found is shared)
    return (
        f"{change_text(found, number)} A site's data may be wrong, or the task may have more noise or other settings. "
        f"`bflnode model use {number}` selects the earlier task, and `bflnode model export --task {number}{which}` "
        "writes its model again, even if its file was overwritten."
    )


def shown_step(site: SiteModels) -> NextStep | None:
    """The next step, unless it only repeats that the verdict is `cannot tell`."""
    step, found = site.get("next_step"), site.get("verdict")
    return None if step and step["kind"] == "none" and found and found["outcome"] == "cannot tell" else step


def next_step_text(step: NextStep, *, in_python: bool = False, sites: str = "") -> str:
    """The advice, with its settings as options or as keyword arguments. `sites` names those that give it."""
    source = f" for {sites}" if sites else ""
    if step["kind"] == "none":
        return f"The measurements support no next step{source}. {step['reason']}"
    if step["kind"] == "labels":
        return f"Next step{source}: check the labels. {step['reason']}"
    pairs = step["settings"].items()
    if in_python:
        settings = ", ".join(f"{'model' if key == 'architecture' else key}={value!r}" for key, value in pairs)
    else:
        settings = " ".join(f"--set {key}={str(value).lower()}" for key, value in pairs)
    return f"Next step{source}: run the task again with `{settings}`. {step['reason']} {step['caution']}".rstrip()


def score_title(site: SiteModels) -> str:
    """The heading of the table of scores."""
    samples = max((one["samples"] for one in site["scores"]), default=0)
    start = "Scores so far" if site.get("baseline_rounds_left") else "Final scores"
    return f"{start} on this site's {_test_split(samples)}"


def score_headings(site: SiteModels) -> list[str]:
    """The columns of `score_rows`."""
    return ["model", "model id", "round", "class rates", *_metric_names(site)]


def score_rows(site: SiteModels) -> list[list[str]]:
    """One row for each score, in order. Metric names are a recipe's text."""
    return [
        [
            score["kind"],
            short(score["id"]),
            "unknown" if score["round"] is None else str(score["round"]),
            score["class_rates"] or ("trained" if "accuracy" in score["metrics"] else "-"),
            *(format_metric(name, score["metrics"].get(name)) for name in _metric_names(site)),
        ]
        for score in site["scores"]
    ]


def _metric_names(site: SiteModels) -> list[str]:
    names = dict.fromkeys(name for score in site["scores"] for name in score["metrics"])
    for name in _TRAINER_RECORDS if "eval_runtime" in names else ():
        names.pop(name, None)
    for name in ("accuracy", "loss"):  # a standard name may repeat the recipe's own
        if all(score["metrics"].get(f"eval_{name}") == score["metrics"].get(name) for score in site["scores"]):
            names.pop(f"eval_{name}", None)
    return sorted(names, key=lambda name: (name != "accuracy", name == "loss"))
