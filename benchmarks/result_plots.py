"""The plots of docs/results.md."""

from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from statistics import fmean
from typing import Any

from matplotlib import pyplot

from .result_tables import (
    FULL_DATA,
    METHODS,
    PAPER_ROWS,
    TABLES,
    TOKEN,
    published,
    read_payouts,
    read_runs,
)


def draw_all() -> None:
    """Write the page's plots to benchmarks/stored."""
    pyplot.switch_backend("Agg")
    draw_beside_paper(TABLES / "bfln-full-data.png")
    draw_rewards(TABLES / "bfln-rewards.png", "bfln-rewards")
    draw_losses(TABLES / "wang-loss.png", ("wang-loss-cnn", "wang-loss-resnet"))


def draw_beside_paper(path: Path) -> None:
    """One column per dataset and model with all images: POST and GLOBAL by round, and the paper's figures as lines."""
    settings = defaultdict(list)
    for name, (setting, _) in FULL_DATA.items():
        if (TABLES / f"{name}.csv").exists():
            settings[setting] += [(name, method, seeds) for (method, _), seeds in read_runs(name).items()]
    figure, panels = pyplot.subplots(2, len(settings), figsize=(4.5 * len(settings), 7), sharex="col")
    for (setting, runs), column in zip(settings.items(), panels.T, strict=True):
        for name, method, seeds in runs:
            (rows,) = seeds.values()
            title, colour = METHODS[method], f"C{list(METHODS).index(method)}"
            for metric, axes in zip(("post", "global"), column, strict=True):
                points = {int(row["round"]): float(row[metric]) for row in rows if row[metric]}
                axes.plot([*points], [*points.values()], marker=".", color=colour, label=title)
                axes.set(ylabel=metric.upper())
            for accuracy in published(name, method):
                column[0].axhline(accuracy, color=colour, linestyle="--", label=f"paper: {PAPER_ROWS[method]}")
        column[0].set(title=setting)
        column[0].legend(fontsize="small")
        for axes in column:
            axes.set(xlabel="learning round")
            axes.xaxis.get_major_locator().set_params(integer=True)
            axes.tick_params(labelbottom=True)
    figure.tight_layout()
    save(figure, path)


def draw_losses(path: Path, names: Sequence[str]) -> None:
    """Mean loss over seeds by round, with one panel per experiment."""
    figure, panels = pyplot.subplots(1, len(names), figsize=(6 * len(names), 4), squeeze=False)
    for name, axes in zip(names, panels[0], strict=True):
        for (method, _), seeds in read_runs(name).items():
            rounds = [int(row["round"]) for row in next(iter(seeds.values()))]
            means = [fmean(float(rows[place]["loss"]) for rows in seeds.values()) for place in range(len(rounds))]
            axes.plot(rounds, means, marker=".", label=method)
        axes.xaxis.get_major_locator().set_params(integer=True)
        axes.set(xlabel="learning round", ylabel="training loss (nats)", title=name)
        axes.legend()
    save(figure, path)


def draw_rewards(path: Path, name: str) -> None:
    """BFLN's figure 2: rewards over rounds, and the sum of the sizes of a client's clusters; one row per method."""
    payouts = read_payouts(name)
    figure, panels = pyplot.subplots(len(payouts), 2, figsize=(12, 4 * len(payouts)), squeeze=False)
    for (method, clients), (trend, sums) in zip(payouts.items(), panels, strict=True):
        for client, rounds in sorted(clients.items()):
            earned = [sum(net for net, _ in rounds[: last + 1]) / TOKEN for last in range(len(rounds))]
            trend.plot(range(1, len(rounds) + 1), earned, linewidth=1, label=str(client))
        trend.xaxis.get_major_locator().set_params(integer=True)
        trend.set(xlabel="learning round", ylabel="tokens earned", title=f"{method}: reward")
        sums.bar(sorted(clients), [sum(size for _, size in clients[client]) for client in sorted(clients)])
        sums.set(xlabel="client", ylabel="sum of cluster sizes", title=f"{method}: cluster")
    save(figure, path)


def save(figure: Any, path: Path) -> None:
    """Write a plot the same way each time."""
    figure.savefig(path, dpi=90, bbox_inches="tight", metadata={"Software": None})
    pyplot.close(figure)
