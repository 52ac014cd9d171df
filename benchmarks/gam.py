"""Compare the private additive model `gam` with the private linear model, DP-EBM and pooled training.

\b
    python -m benchmarks.prepare_data SOURCES FOLDER scorecard large gam
    python -m benchmarks.gam FOLDER

FOLDER also needs `tables/adult.csv.gz` and `tables/diabetes-130.csv.gz`. Each finished run is stored at once, so the
same command resumes. Every site adds its full noise at epsilon 2, and trains on four fifths of its rows. Scores are
AUC, accuracy or R², times 100, on rows that no site holds, as a mean over the sites' distributions.

\b
Parts:
    large   the global models in one process, and the better of scikit-learn's linear model and boosting on all rows
    small   the global models, and the model that the first site chooses to serve
    risk    the mean predicted risk where persons have several rows; `large` also records it
    ebm     interpret's DP-EBM with the noise of the sites' sum and exact ranges; needs `pip install interpret-core`
    nodes   trials of 30,000 rows on five real nodes, and the same sites in one process with other noise
    scale   a trial of 300,000 rows, which are drawn with replacement

The tables in FOLDER/gam only confirm: choose no constant by their scores.
"""

import platform
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryDirectory

import click
import numpy as np
import pandas as pd
from scipy.special import softmax

from benchmarks import tabular_network, trial_cost
from benchmarks.result_tables import case_title, estimate, median_range
from benchmarks.result_tables import table as markdown
from benchmarks.scorecard import nodes, references, scores, serving
from benchmarks.scorecard.__main__ import current_commit, use_one_thread
from benchmarks.scorecard.cases import (
    CASES,
    DEFAULT,
    LARGE_CASES,
    SPLITS,
    Case,
    Dataset,
    Split,
    load,
    partition,
    training_and_test,
)
from benchmarks.scorecard.large import served_model, table_task
from bflnode.fl.data.samples import LabelledData, Shard, concatenated, save_shard
from bflnode.fl.dp.accounting import cost_at, epsilon_at
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.gam import GAM, cells
from bflnode.fl.models.model_file import read_model
from bflnode.fl.sums.gam.budget import DEFAULT_ROUNDS
from bflnode.fl.sums.gam.engine import gam_engine
from bflnode.fl.sums.table_outputs import OUTPUTS
from bflnode.fl.sums.task import MEAN_KEEPING_VERSION, SumTask
from bflnode.fl.tables.gam_columns import gam_columns
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import Tensors, parse
from bflnode.storage.durable import atomic_file

CONFIRMATION = {"shoppers": 1900, "churn": 1100, "beans": 2100, "homes": 3300, "power": 1500}
"""Rows per site. These tables were named before the first run."""

LARGE = {name: case for name, case in LARGE_CASES.items() if case.kind == "table"} | {
    name: Case("table", f"gam/{name}.csv", "random", sizes=(rows,) * 5) for name, rows in CONFIRMATION.items()
}
SMALL = {name: case for name, case in CASES.items() if case.kind == "table"} | {
    name: Case("table", f"gam/{name}.csv", "random", samples=200, sites=5) for name in CONFIRMATION
}
REPEATED = {
    "readmissions": Case("table", "tables/diabetes-130.csv.gz", "natural", sizes=(16000,) * 5),
    "deaths": Case("table", "tables/diabetes-130.csv.gz", "natural", sizes=(8000,) * 5),
}
"""Hospital stays, of which a patient can have many. Eight thousand per site give about 500 deaths in training."""

ADULT = {"adult": Case("table", "tables/adult.csv.gz", "random", sizes=(6000,) * 5)}
PARTS = {
    "large": LARGE,
    "small": SMALL,
    "risk": REPEATED,
    "ebm": {name: LARGE[name] for name in ("bikes", "stroke", "shoppers", "churn", "homes", "power")},
    "nodes": ADULT,
    "scale": ADULT,
}

MODELS, DELTA, NOISE_DRAWS, SCALE = ("linear", GAM), 1e-5, 8, 10
DIED_IN_HOSPITAL = 11
"""The code in the diabetes table's column `discharge_disposition_id`."""

RUN = ["part", "case", "split"]
COLUMNS = [*RUN, "model", "points", "served", "events", "rate", "risk", "cpu_s", "memory_mib", "commit"]
Row = dict[str, str | float]


