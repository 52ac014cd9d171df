"""Draws the scorecard: each case's scores, and the gains of bflnode and of pooling over training alone."""

from collections.abc import Iterator
from pathlib import Path

import pandas as pd
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from .cases import AUTO, BOTH_SIZES, CASES, DEFAULT, LARGE_CASES

GAIN, LOSS, INK, GREY, SHADE = "#1f6fc4", "#d1440a", "#1f2328", "#59636e", "#eef1f4"

TIE_POINTS = 0.1
"""A smaller gain or loss may not show in the rounded scores, so it gets neither colour."""

GROUPS = {
    "Small data: images and text": (CASES, ("images", "text")),
    "Small data: tables, differential privacy (ε = 2)": (CASES, ("table",)),
    "Large data: photographs and text, encoder": (LARGE_CASES, ("images", "text")),
    "Large data: tables, trees, no differential privacy": (LARGE_CASES, ("table",)),
}

SCORE_COLUMNS = {
    "alone": ("alone", 0.55),
    "served": ("bflnode", 0.69),
    "pooled": ("pooled", 0.83),
    "private": ("private\nlinear", 0.97),
}
"""Each score's title, and the position of its right edge in the left panel."""


def draw(path: Path, means: pd.DataFrame, metrics: dict[str, str]) -> None:
    """Write a PNG of both sizes. It is opaque, so that it also reads on a dark page.

    Args:
        path: the file to write.
        means: the result of `report.run_means`.
        metrics: the name of each case's metric.
    """
    runs = _shown_runs(means)
    lines = list(_lines(set(runs["case"])))
    figure = Figure(figsize=(9, 1.7 + 0.26 * len(lines)), facecolor="white", layout="constrained")
    numbers, bars = figure.subplots(1, 2, sharey=True, width_ratios=(1.35, 1))
    figure.get_layout_engine().set(wspace=0, w_pad=0)
    for row, name in enumerate(lines):
        if name in GROUPS:
            numbers.text(0, row + 0.1, name, weight="bold", color=INK, va="center")
            continue
        if BOTH_SIZES[name].only_confirms:
            for axes in (numbers, bars):
                axes.axhspan(row - 0.5, row + 0.5, color=SHADE, linewidth=0, zorder=0)
        own = runs[runs["case"] == name]
        colour = gain_colour(own["served"] - own["alone"])
        _write_scores(numbers, row, own, metrics[name], colour)
        _draw_gains(bars, row, own, colour)
    _label(numbers, bars, len(lines))
    figure.suptitle("Does bflnode beat training alone?", x=0, ha="left", weight="bold", size=13, color=INK)
    figure.supxlabel(
        "Small: each site's served model with default settings, on real nodes. "
        "Large: the global model of --architecture auto, in one process.\n"
        "* Sizes differ twentyfold, and the largest site is shown. "
        "Shaded: confirmation cases, on which no setting was chosen.\n"
        f"Means over {runs['split'].nunique()} splits; whiskers show the gain's standard deviation, "
        "within which it is a tie.",
        x=0, ha="left", size=9, color=GREY,
    )  # fmt: skip
    figure.savefig(path, dpi=130, bbox_inches="tight", pad_inches=0.2, metadata={"Software": None})


def _shown_runs(means: pd.DataFrame) -> pd.DataFrame:
    """A large case shows the result of `auto` as `served`, and that of the linear model as `private`."""
    default, auto = (means[means["variant"] == one] for one in (DEFAULT, AUTO))
    private = default.set_index(["case", "split"])["result"].rename("private")
    large = auto.assign(served=auto["result"]).join(private, on=["case", "split"])
    return pd.concat([default[default["case"].isin(list(CASES))], large])


def gain_colour(gains: pd.Series) -> str:
    """A mean within the splits' standard deviation is a tie."""
    gain = gains.mean()
    if abs(gain) < TIE_POINTS or abs(gain) < gains.std():
        return INK
    return GAIN if gain > 0 else LOSS


def _lines(measured: set[str]) -> Iterator[str]:
    """Each group's title, and then its cases."""
    for title, (cases, kinds) in GROUPS.items():
        if names := [name for name, case in cases.items() if case.kind in kinds and name in measured]:
            yield from (title, *names)


def _write_scores(axes: Axes, row: int, runs: pd.DataFrame, metric: str, colour: str) -> None:
    name = runs["case"].iloc[0]
    axes.text(0.03, row, name + "*" * BOTH_SIZES[name].has_unequal_sizes, color=INK, va="center")
    axes.text(0.24, row, f"{metric}, %", color=GREY, va="center", size=9)
    for column, (_, edge) in SCORE_COLUMNS.items():
        style = {"color": colour, "weight": "bold"} if column == "served" else {"color": INK}
        if column == "private":
            style = {"color": gain_colour(runs[column] - runs["alone"])}
        if runs[column].count():
            axes.text(edge, row, f"{runs[column].mean():.1f}", ha="right", va="center", **style)


def _draw_gains(axes: Axes, row: int, runs: pd.DataFrame, colour: str) -> None:
    gains = runs["served"] - runs["alone"]
    axes.barh(row, gains.mean(), height=0.62, color=colour)
    axes.errorbar(gains.mean(), row, xerr=gains.std(), color=INK, linewidth=0.8)
    axes.plot((runs["pooled"] - runs["alone"]).mean(), row, "D", color=INK, markerfacecolor="white", markersize=6)


def _label(numbers: Axes, bars: Axes, rows: int) -> None:
    numbers.set(xlim=(0, 1), ylim=(rows - 0.5, -1.2))
    numbers.set_axis_off()
    for title, edge in SCORE_COLUMNS.values():
        numbers.text(edge, -0.5, title, ha="right", va="bottom", weight="bold", color=INK)
    bars.axvline(0, color=INK, linewidth=1)
    bars.set_xlabel("points gained over training alone", color=INK)
    bars.xaxis.set_major_formatter(lambda value, _: f"{value:+g}" if value else "alone")
    bars.tick_params(left=False, labelleft=False, colors=INK)
    bars.spines[["left", "top", "right"]].set_visible(False)
    keys = (("s", GAIN, GAIN, "bflnode gains"), ("s", LOSS, LOSS, "bflnode loses"), ("D", INK, "white", "pooled data"))
    for marker, edge_colour, face_colour, title in keys:
        bars.plot([], [], marker, color=edge_colour, markerfacecolor=face_colour, label=title)
    bars.legend(loc="center right", labelcolor=INK, handletextpad=0.2, framealpha=1)
