"""The sentences and the table of the one-screen report on a user's dataset. They are made from `Report.to_json`."""

import itertools
import re
import shlex
from collections.abc import Sequence
from math import sqrt
from pathlib import Path

from bflnode.fl.scoring.intervals import CONFIDENT
from bflnode.node.api.named_metrics import format_metric
from bflnode.node.api.site_model_types import LOCAL_ONLY, PERSONALISED, Verdict
from bflnode.node.config.testnet_homes import OWN_DATA
from bflnode.node.reports.comparison_text import METRICS, is_withheld
from bflnode.node.reports.site_scores import mean_metric, scored_metrics

from .advised_model import advised_model, advised_verdicts, advises_global_model, scores_by_kind
from .demo_summary import Json, Table
from .folder import SampleCounts

FEW_TESTS = 200
"""With fewer test samples in all, the 95 % confidence interval of an accuracy can be wider than 7 points each way."""


def is_trial(report: Json) -> bool:
    """Whether a report is of a model that was trained on the parts of a user's dataset."""
    return bool(report["options"].get("data") and report["rounds"] and scored_metrics(report["models"]))


def counts_text(samples: SampleCounts, options: Json, *, is_brief: bool = False) -> str:
    """Where the samples went, for `TestnetOptions` as a dictionary. A brief text leaves the counts to `site_table`."""
    sites, spares = samples["sites"].values(), samples["spares"]
    train, test = sum(site[0] for site in sites), sum(site[1] for site in sites)
    if source := options.get("data"):
        parts = f"parts of this one dataset, with label skew (alpha {options['alpha']:g})"
        parts = parts if options["alpha"] else "random parts of this one dataset, so more alike than real sites"
        held = samples["held_out"]
        if is_brief:
            parts = f"parts with label skew (alpha {options['alpha']:g})"
            parts = parts if options["alpha"] else "random parts, more alike than real sites"
            rest = f", and {held:,} for validation" * bool(held)
            return f"{Path(source).name}: {train + test:,} samples in {len(sites)} {parts}{rest}."
        uses = f"{train:,} for training" + f", {held:,} for validation" * bool(held) + f" and {test:,} for testing"
        return f"{Path(source).name}: {train + held + test:,} samples, {uses}. The {len(sites)} sites are {parts}."
    total = train + test + sum(spares) + samples["held_out"]
    uses = f"train on {train:,} of {total:,} samples, and test on {test:,}"
    if options.get("agreed", {}).get("epsilon"):
        uses = f"hold {train + test:,} of {total:,} samples, and each draws its own test set"
    text = (
        f"The nodes {uses}. {len(spares)} spare shards for guests hold {sum(spares):,}, and "
        f"{samples['held_out']:,} are held out for the whole network."
    )
    return text + " Without --dataset, --data uses all." * (options["dataset"] in OWN_DATA)


def warning_lines(samples: SampleCounts, source: str) -> list[str]:
    """All warnings of the reader, without the data's path. Any of them may invalidate the scores, as leakage does."""
    return [note.removeprefix(f"{source[source.find('/') :]}: ") for note in samples["notes"]]


def is_class_count(note: str) -> bool:
    """Whether a note only lists the classes that were found, which every folder of images or table of texts gets."""
    return re.match(r"the new task gets \d+ classes,", note) is not None


def absence_lines(report: Json) -> list[str]:
    """A warning for each site that delivered no update in some rounds of the first task.

    Sites that screening expelled have their own line. A round without an aggregation says nothing about one site.
    """
    rounds = [line for line in report["rounds"] if not line.get("task")]
    delivered = [
        {one["node"] for one in line["payments"] if one["exclusion"] not in ("no_commit", "no_reveal", "unavailable")}
        for line in rounds
        if line["aggregator"]
    ]
    barred, lines = {line["node"] for line in report.get("screening", ()) if line["is_barred"]}, []
    for name in (line["node"] for line in report["balances"] if line["node"] not in barred):
        if missed := sum(name not in names for names in delivered):
            text = f"Warning: {name} missed {missed} of {len(rounds)} rounds."
            scores = report.get("models", {}).get(name, {}).get("scores", ())
            own = next((score["round"] for score in scores if score["kind"] == PERSONALISED), None)
            if own and name not in delivered[-1] and own < rounds[-1]["number"]:
                text += f" Its personalised model is from round {own}."
            lines.append(text)
    return lines