@dataclass(frozen=True, slots=True)
class Table:
    """A split, with all its rows encoded by the schema that a trial drafts. Sites' files are in `scratch/sites`."""

    case: Case
    split: Split
    schema: Schema
    data: LabelledData
    scratch: Path

    def shards(self, sites: Sequence[np.ndarray] = ()) -> list[Shard]:
        parts = map(training_and_test, sites or self.split.sites.values())
        return [Shard(*map(self.data.take, rows), schema=self.schema.to_bytes()) for rows in parts]

    def network(self, name: str) -> str:
        return f"{name}/1x1x{self.schema.features}/{self.data.classes}"

    def ordered(self, outputs: np.ndarray) -> np.ndarray:
        return nodes.in_class_order(outputs, self.schema.class_names, self.split.data.classes)

    def outputs(self, name: str, model: Tensors, rows: np.ndarray) -> np.ndarray:
        return self.ordered(OUTPUTS[name](model, self.data.inputs[rows]))

    def points(self, outputs: np.ndarray, sites: int | None = None) -> float:
        """The mean score of outputs for the outside rows, on the distributions of the first sites, or of all."""
        metric, targets = scores.metric_name(self.case, self.split), self.split.data.targets[self.split.outside]
        return float(np.mean([scores.points(metric, targets, outputs, one) for one in self.split.weights[:sites]]))


def load_dataset(name: str, case: Case, folder: Path) -> Dataset:
    """In the diabetes table, the index identifies the patient, and all stays of a patient have one site."""
    if name in REPEATED:
        table = pd.read_csv(folder / case.file, index_col="patient_nbr", low_memory=False)
        table = table.drop(columns=["encounter_id", "diag_1", "diag_2", "diag_3"])
        is_event = table.pop("readmitted") == "<30"
        if name == "deaths":
            is_event = table.pop("discharge_disposition_id") == DIED_IN_HOSPITAL
        return Dataset(table, is_event.to_numpy(int), ("no", "yes"), pd.factorize(table.index)[0] % len(case.sizes))
    if name in ADULT:
        table = pd.read_csv(folder / case.file, skipinitialspace=True).dropna(subset="income")
        return Dataset(table.drop(columns="income"), (table["income"] == ">50K").to_numpy(int), ("no", "yes"), None)
    return load(case, folder)


def encoded_table(case: Case, split: Split, scratch: Path, *, has_persons: bool = False) -> Table:
    nodes.write_sites(split, scratch / "sites")
    _, schema, data = table_task(split, {}, scratch)
    units = split.data.inputs.index.to_numpy(np.uint64) if has_persons else None
    return Table(case, split, schema, replace(data, units=units), scratch)


def train(name: str, table: Table, shards: Sequence[Shard], seed: int) -> Tensors:
    """The global model of a task with default settings."""
    if name == GAM:
        task = SumTask(
            method=GAM,
            architecture_id=table.network(GAM),
            schema=table.schema.to_bytes(),
            rounds=DEFAULT_ROUNDS,
            is_private=True,
            version=MEAN_KEEPING_VERSION,
        )
        numbers = range(1, DEFAULT_ROUNDS + 1)
        results = tabular_network.run_rounds(gam_engine(task), shards, "local", seed, numbers, tabular_network.EPSILON)
    else:
        results = tabular_network.run_task(table.schema, shards, "local", seed)
    return deque(results, maxlen=1)[0].model


def global_scores(name: str, table: Table, model: Tensors) -> Row:
    """With two classes, the rate and the mean risk are over all of the sites' rows, and `events` is in training."""
    split = table.split
    row: Row = {"model": name, "points": table.points(table.outputs(name, model, split.outside))}
    if len(split.data.classes) == 2:
        rows = np.concatenate(list(split.sites.values()))
        rare = np.bincount(split.data.targets[rows]).argmin()
        is_event = split.data.targets == rare
        row["events"] = sum(is_event[training_and_test(own)[0]].sum() for own in split.sites.values())
        row["rate"] = 100 * is_event[rows].mean()
        row["risk"] = 100 * softmax(table.outputs(name, model, rows), axis=1)[:, rare].mean()
    return row


def served_points(name: str, table: Table, model: Tensors) -> float:
    """The score of the model that the first site's own job chooses: global, personalised or local-only."""
    shard, file = table.shards()[0], table.scratch / "site.npz"
    if not file.exists():  # an unchanged file keeps its cached baseline
        save_shard(file, shard)
    job = serving.table_job(table.network(name), model, file)
    _, outputs = served_model(job, shard, table.data.inputs[table.split.outside])
    return table.points(table.ordered(outputs), sites=1)


