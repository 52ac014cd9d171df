"""The tables of a training task: the sites' final scores and journals, and clusters and pay from the chain."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from statistics import fmean
from typing import Any

from bflnode.fl.data.class_rates import EQUAL, POOLED, SITE
from bflnode.node.api.learning_types import JournalEntry, Timeline
from bflnode.node.api.named_metrics import format_metric
from bflnode.node.api.site_model_types import BEST_ROUND, GLOBAL, LOCAL_ONLY, ModelScore, SiteModels
from bflnode.node.api.statement import statement_table
from bflnode.node.config.account_labels import account_label
from bflnode.node.models.result_groups import split_names
from bflnode.node.queries.reader import Reader
from bflnode.node.reports.comparison_text import steps_text, verdict_headline, verdict_text
from bflnode.node.reports.site_model_text import baseline_text, previous_text
from bflnode.node.reports.site_scores import (
    common_next_step,
    mean_metric,
    model_label,
    scored_metrics,
    scores_by_model,
    site_warnings,
)
from bflnode.node.support.formatting import listed, natural_order
from bflnode.node.support.result_table import ResultTable, plain_table

from .errors import StudyError

_STAGES = {"received": "received", "post": "personalised", "control": "local_only"}
"""The column for each stage of a journal entry."""

_GLOBAL_VARIANTS = ("global_site", "global_equal")
"""The columns of the global model with other class rates. A printed table has their means in its notes."""

_RATE_TEXTS: Mapping[str | None, str] = {
    POOLED: ", with the class rates of all sites",
    SITE: ", with the site's class rates",
    EQUAL: ", with equal class rates",
}


def scores_of(entry: JournalEntry) -> dict[str, Mapping[str, Any]]:
    """The test metrics of each model that a site evaluated in a round."""
    if (compared := entry["comparison"]) is None:
        return {column: entry["metrics"][stage] for stage, column in _STAGES.items() if entry["metrics"].get(stage)}
    alone = best["score"] if (best := compared.get("best_alone")) else compared["local_only"]
    scores = {"global": compared["global_model"], "personalised": compared["fine_tuned"], "local_only": alone}
    return {column: score for column, score in scores.items() if score}


def metric_table(entries: Sequence[tuple[str, JournalEntry]], metric: str) -> ResultTable:
    """A row for each site's entry. The default metric is the accuracy, or else the loss."""
    scores = [scores_of(entry) for _, entry in entries]
    values = (pair for models in scores for metrics in models.values() for pair in metrics.items())
    metric = _chosen_metric(metric, sorted({name for name, value in values if isinstance(value, float)}))
    columns = list(dict.fromkeys(column for models in scores for column in models))
    records, rows = [], []
    for (site, entry), models in zip(entries, scores, strict=True):
        figures = {column: models.get(column, {}).get(metric) for column in columns}
        records.append({"site": site, "round": entry["number"], **figures})
        rows.append([site, str(entry["number"]), *(format_metric(metric, value) for value in figures.values())])
    return replace(plain_table(f"Test {metric} on each site's own data", "metrics", records), rows=rows)


def final_table(
    sites: Mapping[str, SiteModels], pooled: Mapping[str, ModelScore], last: Mapping[str, JournalEntry], metric: str
) -> ResultTable:
    """A row for each site, a column for each model that `model()` can return, and notes with those calls.

    Args:
        sites: the final scores.
        pooled: each site's score of `model()`, where the final scores lack it because the result has no class counts.
        last: each site's last journal entry. The records have its figures too.
        metric: as for `metric_table`.
    """
    if metric and metric not in scored_metrics(sites):  # the journal has further ones
        return metric_table(list(last.items()), metric)
    metric = _chosen_metric(metric, scored_metrics(sites))
    calls: dict[str, str] = {}
    figures: dict[str, dict[str, float | None]] = {name: {} for name in (*last, *sites)}
    for name, site in sites.items():
        scores = [*filter(None, [pooled.get(name)]), *site["scores"]]
        is_site_default = not any(one["kind"] == GLOBAL and one["class_rates"] in (POOLED, None) for one in scores)
        named = [(*_column_and_call(score, is_site_default=is_site_default), score) for score in scores]
        for column, own_call, score in sorted(named, key=lambda one: one[0] != GLOBAL):
            is_grouped = own_call == "model()" and len(sites) > 1 and site.get("cluster") is not None
            call = "model(cluster=N)" if is_grouped else own_call
            calls[column] = f"{column}: {call}{_RATE_TEXTS.get(score['class_rates'], '')}"
            figures[name][column] = score["metrics"].get(metric)
    records, rows = [], []
    for name, own in figures.items():
        earlier = {key: one.get(metric) for key, one in scores_of(last[name]).items()} if name in last else {}
        number = last[name]["number"] if name in last else sites[name]["scores"][0]["round"]
        served = sites[name]["served"] if name in sites else None
        records.append({"site": name, "round": number, **dict.fromkeys(calls), **earlier, **own, "served": served})
        rows.append([name, str(number), *(format_metric(metric, own.get(column)) for column in calls), served or "-"])
    headings = ["site", "round", *calls, "served"]
    hidden = [column for column in _GLOBAL_VARIANTS if column in calls and GLOBAL in calls]
    for column in hidden:
        values = [value for own in figures.values() if (value := own.get(column)) is not None]
        calls[column] += f": mean {format_metric(metric, fmean(values) if values else None)}, by site in `records`"
    unfinished = [f"{name}: {text}" for name, site in sites.items() if (text := baseline_text(site))]
    advice = filter(None, [common_next_step(sites, in_python=True)])
    verdicts = [f"{name}: {verdict_text(found)}" for name, site in sites.items() if (found := site.get("verdict"))]
    verdicts += [f"{name}: {text}" for name, site in sites.items() if (text := previous_text(site))]
    notes = [*calls.values(), *verdicts, *unfinished, *site_warnings(sites), *advice]
    table = ResultTable(f"Test {metric} on each site's own data", headings, rows, "metrics", records, notes, hidden)
    return _summarised(table, sites, list(calls.values())) if len(sites) > 1 else table


