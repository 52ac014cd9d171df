"""Whether the import and a logistic regression notice one site's spoilt outcome, on five tables with natural sites.

    python -m benchmarks.bad_exports imports DATA/exports
    python -m benchmarks.bad_exports analyses DATA/exports

`imports` drafts a dictionary at each site, and checks every other site's table against it: as it is, and with its
outcome reversed. `analyses` runs the engine of the nodes on all inputs, with an intercept per site. Seed 0 uses all
rows, and any other seed a random half of each site's. The tables were chosen before any run: do not tune on them.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import permutations
from pathlib import Path
from tempfile import TemporaryDirectory

import click
import numpy as np
import pandas as pd

from bflnode.consensus.chain.sum_terms import LATEST_VERSION
from bflnode.fl.analyses.report import findings
from bflnode.fl.analyses.staged.engine import StagedEngine
from bflnode.fl.analyses.staged.site_rules import SiteRules
from bflnode.fl.data.samples import EXACT_TARGET, LabelledData, Shard
from bflnode.fl.formulas.analysis_registry import ITERATIVE_ROUNDS
from bflnode.fl.sums.engine import RoundResult, RoundStart
from bflnode.fl.sums.ring import encode, total
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.checks.checking import checked
from bflnode.fl.tables.draft.draft_options import DraftOptions
from bflnode.fl.tables.draft.drafting import drafted
from bflnode.fl.tables.encoding import encoded
from bflnode.fl.tables.loading import read_site
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.values.table import Table
from bflnode.fl.tables.views.roles import dictionary_of

TABLES = ("chemistry", "poverty", "happiness", "searches", "earnings")

FAULT_SEEDS, HONEST_SEEDS = 2, 20
"""With each fault seed, every site has each fault in turn."""


def site_frames(path: Path) -> list[pd.DataFrame]:
    """Each site's rows, the largest site first."""
    frames = [rows.drop(columns="site") for _, rows in pd.read_csv(path, dtype=str).groupby("site")]
    return sorted(frames, key=len, reverse=True)


def as_table(frame: pd.DataFrame) -> Table:
    """Read the rows as an import does."""
    with TemporaryDirectory() as folder:
        frame.to_csv(file := Path(folder, "site.csv"), index=False)
        return read_site(file).table


def swap_questions(table: Table, dictionary: Schema) -> list[str]:
    """The columns whose codes the import takes for swapped."""
    return [one.column for one in checked(table, dictionary).findings if one.text.endswith("swapped?")]


def import_counts(frames: Sequence[pd.DataFrame]) -> Counter[str]:
    """Over all ordered pairs of sites, and over those in which the largest site drafts."""
    honest = [as_table(frame) for frame in frames]
    spoilt = [as_table(one.assign(outcome=one["outcome"].map({"yes": "no", "no": "yes"}))) for one in frames]
    dictionaries = [drafted(table, "").schema for table in honest]
    from_trial = dictionary_of(drafted(honest[0], "outcome").schema)
    counts = Counter[str]()
    for drafter, site in permutations(range(len(frames)), 2):
        cases = {"any drafter": dictionaries[drafter]}
        cases |= {} if drafter else {"largest drafts": dictionaries[0], "largest's trial": from_trial}
        for case, dictionary in cases.items():
            counts[f"{case}: sites"] += 1
            counts[f"{case}: reversed and asked"] += "outcome" in swap_questions(spoilt[site], dictionary)
            counts[f"{case}: honest and asked"] += bool(swap_questions(honest[site], dictionary))
    return counts


def with_labels(data: LabelledData, labels: np.ndarray) -> LabelledData:
    """The rows with another outcome."""
    assert data.exact is not None, "a table has exact values"
    exact = data.exact.copy()
    exact[:, EXACT_TARGET] = labels
    return replace(data, labels=labels, exact=exact)


def contradicting_sites(schema: Schema, sites: Sequence[LabelledData]) -> set[int] | None:
    """The sites that learn that they contradict the model; None if the analysis fails."""
    model, content = f"linear/1x1x{schema.features}/2", schema.to_bytes()
    task = SumTask(
        method="logistic", architecture_id=model, schema=content, rounds=ITERATIVE_ROUNDS, version=LATEST_VERSION
    )
    shards = [Shard(one.take(np.arange(1, len(one))), one.take(np.arange(1)), schema=content) for one in sites]
    engine, result, number, told = StagedEngine(task), RoundResult({}), 0, set[int]()
    while not result.is_final:
        start = RoundStart(number := number + 1, {}, result.state)
        sums = [engine.statistic(start, one, SiteRules(secret=bytes([at]))) for at, one in enumerate(shards)]
        told |= {at for at, one in enumerate(sums) if one.contradicted}
        result = engine.advance(start, total((encode(one.values).tobytes() for one in sums), engine.length))
    found = findings(task, result.state)
    if found["status"] != "finished":
        return None
    assert bool(told) == any(one["code"] == "contradicting-sites" for one in found["typed_notes"])
    return told


def analysis_cases(whole: Sequence[LabelledData]) -> Iterator[tuple[str, int | None, list[LabelledData]]]:
    """The fault, the site that has it, and all sites' rows."""
    for seed in range(HONEST_SEEDS):
        random = np.random.default_rng(seed)
        sites = [one.take(random.permutation(len(one))[: len(one) // 2]) if seed else one for one in whole]
        yield "honest", None, sites
        for at, own in enumerate(sites if seed < FAULT_SEEDS else ()):
            for fault, labels in (("reversed", 1 - own.labels), ("shuffled", random.permutation(own.labels))):
                yield fault, at, [*sites[:at], with_labels(own, labels), *sites[at + 1 :]]


def analysis_counts(frames: Sequence[pd.DataFrame]) -> Counter[str]:
    """By fault: the finished analyses, those with the note, and which sites are told."""
    schema = drafted(as_table(pd.concat(frames)), "outcome", options=DraftOptions(for_analysis=True)).schema
    counts = Counter[str]()
    for fault, faulty, sites in analysis_cases([encoded(as_table(frame), schema) for frame in frames]):
        if (told := contradicting_sites(schema, sites)) is None:
            counts[f"{fault}: failed"] += 1
            continue
        counts[f"{fault}: finished"] += 1
        counts[f"{fault}: with the note"] += bool(told)
        if faulty is not None:
            counts[f"{fault}: faulty site told"] += faulty in told
            counts[f"{fault}: another site told"] += bool(told - {faulty})
    return counts


@click.command()
@click.argument("part", type=click.Choice(["imports", "analyses"]))
@click.argument("folder", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option("--output", type=click.Path(dir_okay=False, path_type=Path), help="A JSON file for the counts.")
def main(part: str, folder: Path, output: Path | None) -> None:
    """Print the counts of one part, for each table in FOLDER."""
    count = import_counts if part == "imports" else analysis_counts
    table = pd.DataFrame({name: count(site_frames(folder / f"{name}.csv")) for name in TABLES}).fillna(0).astype(int)
    if output:
        table.to_json(output, indent=1)
    click.echo(table.assign(all=table.sum(axis=1)).sort_index().to_string())


if __name__ == "__main__":
    main()