def private_models(table: Table, seed: int, *, serves: bool) -> Iterator[Row]:
    for name in MODELS:
        model = train(name, table, table.shards(), seed)
        yield global_scores(name, table, model) | ({"served": served_points(name, table, model)} if serves else {})


def pooled_models(table: Table, cache: Path) -> Iterator[Row]:
    """As in the scorecard, they also train on the rows that sites hold out, and get a natural site as an input."""
    data, rows = table.split.data, np.concatenate(list(table.split.sites.values()))
    inputs = pd.get_dummies(data.inputs).to_numpy(float)
    if data.origins is not None:
        inputs = np.column_stack([inputs, pd.get_dummies(data.origins).to_numpy(float)])
    for fit in (references.linear, references.boosting):
        found = references.cached(
            cache, fit, inputs[rows], data.targets[rows], len(data.classes), inputs[table.split.outside]
        )
        yield {"model": f"pooled {fit.__name__}", "points": table.points(found)}


def explainable_boosting(table: Table, seed: int) -> Row:
    """DP-EBM on the joined training rows. Its epsilon gives the variance that the sites' noise adds up to."""
    from interpret.privacy import DPExplainableBoostingClassifier, DPExplainableBoostingRegressor

    columns, joined = gam_columns(table.schema), concatenated([shard.train for shard in table.shards()])

    def values(inputs: np.ndarray) -> np.ndarray:
        found = zip(columns, table.schema.parts, cells(columns, inputs), strict=True)
        return np.column_stack([cell if one.levels else inputs[:, 0, 0, part.start] for one, part, cell in found])

    inputs, new = values(joined.inputs), values(table.data.inputs[table.split.outside])
    options = {
        "feature_types": ["nominal" if column.levels else "continuous" for column in columns],
        "privacy_bounds": np.column_stack([inputs.min(axis=0), inputs.max(axis=0)]),
        "epsilon": epsilon_at(cost_at(tabular_network.EPSILON, DELTA) / len(table.split.sites), DELTA),
        "delta": DELTA,
        "random_state": seed,
        "n_jobs": 1,
    }
    if (targets := joined.targets) is None:
        outputs = np.log(DPExplainableBoostingClassifier(**options).fit(inputs, joined.labels).predict_proba(new))
    else:
        bounds = {"privacy_target_min": float(targets.min()), "privacy_target_max": float(targets.max())}
        outputs = DPExplainableBoostingRegressor(**bounds, **options).fit(inputs, targets).predict(new)[:, None]
    return {"model": "DP-EBM", "points": table.points(table.ordered(outputs))}


def trial(name: str, scratch: Path, *options: str, program: Path | None = None) -> Row:
    """The cost of a trial on the files in `scratch/sites`, whose homes stay in `scratch/name`."""
    cost = trial_cost.measure(
        ["--sites", str(scratch / "sites"), "--outcome", "outcome", *options], scratch / name, program
    )
    return {"model": name, "cpu_s": cost["cpu_s"], "memory_mib": cost["memory_mib"]}


def real_nodes(table: Table, seed: int, program: Path | None) -> Iterator[Row]:
    """Nodes choose their test rows by a secret key, so each run in one process also holds out other rows."""
    scratch, file = table.scratch, table.scratch / "result.safetensors"
    yield trial("linear", scratch, "--architecture", "linear", program=program)
    cost = trial(GAM, scratch, "--architecture", GAM)
    export = ["model", "export", "--home", str(scratch / GAM / "site0"), "--which", "global", "-o", str(file)]
    nodes.run_command(export, scratch / "export.log")
    model = parse(read_model(file.read_bytes())[0], architecture(table.network(GAM)).table)
    yield cost | global_scores(GAM, table, model)
    yield trial("trees", scratch, "--architecture", "auto")
    for draw in range(seed * NOISE_DRAWS, (seed + 1) * NOISE_DRAWS):
        shards = table.shards([np.random.default_rng(draw).permutation(rows) for rows in table.split.sites.values()])
        yield global_scores(GAM, table, train(GAM, table, shards, draw)) | {"model": "one process"}


