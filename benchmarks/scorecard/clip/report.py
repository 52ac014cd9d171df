"""Pairs the runs by consortium and seed, and formats each study's table. Losses are in points."""

from collections.abc import Callable, Iterable

import pandas as pd

from benchmarks.result_tables import estimate, table

from .studies import CONSORTIA, DEFAULT, NO_FAULT, Key

COUNTS = ["honest_updates", "honest_left_out", "honest_clipped", "clipped_rounds"]
COLUMNS = [*Key._fields, "result", "received", "lowest_pay", "faulty_pay", *COUNTS, "cpu_s", "commit"]


def select(runs: pd.DataFrame, keys: Iterable[Key]) -> pd.DataFrame:
    return pd.DataFrame(dict.fromkeys(keys).keys()).merge(runs, on=list(Key._fields))


def with_losses(runs: pd.DataFrame, reference: str | None = None) -> pd.DataFrame:
    """Add the losses against the run without a fault: under the rules `reference`, or else under the run's own."""
    honest, pairing = runs[runs["fault"] == NO_FAULT], ["consortium", "seed"]
    if reference is None:
        pairing.append("rules")
    else:
        honest = honest[honest["rules"] == reference]
    paired = runs.merge(honest[[*pairing, "result", "received"]], on=pairing, suffixes=("", "_honest"))
    return paired.assign(
        loss=(paired["result_honest"] - paired["result"]).round(2),
        received_loss=(paired["received_honest"] - paired["received"]).round(2),
    )


def _loss(losses: pd.Series) -> str:
    """The mean, its standard error, and the worst run."""
    return f"{estimate(list(losses), 'z.2f')} ({losses.max():z.1f})"


def _percent_clipped(runs: pd.DataFrame) -> str:
    return f"{100 * runs['honest_clipped'].sum() / runs['honest_updates'].sum():.1f} %"


def _left_out(runs: pd.DataFrame) -> str:
    return f"{runs['honest_left_out'].sum()} of {runs['honest_updates'].sum()}"


def _by_rules(runs: pd.DataFrame) -> str:
    titles, lines = list(runs["rules"].unique()), []
    for (consortium, fault), own in runs.groupby(["consortium", "fault"], sort=False):
        losses = [own.loc[own["rules"] == rules, "loss"] for rules in titles]
        lines.append(
            [consortium, fault, str(own["seed"].nunique()), *(_loss(one) if len(one) else "-" for one in losses)]
        )
    honest = runs[runs["fault"] == NO_FAULT]
    clipped = [_percent_clipped(honest[honest["rules"] == rules]) for rules in titles]
    return table(
        ["consortium", "fault", "seeds", *titles], [*lines, ["honest updates clipped", NO_FAULT, "", *clipped]]
    )


def fault_table(runs: pd.DataFrame) -> str:
    return _by_rules(with_losses(runs))


def advice_table(runs: pd.DataFrame) -> str:
    """All losses are against the default settings without a fault."""
    lines = []
    for names, own in with_losses(runs, DEFAULT).groupby(["consortium", "rules", "fault"]):
        pay = [f"{own[column].mean():.2f}".replace("nan", "-") for column in ("faulty_pay", "lowest_pay")]
        lines.append([*names, str(len(own)), _loss(own["loss"]), _loss(own["received_loss"]), *pay, _left_out(own)])
    titles = ["consortium", "settings", "fault", "seeds", "global model's loss", "received models' loss"]
    return table([*titles, "faulty pay", "lowest honest pay", "honest updates left out"], lines)


def fault_rows(runs: pd.DataFrame) -> pd.DataFrame:
    """A row for each run with a fault, for the table of faults against all kinds of task."""
    faulty = with_losses(runs).query("fault != @NO_FAULT")
    consortia = [CONSORTIA[name] for name in faulty["consortium"]]
    rows = faulty.assign(
        kind=[one.kind for one in consortia],
        sites=[one.sites for one in consortia],
        data=[one.layout.data.partition("-")[0] for one in consortia],
        fault=faulty["fault"].str.removesuffix("-once"),
        rounds=faulty["fault"].str.endswith("-once").map({True: "one", False: "all"}),
    )
    names = ["kind", "sites", "fault", "rounds", "data", "seed"]
    return rows[[*names, "loss", "faulty_pay", "honest_left_out", "honest_updates", "commit"]].sort_values(names)


TABLES: dict[str, Callable[[pd.DataFrame], str]] = {
    "faults": fault_table,
    "advice": advice_table,
}
