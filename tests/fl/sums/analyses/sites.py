"""Builds sites from arrays, and runs an analysis among them through the fixed-point ring."""

import numpy as np

from bflnode.fl.data.samples import LabelledData, Shard
from bflnode.fl.sums.analyses import analysis_engine
from bflnode.fl.sums.analyses.report import findings
from bflnode.fl.sums.analysis_registry import ANALYSIS_KINDS
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.ring import encode, total
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, TargetClass
from bflnode.fl.tables.schemas.schema import Schema


class Study:
    """Columns of text become categories. Numbers keep centre 0 and scale 1, the hardest case, unless `is_scaled`."""

    def __init__(self, columns, target, site, time=None, *, is_scaled=False):
        def number(name, values):
            scales = {"centre": float(np.nanmedian(values)), "scale": float(np.nanstd(values))} if is_scaled else {}
            return NumberColumn(name=name, **scales)

        entries, exact = [], []
        for name, values in columns.items():
            if values.dtype.kind == "U":
                levels = sorted(set(values.tolist()) - {""})
                entries.append(CategoryColumn(name=name, levels=tuple(levels)))
                exact.append(np.where(values == "", np.nan, np.searchsorted(levels, values)))
            else:
                entries.append(number(name, values))
                exact.append(values)
        is_numeric = target.dtype.kind == "f"
        names = () if is_numeric else ("no", "yes", "maybe")[: max(2, int(target.max()) + 1)]
        self.schema = Schema(
            target="outcome",
            columns=tuple(entries),
            classes=tuple(TargetClass(name=name, values=(name,)) for name in names),
            numeric_target=number("outcome", target) if is_numeric else None,
            time=None if time is None else number("days", time),
        )
        table = np.column_stack([*exact, target, np.full(len(target), np.nan) if time is None else time])
        self.shards = [self._shard(table[site == one]) for one in np.unique(site)]

    def _shard(self, exact):
        """All rows but the first are test rows. The inputs are right only for numeric columns."""
        inputs = np.nan_to_num(exact[:, None, None, :-2]).astype(np.float32)
        targets = exact[:, -2].astype(np.float32) if self.schema.numeric_target else None
        labels = (exact[:, -2] * (targets is None)).astype(np.int64)
        changes = np.zeros((len(exact), exact.shape[1] + 1), np.uint8)
        data = LabelledData(inputs, labels, self.schema.class_names, targets=targets, exact=exact, changes=changes)
        return Shard(data.take(np.arange(1)), data.take(np.arange(1, len(data))), schema=self.schema.to_bytes())

    def task(self, method, **settings):
        architecture = f"linear/1x1x{self.schema.features}/{len(self.schema.class_names)}"
        rounds = ANALYSIS_KINDS[method].rounds
        settings = {"rounds": rounds, "version": 2, "architecture_id": architecture, **settings}
        return SumTask(method=method, schema=self.schema.to_bytes(), **settings)

    def run(self, method, model=None, **settings):
        """The findings. Afterwards `starts`, `totals` and `states` have an entry for each round."""
        task = self.task(method, **settings)
        engine, state = analysis_engine(task), b""
        self.starts, self.totals, self.states = [], [], []
        for number in range(1, task.rounds + 1):
            start = RoundStart(number, model or {}, state)
            summed = total(
                (encode(engine.statistic(start, one).values).tobytes() for one in self.shards), engine.length
            )
            result = engine.advance(start, summed)
            state = result.state
            self.starts.append(start)
            self.totals.append(summed)
            self.states.append(state)
            if result.is_final:
                return findings(task, state)
        raise AssertionError("the last round must be final")


def patients(rows=300, seed=0):
    """Columns, deaths, sites and tied follow-up times of a trial at three sites with different base rates."""
    draw = np.random.default_rng(seed)
    site = np.arange(rows) % 3
    columns = {
        "age": draw.normal(60, 10, rows) + 3 * site,
        "arm": draw.choice(["control", "drug"], rows),
        "stage": draw.choice(["I", "II", "III"], rows),
    }
    hazard = np.exp(0.04 * (columns["age"] - 60) - 0.7 * (columns["arm"] == "drug") + 0.4 * site)
    death, censoring = draw.exponential(30 / hazard), draw.uniform(0, 70, rows)
    return columns, death < censoring, site, np.ceil(np.minimum(death, censoring))


def values_of(found, key):
    return np.array([term[key] for term in found["coefficients"]])