def enlarged(split: Split, seed: int) -> Split:
    """Sites with `SCALE` times their rows. Adult's sampling weight is redrawn, so that no row repeats."""
    generator = np.random.default_rng(seed)
    drawn = np.concatenate([generator.choice(rows, SCALE * len(rows)) for rows in split.sites.values()])
    data = split.data.take(drawn)
    inputs = data.inputs.assign(fnlwgt=generator.permutation(data.inputs["fnlwgt"].to_numpy()))
    sites = dict(zip(split.sites, np.split(np.arange(len(drawn)), len(split.sites)), strict=True))
    return replace(split, data=replace(data, inputs=inputs), sites=sites)


def measure(run: tuple[str, str, int], folder: Path, scratch: Path, program: Path | None = None) -> list[Row]:
    part, name, seed = run
    case = PARTS[part][name]
    split = partition(case, load_dataset(name, case, folder), seed)
    if part == "scale":
        nodes.write_sites(enlarged(split, seed), scratch / "sites")
        return [trial(GAM, scratch, "--architecture", GAM)]
    table = encoded_table(case, split, scratch, has_persons=name in REPEATED)
    if part == "nodes":
        return list(real_nodes(table, seed, program))
    if part == "ebm":
        return [explainable_boosting(table, seed)]
    pooled = pooled_models(table, folder / "scorecard" / "references") if part == "large" else ()
    return [*private_models(table, seed, serves=part == "small"), *pooled]


def read_rows(output: Path) -> pd.DataFrame:
    return pd.read_csv(output, dtype={"commit": str}) if output.exists() else pd.DataFrame(columns=COLUMNS)


def store(output: Path, rows: pd.DataFrame) -> None:
    with atomic_file(output) as file:
        file.write(rows.reindex(columns=COLUMNS).to_csv(index=False, float_format="%.6g").encode())


def by_model(rows: pd.DataFrame, parts: Sequence[str], column: str) -> pd.DataFrame:
    """A figure by case and split, with a column for each model."""
    return rows[rows["part"].isin(parts)].pivot_table(column, ["case", "split"], "model", sort=False)


def title(name: str) -> str:
    return case_title(name, is_tuned=name not in CONFIRMATION)


def large_table(rows: pd.DataFrame) -> str:
    lines = []
    for name, points in by_model(rows, ("large", "ebm"), "points").groupby("case", sort=False):
        means = points.mean()
        means["pooled"] = means.filter(like="pooled").max()
        shown = ("-" if np.isnan(one) else f"{one:.1f}" for one in means.reindex(["linear", "DP-EBM", GAM, "pooled"]))
        gains = points.reindex(columns=MODELS).diff(axis=1)[GAM].dropna()
        lines.append([title(name), *shown, estimate(gains) if len(gains) else "-"])
    return markdown(["case", "linear", "DP-EBM", "`gam`", "pooled, no noise", "`gam` - linear"], lines)


def gain_table(rows: pd.DataFrame, scorecard: pd.DataFrame) -> str:
    """The lead over training alone. `scorecard` has the `run_means` of the same splits, over all sites."""
    points = by_model(rows, ("large",), "points")[GAM]
    alone = scorecard[scorecard["variant"] == DEFAULT].set_index(["case", "split"])["alone"]
    lines = [
        [title(name), f"{alone[name].mean():.1f}", estimate(points[name] - alone[name])]
        for name in LARGE
        if name in LARGE_CASES
    ]
    return markdown(["case", "alone, no noise", "gain of `gam`"], lines)


def small_table(rows: pd.DataFrame) -> str:
    """In the last row, each split is first averaged over the cases."""
    lines: dict[str, list[str]] = {}
    for column in ("points", "served"):
        points = by_model(rows, ("small",), column)
        parts = {title(name): own for name, own in points.groupby("case", sort=False)}
        for name, own in (parts | {"mean": points.groupby("split").mean()}).items():
            lines.setdefault(name, [name]).extend([f"{own['linear'].mean():.1f}", estimate(own[GAM] - own["linear"])])
    titles = ["case", "global model: linear", "`gam` - linear", "served model: linear", "`gam` - linear"]
    return markdown(titles, list(lines.values()))


def risk_table(rows: pd.DataFrame) -> str:
    """The mean predicted risk over the true rate, as a range over the splits."""
    lines = []
    for name, own in rows[rows["part"].isin(("large", "risk"))].dropna(subset="risk").groupby("case", sort=False):
        ratios = [(own["risk"] / own["rate"])[own["model"] == model] for model in MODELS]
        facts = [title(name), f"{own['events'].mean():,.0f}", f"{own['rate'].mean():.1f}"]
        lines.append([*facts, *(f"{one.min():.2f} to {one.max():.2f}" for one in ratios)])
    return markdown(["case", "events in training", "true rate, %", "risk ratio: linear", "risk ratio: `gam`"], lines)


