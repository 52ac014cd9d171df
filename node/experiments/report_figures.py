"""Draws the figures of an experiment's report, each as PNG and as PDF. matplotlib is an extra, imported on use."""

import re
import textwrap
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import accumulate
from math import ceil, nan
from pathlib import Path
from typing import Any

from bflnode.consensus.codec.types import TOKEN
from bflnode.node.support.formatting import printable

from .comparison import ATTACKER_PAY, Comparison, Condition, Measure
from .file import ExperimentError
from .outcomes import RunOutcome
from .results import METRICS, spread

SIZE_INCHES = (7.0, 4.5)

DOTS_PER_INCH = 120

MAX_NAMED_CLIENTS = 20
"""A legend with more clients would cover the figure."""

MAX_LABEL_WIDTH = 26
"""Characters that fit along the vertical axis."""

MAX_LEGEND_WIDTH = 54
"""Characters that fit below the axes."""

BAR_SPREAD = 0.06
"""The part of the horizontal axis over which the methods' error bars at one share are spread, to keep them apart."""

REWARDS_PREFIX = "rewards-"

_STYLE = {
    "font.size": 15,  # legible at the width of a paper's column
    "pdf.fonttype": 42,  # TrueType; publishers refuse the default, Type 3
    "text.parse_math": False,
    "text.usetex": False,
    "axes.formatter.use_mathtext": False,
    "axes.titlesize": "medium",
    "legend.fontsize": "small",
}

_MARKERS, _DASHES = "osD^vPX", ("-", "--", "-.", ":")


def require_matplotlib() -> Any:
    """The module; raises `ExperimentError` if it is not installed."""
    try:
        import matplotlib
    except ImportError as error:
        raise ExperimentError(
            "plots need matplotlib: pip install 'bflnode[experiments]', or report with --no-plots"
        ) from error
    return matplotlib


def draw_figures(comparison: Comparison, folder: Path) -> list[Path]:
    """Write all figures, and return the paths of the PNG files. Each has a PDF file beside it."""
    folder.mkdir(parents=True, exist_ok=True)
    paths = []
    with require_matplotlib().rc_context(_STYLE):
        for name, figure in _figures(comparison):
            if any(axes.has_data() for axes in figure.axes):
                paths.append(folder / f"{name}.png")
                figure.savefig(paths[-1], dpi=DOTS_PER_INCH)
                figure.set_layout_engine("none")  # keeps the layout, whose computation takes half of the time
                figure.savefig(folder / f"{name}.pdf", metadata={"CreationDate": None})
    return paths


def _figures(comparison: Comparison) -> Iterator[tuple[str, Any]]:
    experiment = comparison.folder.experiment
    for attack, conditions in _share_series(comparison):
        for measure in (*comparison.main_metrics, ATTACKER_PAY):
            name = f"{_file_name(measure).replace('_', '-')}-by-share-alpha{conditions[0].alpha:g}-{attack}"
            yield name, _by_share(comparison.methods, conditions, measure, attack)
    for condition in comparison.conditions:
        suffix = "".join(f"-{attack.label}" for attack in condition.scenario.experiment.listed_attacks)
        for metric in comparison.metrics:
            name = f"{_file_name(metric)}-alpha{condition.alpha:g}{suffix}"
            yield name, _by_round(comparison.methods, condition, metric)
    for condition in comparison.conditions:
        for outcome in condition.outcomes:
            # Lists of attacks multiply the runs, and each figure takes about half a second.
            if outcome.payouts.net and (not experiment.listed_attacks or outcome.plan.seed == experiment.seeds[0]):
                yield REWARDS_PREFIX + outcome.plan.name, _rewards(outcome, condition)


def _share_series(comparison: Comparison) -> Iterator[tuple[str, list[Condition]]]:
    """For each alpha and attack with several shares, the attack's name and its conditions by ascending share."""
    experiment = comparison.folder.experiment
    for alpha in experiment.spreads:
        for name in dict.fromkeys(attack.name for attack in experiment.listed_attacks if attack.share):
            conditions = [
                condition
                for condition in comparison.conditions
                for attack in condition.scenario.experiment.listed_attacks
                if condition.alpha == alpha and (attack.name == name or not attack.share)
            ]
            if len(conditions) > 1:
                yield name, sorted(conditions, key=lambda condition: condition.attackers)


