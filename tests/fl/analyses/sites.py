"""Builds sites from arrays, and runs an analysis among them through the fixed-point ring."""

from dataclasses import replace

import numpy as np

from bflnode.consensus.chain.sum_terms import LATEST_VERSION
from bflnode.fl.analyses import analysis_engine
from bflnode.fl.analyses.layout import unpack
from bflnode.fl.analyses.report import findings
from bflnode.fl.analyses.staged.site_rules import SiteRules
from bflnode.fl.analyses.staged.state import TaskState
from bflnode.fl.data.samples import LabelledData, Shard
from bflnode.fl.engines import stages_of
from bflnode.fl.formulas.analysis_registry import ANALYSIS_KINDS
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.ring import encode, total
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn, TargetClass
from bflnode.fl.tables.schemas.schema import Schema


class Study:
    """Columns of text become categories. Numbers keep centre 0 and scale 1, the hardest case, unless `is_scaled`."""

    rules = ()
    version = LATEST_VERSION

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
        settings = {"rounds": rounds, "version": self.version, "architecture_id": architecture, **settings}
        return SumTask(method=method, schema=self.schema.to_bytes(), **settings)

    def run(self, method, model=None, **settings):
        """The findings of one analysis; see `run_task`."""
        return self.run_task(self.task(method, **settings), model)

    def run_task(self, task, model=None):
        """The findings. `rules` may be set to a dict of `SiteRules` by the site's index.

        Afterwards `starts`, `totals` and `task_states` have an entry for each round, stages included. `states` has the
        first analysis' state after each of its own rounds, and `objections` each site's reasons.
        """
        engine, state = analysis_engine(task), b""
        self.starts, self.totals, self.task_states = [], [], []
        self.objections, self.contradicted = [[] for _ in self.shards], [[] for _ in self.shards]
        for number in range(1, task.rounds + stages_of(task) + 1):
            start = RoundStart(number, model or {}, state)
            summed = total((self._vector(engine, start, site) for site in range(len(self.shards))), engine.length)
            result = engine.advance(start, summed)
            state = result.state
            self.starts.append(start)
            self.totals.append(summed)
            self.task_states.append(state)
            if result.is_final:
                self.states = self.task_states if task.version == 1 else _own_rounds(self.task_states)
                return findings(task, state)
        raise AssertionError("the last round must be final")

    def sent(self, task, rounds, index=0):
        """The sums of an analysis after this many of its own rounds, in the last run."""
        engine = analysis_engine(task)
        member, first = engine.members[index], sum(one.length + 1 for one in engine.members[:index])
        done = rounds + (member.extra_stages() if rounds else 1)
        return unpack(member.single.layout(rounds), self.totals[done].values[first : first + member.length])

    def _vector(self, engine, start, site):
        rules = replace(dict(self.rules).get(site, SiteRules()), secret=f"site {site}".encode(), position=site)
        statistic = engine.statistic(start, self.shards[site], *([rules] if engine.task.version > 1 else []))
        self.objections[site] += statistic.objections
        self.contradicted[site] += getattr(statistic, "contradicted", ())  # releases run this file too
        return encode(statistic.values).tobytes()


def _own_rounds(task_states):
    first = {}
    for state in task_states:
        own = TaskState.from_bytes(state).analyses[0]
        first.setdefault((own.rounds, own.status), own.to_bytes())
    return [state for key, state in first.items() if key != (0, "running")]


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