def trial_table(rows: pd.DataFrame) -> str:
    lines = []
    for (part, model), own in rows.dropna(subset="cpu_s").groupby(["part", "model"], sort=False):
        size = sum(ADULT["adult"].sizes) * (SCALE if part == "scale" else 1)
        costs = median_range(own["cpu_s"], ".0f"), median_range(own["memory_mib"] / 1024, ".1f")
        lines.append([f"`{model}`", f"{size:,}", str(len(own)), *costs])
    return markdown(["model", "rows", "runs", "CPU, s", "peak memory, GiB"], lines)


def agreement_table(rows: pd.DataFrame) -> str:
    points = rows[rows["part"] == "nodes"].groupby("model")["points"]
    lines = [
        [where, str(points.count()[model]), median_range(points.get_group(model), ".2f")]
        for model, where in {GAM: "on real nodes", "one process": "in one process"}.items()
    ]
    return markdown(["`gam` on `adult`", "runs", "AUC: median (range)"], lines)


def summary(rows: pd.DataFrame) -> str:
    sections = (
        ("Tables of at least 5,000 rows", {"large", "ebm"}, large_table),
        ("Small tables", {"small"}, small_table),
        ("Calibration", {"large", "risk"}, risk_table),
        ("Trials on five nodes", {"nodes", "scale"}, trial_table),
        ("Real nodes and one process", {"nodes"}, agreement_table),
    )
    found = [f"## {heading}\n\n{section(rows)}" for heading, parts, section in sections if parts & set(rows["part"])]
    return "\n\n".join([*found, "± is the standard error over splits. A dagger marks a table that served for tuning."])


def processor() -> str:
    info = Path("/proc/cpuinfo")
    names = [line for line in info.read_text().splitlines() if line.startswith("model name")] if info.exists() else []
    return names[0].partition(": ")[2] if names else platform.machine()


@click.command(help=__doc__, context_settings={"max_content_width": 120})
@click.argument("folder", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option("--part", "parts", multiple=True, type=click.Choice(list(PARTS)), help="Run this part; repeatable.")
@click.option(
    "--case",
    "names",
    multiple=True,
    type=click.Choice(list(LARGE | SMALL | REPEATED | ADULT)),
    help="Run this table; repeatable.",
)
@click.option("--split", "seeds", multiple=True, type=click.IntRange(0), help="Run this split; repeatable.")
@click.option(
    "--linear-program",
    type=click.Path(exists=True, dir_okay=False, resolve_path=True, path_type=Path),
    help="Another version's `bflnode`, which runs the trials of the linear model.",
)
@click.option(
    "--output",
    type=click.Path(dir_okay=False, path_type=Path),
    help="CSV file for the runs. Default: FOLDER/gam-runs.csv.",
)
def main(
    folder: Path,
    *,
    parts: tuple[str, ...],
    names: tuple[str, ...],
    seeds: tuple[int, ...],
    linear_program: Path | None,
    output: Path | None,
) -> None:
    output = output or folder / "gam-runs.csv"
    if output.suffix != ".csv":
        raise click.UsageError(f"--output is {output}: give a name that ends in .csv")
    stored, commit = set(read_rows(output)[RUN].itertuples(index=False, name=None)), current_commit()
    runs = [
        (part, name, seed)
        for part in parts or PARTS
        for seed in seeds or SPLITS
        for name in PARTS[part]
        if (not names or name in names) and (part, name, seed) not in stored
    ]
    files = {PARTS[part][name].file for part, name, _ in runs}
    if missing := sorted(file for file in files if not (folder / file).exists()):
        raise click.UsageError(f"{folder} lacks {', '.join(missing)}: see the datasets in benchmarks/README.md")
    for number, run in enumerate(runs, 1):
        click.echo(f"Run {number} of {len(runs)}: part {run[0]}, {run[1]}, split {run[2]}", err=True)
        with TemporaryDirectory() as scratch:
            found = pd.DataFrame(measure(run, folder, Path(scratch), linear_program))
        store(output, pd.concat([read_rows(output), found.assign(**dict(zip(RUN, run, strict=True)), commit=commit)]))
    if output.exists():
        click.echo(summary(read_rows(output)))


if __name__ == "__main__":
    use_one_thread()
    main()
