"""Measures how often the leverage rule refuses the analyses of ordinary studies.

    python -m benchmarks.differencing FOLDER

FOLDER holds the public tables of `tabular_data`. A study is drawn at random: a description, one by a grouping column,
two adjusted models, an interaction, a model with a cut, a model per subgroup and a model in a subset. The rule accepts
a plan's analyses in their order, so the outcome is that of one task per analysis.
"""

import argparse
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from bflnode.fl.data.samples import Shard
from bflnode.fl.formulas.terms import quoted, value_text
from bflnode.fl.sums.analyses.differencing.leverage import rank
from bflnode.fl.sums.analyses.differencing.overlaps import Overlaps
from bflnode.fl.sums.analyses.differencing.row_sets import without_empty_cells
from bflnode.fl.sums.analyses.staged.engine import StagedEngine
from bflnode.fl.sums.analyses.staged.site_rules import SiteRules
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.plans.building import build_plan
from bflnode.fl.sums.ring import encode, total
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.columns import CategoryColumn
from bflnode.fl.tables.schemas.schema import Schema

from .tabular_data import SOURCES, load, split

TABLES = {
    "stroke": SOURCES["stroke-countries"],
    "housing": SOURCES["housing-value"],
    "heart": SOURCES["heart"],
    "pancreatitis": SOURCES["pancreatitis"],
    "lung": replace(SOURCES["lung"], min_rows=5),
}

MIN_GROUP = 0.1
"""A statistician forms subgroups only by a column whose levels each have this share of its values."""


def study(schema: Schema, values: np.ndarray, draw: np.random.Generator) -> Iterator[dict[str, Any]]:
    """The analyses of one study; `values` are the pooled rows."""
    present = {one.name: values[~np.isnan(values[:, at]), at] for at, one in enumerate(schema.columns)}
    usable = [one for one in schema.columns if len(present[one.name]) > 0.7 * len(values)]
    numbers = [one.name for one in usable if not isinstance(one, CategoryColumn) and len(set(present[one.name])) > 5]
    groups = {
        one.name: one.levels
        for one in usable
        if isinstance(one, CategoryColumn)
        and np.bincount(present[one.name].astype(int)).min() >= MIN_GROUP * len(present[one.name])
    }
    model = {"analysis": "linear" if schema.numeric_target else "logistic"}

    def adjusted(*terms: str, without: Sequence[str] = ()) -> dict[str, Any]:
        others = [quoted(one.name) for one in usable if one.name not in without]
        return model | {"formula": " + ".join([*terms, *draw.permutation(others)[: draw.integers(3, 7)]])}

    def cut(name: str) -> float:
        return float(f"{np.quantile(present[name], draw.choice([0.25, 0.5, 0.75])):.3g}")

    first, second = (draw.permutation(numbers).tolist() * 2)[:2]
    yield from ({"analysis": "describe"}, adjusted(), adjusted())
    yield adjusted(f"cut({quoted(first)}, {cut(first)})", without=[first])
    yield adjusted() | {"subset": f"{quoted(second)} >= {cut(second)}"}
    if groups:
        arm, other = (draw.permutation(list(groups)).tolist() * 2)[:2]
        partner = other if other != arm else second
        yield {"analysis": "describe", "by": arm}
        yield adjusted(f"{quoted(arm)} * {quoted(partner)}", without=[arm, partner])
        yield adjusted(without=[other]) | {"subset": f"{quoted(other)} == {value_text(groups[other][0])}"}
        yield adjusted(without=[arm]) | {"by": arm}


def outcome(schema: Schema, shards: Sequence[Shard], analyses: Sequence[dict[str, Any]]) -> tuple[int, int, int]:
    """The analyses that reach the rule, those that it refuses, and the rank of the study's row sets."""
    plan = build_plan(analyses, schema).to_bytes()
    task = SumTask(method="describe", architecture_id="", schema=schema.to_bytes(), rounds=25, version=2, plan=plan)
    engine, state = StagedEngine(task), b""
    for number in (1, 2, 3):
        start = RoundStart(number, {}, state)
        vectors = (encode(engine.statistic(start, one, SiteRules(secret=b"0")).values).tobytes() for one in shards)
        state = engine.advance(start, total(vectors, engine.length)).state
    (_, running, pooled), states = engine.overlap_step(state), engine.read_state(state).analyses
    check = engine.check
    assert isinstance(check, Overlaps)
    assert pooled is not None
    refused = {at for one in shards for at in check.objections(pooled, one, states, 5)}
    sets = np.hstack([check.masks(without_empty_cells(one, check.columns)) for one in shards])[check.summed(states)]
    return len(running), len(refused), rank(sets.astype(float) @ sets.T)


def main() -> None:
    """Print a row for each table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--studies", type=int, default=20, help="Studies per table, with the seeds from 0.")
    parser.add_argument("--tables", nargs="+", default=list(TABLES), choices=list(TABLES))
    options = parser.parse_args()
    print("| table | rows | sites | analyses | refused | studies with a refusal | largest rank |")
    for name in options.tables:
        schema, sites = load(options.folder, TABLES[name], exact=True)
        shards = [replace(one, schema=schema.to_bytes()) for one in split(sites, 0)]
        values = np.concatenate([one.exact for one in sites if one.exact is not None])
        studies = (list(study(schema, values, np.random.default_rng(seed))) for seed in range(options.studies))
        reached, refused, ranks = np.transpose([outcome(schema, shards, one) for one in studies])
        cells = (name, len(values), len(sites), reached.sum(), refused.sum(), np.count_nonzero(refused), ranks.max())
        print("|", " | ".join(map(str, cells)), "|", flush=True)


if __name__ == "__main__":
    main()