def embedding_cache_text(report: Json) -> str:
    """Where a testnet with an encoder has left data outside its folder; empty for other testnets."""
    options = report["options"]
    if not (options["encoder"] or options["agreed"].get("encoder") or " + " in report["chain"].get("model", "")):
        return ""
    from bflnode.fl.encoders.cache import cache_folder

    return (
        f"The cache {cache_folder()} keeps the data's embeddings, which are as confidential as the data: "
        "`bflnode encoder clear-cache` deletes them."
    )


def main_metric(report: Json) -> str:
    """The metric of the table. Accuracy would flatter a table with a rare outcome."""
    metrics = scored_metrics(report["models"])
    return next((name for name in ("auc", "rmse") if name in metrics and report["comparison"]), metrics[0])


def table_title(report: Json) -> str:
    """The line above `site_table`."""
    metric, model = main_metric(report), report["chain"]["model"].partition("/")[0]
    judged = next((found["metric"] for found in advised_verdicts(report).values()), "")
    title = f"Test {METRICS.get(metric, metric)} ({model}, {len(report['rounds'])} rounds)"
    return title + f", and a paired test of {judged} against local-only" * bool(judged) + ":"


def site_table(report: Json) -> Table:
    """Each site's samples, the scores of its models, its verdict on the advised model, and the mean scores."""
    metric, models, verdicts = main_metric(report), scores_by_kind(report), advised_verdicts(report)
    rows: list[Sequence[object]] = []
    for name, site in report["models"].items():
        values = (scores[name]["metrics"].get(metric) if name in scores else None for scores in models.values())
        counts = report["samples"]["sites"].get(name, ("-", "-"))
        outcome = _outcome(site, verdicts.get(name))
        rows.append((name, *counts, *(format_metric(metric, value) for value in values), outcome))
    means = (format_metric(metric, mean_metric(scores.values(), metric)) for scores in models.values())
    judged = "global is" if advises_global_model(report) else "federated is"
    return ("site", "train", "test", *models, judged), [*rows, ("mean", "", "", *means, "")]


def _outcome(site: Json, verdict: Verdict | None) -> str:
    if is_withheld(site.get("verdict")):
        return "no verdict"
    if verdict is None:
        return "-"
    return "not tested" if verdict["obstacle"] == "no losses" else verdict["outcome"]


def noise_text(report: Json) -> str:
    """The task's privacy budget, or the warning for exact sums: a table's task has a budget by default."""
    is_gradient = report["chain"]["trains_locally"]
    if not (epsilon := report["chain"]["epsilon"]):
        return "" if is_gradient else "No differential privacy: the task's exact sums can show single rows to members."
    options = report["options"]
    default = ", the default" * ("epsilon" not in options["agreed"])
    text = f"The global model was trained with differential privacy (epsilon {epsilon:g}{default})."
    if is_gradient and options.get("data") and not options.get("address") and len(report["models"]) > 1:
        text += " A seed divided the data, so epsilon holds for each site's part, and not for the whole dataset."
    return text


def few_samples_text(report: Json) -> str:
    """The uncertainty of the scores, if the dataset is small."""
    test = sum(site[1] for site in report["samples"]["sites"].values())
    if test >= FEW_TESTS:
        return ""
    if main_metric(report) == "rmse":
        return f"Few samples: {test} test samples leave the mean uncertain."
    points = 50 * CONFIDENT / sqrt(max(test, 1))
    return f"Few samples: {test} test samples leave an accuracy uncertain by up to {points:.0f} points."


def local_only_text(report: Json, *, names_export: bool = True) -> str:
    """The caution if no site serves a federated model."""
    if any(site["served"] != LOCAL_ONLY for site in report["models"].values() if site["scores"]):
        return ""
    if any(is_withheld(site.get("verdict")) for site in report["models"].values()):
        return ""
    noise = ", without privacy noise" * bool(report["chain"]["epsilon"])
    export = f" To export it, give --which {LOCAL_ONLY}." * names_export
    return f"Every site serves its local-only model{noise}.{export}"


def export_command(report: Json, folder: Path) -> str:
    """The command that writes a new file with the global model; empty if no site has a model.

    Where the sites form groups, the global model may suit none of them, so it exports a site's model in service.
    """
    if (advised := advised_model(report)) is None:
        return ""
    which = ["--which", advised.kind] * (advised.is_common or advised.kind == LOCAL_ONLY)
    stem = folder.resolve().name.replace("-trial", "").lstrip("-") or "model"
    files = (f"{stem}{f'-{number}' * (number > 1)}.safetensors" for number in itertools.count(1))
    words = ["--home", str(folder / advised.site), "-o", next(file for file in files if not Path(file).exists())]
    return shlex.join(["bflnode", "model", "export", *words, *which])