def _by_share(methods: Sequence[str], conditions: Sequence[Condition], measure: Measure, attack: str) -> Any:
    """The mean over seeds against the true share of attackers, with bars of one standard deviation.

    A line has a gap at a share without a mean. The legend names missing and diverged seeds.
    """
    figure = _figure()
    axes, clients = figure.subplots(), conditions[0].scenario.experiment.clients
    shares = [100 * condition.attackers / clients for condition in conditions]
    seeds, without_points = len(conditions[0].scenario.experiment.seeds), []
    for index, method in enumerate(methods):
        summaries = [condition.summary(method, measure.key) for condition in conditions]
        marks = [
            f"n = {one.count} at {x:.3g} %"
            for x, one in zip(shares, summaries, strict=True)
            if one and one.count < seeds
        ]
        if diverged := [f"{x:.3g}" for x, one in zip(shares, conditions, strict=True) if one.diverged(method)]:
            marks.append(f"diverged at {', '.join(diverged)} %")
        label = textwrap.fill(f"{method} ({'; '.join(marks)})", MAX_LEGEND_WIDTH - 6) if marks else method
        shift = (index - (len(methods) - 1) / 2) * max(shares) * BAR_SPREAD / len(methods)
        pairs = zip(shares, summaries, strict=True)
        points = [(share + shift, one.mean, one.deviation or 0.0) if one else (share, nan, 0.0) for share, one in pairs]
        if drawn := [place for place, one in enumerate(summaries) if one]:
            points = points[drawn[0] : drawn[-1] + 1]
            axes.errorbar(*zip(*points, strict=True), label=label, capsize=3, **_line_style(index))
        elif diverged:
            without_points.append(label)
    if axes.has_data():
        for label in without_points:
            axes.plot([], [], " ", label=label)
        if measure == ATTACKER_PAY:
            axes.axhline(1, color="grey", linewidth=0.8, zorder=0)
            axes.set_ylim(bottom=0)
        axes.set_xticks(shares, [f"{share:.3g}" for share in shares])
        title = f"{conditions[0].data_label}, {attack}"
        axes.set(xlabel="Share of attackers (%)", ylabel=_axis_label(measure), title=title)
        _add_legend(figure, axes)
    return figure