def _summarised(table: ResultTable, sites: Mapping[str, SiteModels], calls: Sequence[str]) -> ResultTable:
    """With one line for the calls and the ordinary verdicts. A verdict with a loss, a doubt or advice stays whole."""
    names: dict[str, list[str]] = defaultdict(list)
    details = list(calls)
    for name, site in sites.items():
        found = site.get("verdict")
        if (
            not found
            or found["outcome"] == "worse"
            or found["margin"] is None
            or found["obstacle"]
            or steps_text(found)
        ):
            continue
        names[verdict_headline(found)].append(name)
        details.append(f"{name}: {verdict_text(found)}")
    verdicts = "".join(f"{headline} at {listed(group)}. " for headline, group in sorted(names.items(), reverse=True))
    rest = f"`.notes` has {'the evidence, and ' * bool(names)}the call for each column."
    return replace(table, details=details, summary=f"{'Against training alone: ' * bool(names)}{verdicts}{rest}")


def final_text(sites: Mapping[str, SiteModels], site_count: int = 0) -> str:
    """The end of a task's last progress line, with the mean of each model; empty without scores.

    Only sites that have scored the same models are averaged. They are named unless they are all `site_count` sites.
    """
    if not (known := scored_metrics(sites)):
        return ""
    metric = _chosen_metric("", known)
    groups: dict[frozenset[str], dict[str, SiteModels]] = defaultdict(dict)
    for name, site in sites.items():
        groups[frozenset(model_label(one) for one in site["scores"] if metric in one["metrics"])][name] = site
    if len(groups) == 1 and len(sites) >= site_count:
        return _means_text(sites, metric)
    return "".join(f"{_means_text(group, metric)} (at {', '.join(group)})" for group in groups.values())


def _means_text(sites: Mapping[str, SiteModels], metric: str) -> str:
    means = {label: mean_metric(scores.values(), metric) for label, scores in scores_by_model(sites).items()}
    return f"; test {metric}: " + ", ".join(f"{label} {format_metric(metric, mean)}" for label, mean in means.items())


def _column_and_call(score: ModelScore, *, is_site_default: bool) -> tuple[str, str]:
    """The column `global` is always that of `model()`."""
    kind, rates = score["kind"], score["class_rates"]
    if kind == BEST_ROUND:
        given = f', class_rates="{rates}"' * (rates in (EQUAL, POOLED))
        return "best_round", f'model(SITE, which="{GLOBAL}", best=True{given})'
    if kind == LOCAL_ONLY:
        return "local_only", f'model(SITE, which="{kind}")'
    if kind != GLOBAL:
        return kind, "model(SITE)"
    if rates == EQUAL:
        return "global_equal", 'model(class_rates="equal"), save(FILE) or model().classifier'
    if rates == SITE and not is_site_default:
        return "global_site", f'model(SITE, which="{GLOBAL}")'
    return kind, "model()"


def _chosen_metric(metric: str, known: Sequence[str]) -> str:
    if not known:
        raise StudyError(
            "this node has no test metrics for the task: only the sites that train have them, and with an own "
            "`train` only from its `evaluate`; `bflnode journal --json` has the numbers that `train` returns"
        )
    metric = metric or next(name for name in ("accuracy", "loss", *known) if name in known)
    if metric not in known:
        raise StudyError(f"the task has no metric {metric!r}: choose from {', '.join(known)}")
    return metric


def cluster_table(reader: Reader, task: str, names: Mapping[str, str]) -> ResultTable:
    """Each site's cluster by round; empty where its update was not aggregated."""
    rounds: dict[int, dict[str, int | None]] = defaultdict(dict)
    for timeline in _timelines(reader, task):
        if not timeline["has_clusters"]:
            raise StudyError("the task only sums its sites' updates, so it has no clusters")
        for member in timeline["members"]:
            for number, cell in zip(timeline["rounds"], member["cells"], strict=True):
                rounds[number][account_label(member["account"], names)] = cell["cluster"]
    records = ({"round": number, **dict(sorted(rounds[number].items()))} for number in sorted(rounds))
    return plain_table("Cluster of each site", "clusters", records)


def group_table(reader: Reader, task: str, number: str = "") -> ResultTable:
    """The groups of sites after a round, by default the last; no rows if all sites hold the result."""
    groups = reader.result(task, number).get("groups", [])
    records = [
        {
            "cluster": group["cluster"],
            "sites": ", ".join(sorted(group["names"], key=natural_order)),
            "round": group["round"],
            "is_result": group["is_result"],
        }
        for group in groups
    ]
    table = plain_table("Sites that share a model", "groups", records)
    note = "model(cluster=N) gives a cluster's model." if records else "No group has its own model."
    uncounted = ", ".join(name for group in groups for name in split_names(group)[1])
    return replace(table, notes=[note, *([f"No longer counted towards a majority: {uncounted}."] if uncounted else [])])


def pay_table(reader: Reader, task: str, names: Mapping[str, str]) -> ResultTable:
    """A task's statement, in tokens."""
    return statement_table(reader.statement(task), lambda account: account_label(account, names))


def _timelines(reader: Reader, task: str) -> Iterator[Timeline]:
    before = None
    while before != 1 and (timeline := reader.timeline(task, before))["rounds"]:
        yield timeline
        before = timeline["rounds"][0]