def _by_round(methods: Sequence[str], condition: Condition, metric: Measure) -> Any:
    """The mean over finished runs, with a band of one standard deviation. A method without one shows its first run.

    A curve ends when the first of its seeds diverges.
    """
    figure = _figure()
    axes, without_points = figure.subplots(), []
    for index, method in enumerate(methods):
        runs = [outcome for outcome in condition.outcomes if outcome.plan.entry.title == method]
        finished = [outcome.plan.seed for outcome in runs if outcome.is_finished]
        seeds = finished or [outcome.plan.seed for outcome in runs[:1]]
        label = method if finished else f"{method} (seed {seeds[0]}, unfinished)" if seeds else ""
        last = condition.scenario.experiment.rounds
        if diverged := [outcome.plan.seed for outcome in runs if outcome.has_diverged]:
            seeds, label = [*finished, *diverged], f"{method} ({len(diverged)} of {len(runs)} diverged)"
            played = Counter(result.seed for result in condition.rounds if result.method == method)
            last = min(played[seed] for seed in diverged)
        if (finished or diverged) and len(seeds) < len(condition.scenario.experiment.seeds):
            label += f" (n = {len(seeds)})"
        by_round: dict[int, list[float]] = defaultdict(list)
        for result in condition.rounds:
            if (
                result.method == method
                and result.seed in seeds
                and result.round <= last
                and (value := result.values.get(metric.key)) is not None
            ):
                by_round[result.round].append(value)
        if rounds := sorted(by_round):
            spreads = [spread(by_round[number]) for number in rounds]
            style = _line_style(index) | {"markevery": max(len(rounds) // 10, 1), "markersize": 4}
            axes.plot(rounds, [one.mean for one in spreads], label=label, **style)
            low, high = ([one.mean + sign * (one.deviation or 0.0) for one in spreads] for sign in (-1, 1))
            axes.fill_between(rounds, low, high, alpha=0.15, color=style["color"], linewidth=0)
        elif diverged:
            without_points.append(label)
    if axes.has_data():
        for label in without_points:
            axes.plot([], [], " ", label=label)
        axes.xaxis.get_major_locator().set_params(integer=True, min_n_ticks=1)
        axes.set(xlabel="Round", ylabel=_axis_label(metric), title=condition.label)
        if metric.key in METRICS:
            bottom, top = axes.get_ylim()
            axes.set(ylim=(max(bottom, 0), min(top, 1)))
        _add_legend(figure, axes)
    return figure


def _rewards(outcome: RunOutcome, condition: Condition) -> Any:
    """BFLN's figure 2: each client's cumulative pay, and the sum of the sizes of its clusters if there are any."""
    figure, payouts = _figure(panels=1 + outcome.payouts.has_clusters), outcome.payouts
    trend, *bars = figure.subplots(1, 1 + payouts.has_clusters, squeeze=False)[0]
    is_named = len(payouts.net) <= MAX_NAMED_CLIENTS
    rounds = range(1, max(max(nets) for nets in payouts.net.values()) + 1)
    colours, lines = {}, {}
    for index, (client, nets) in enumerate(sorted(payouts.net.items())):
        is_attacker = client in outcome.attackers
        colours[client] = f"C{index % 10}" if is_named else "C3" if is_attacker else "C0"
        label = f"{client}{' (attacker)' * is_attacker}" if is_named else "attacker" if is_attacker else "honest client"
        earned = list(accumulate(nets[number] / TOKEN for number in rounds))
        (lines[label],) = trend.plot(rounds, earned, "--" if is_attacker else "-", color=colours[client], linewidth=1)
    trend.legend(lines.values(), lines, fontsize="x-small", ncols=2, title="Client" if is_named else None)
    trend.set(xlabel="Round", ylabel="Tokens earned, without fees")
    for sums in bars:
        sums.bar(list(colours), [payouts.cluster_sizes[client] for client in colours], color=list(colours.values()))
        sums.set(xlabel="Client", ylabel="Sum of cluster sizes")
    for axes in (trend, *bars):
        axes.xaxis.get_major_locator().set_params(integer=True, min_n_ticks=1)
    ending = "" if outcome.is_finished else " (diverged)" if outcome.has_diverged else " (unfinished)"
    title = f"{outcome.plan.entry.title}, {condition.label}, seed {outcome.plan.seed}{ending}"
    figure.suptitle(title, fontsize="medium")
    return figure


def _add_legend(figure: Any, axes: Any) -> None:
    """Put the legend below the axes, where it hides no point."""
    labels = axes.get_legend_handles_labels()[1]
    columns = max(MAX_LEGEND_WIDTH // (max(map(len, labels)) + 6), 1)  # a line's sample is as wide as six characters
    figure.set_figheight(SIZE_INCHES[1] + 0.3 * ceil(len(labels) / columns))  # the axes keep their height
    axes.legend(loc="upper center", bbox_to_anchor=(0.5, -0.2), ncols=columns, frameon=False, columnspacing=1)


def _figure(panels: int = 1) -> Any:
    from matplotlib.figure import Figure

    return Figure(figsize=(panels * SIZE_INCHES[0], SIZE_INCHES[1]), layout="tight")


def _line_style(index: int) -> dict[str, Any]:
    """A method looks the same in all figures, and differs from the others without colour too."""
    marker, dashes = _MARKERS[index % len(_MARKERS)], _DASHES[index % len(_DASHES)]
    return {"color": f"C{index % 10}", "marker": marker, "linestyle": dashes}


def _axis_label(measure: Measure) -> str:
    return textwrap.fill(printable(measure.label), MAX_LABEL_WIDTH)


def _file_name(measure: Measure) -> str:
    return re.sub(r"\W", "-", measure.key)
