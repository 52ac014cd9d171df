"""Store the finished steps of `benchmarks.evidence`, and write the manual's tables and pictures from them.

\b
    python -m benchmarks.evidence_pages OUTPUT
    python -m benchmarks.evidence_pages OUTPUT --replace
    python -m benchmarks.evidence_pages

OUTPUT's finished steps are added to benchmarks/stored/evidence. A copy of that folder is a valid OUTPUT, from which the
measured commit resumes, also on another machine. A block of a page is written once all of its steps are stored; the
command names the missing ones. Afterwards, check the prose around each changed table.
"""

import json
import shutil
import textwrap
import tomllib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import click
import pandas as pd

from benchmarks import amounts, economy, evidence_tables, fault_tables, free_riders, gam, result_plots, sampled_clients
from benchmarks.evidence import ROOT, STEPS, selected_steps
from benchmarks.evidence_runner import DONE, RECORD, Record, Step, git, read_record, state
from benchmarks.evidence_tables import Folders
from benchmarks.result_tables import EVIDENCE, TABLES, beside_paper, table, written
from benchmarks.scorecard import group_report, large_report, report
from benchmarks.scorecard.cases import CASES, LARGE_CASES
from benchmarks.scorecard.grid import report as grid

PAGES = [
    ROOT / name
    for name in (
        "docs/results.md",
        "docs/explanation/performance.md",
        "docs/internals/papers.md",
        "benchmarks/faults.md",
    )
]

RESULTS = {
    "scorecard": "scorecard.csv",
    "groups": "groups/runs/evidence/*.json",
    "gam": "gam.csv",
    "grid": "grid.csv",
    "pay": "pay-by-size.csv",
    "faults": "runs.csv",
    "rivals": "baselines-*.csv",
    "papers": "stored/*.csv",
    "wide-area": "results.jsonl",
}
"""The result files of each group of steps that has no result.json."""

LOCAL_KEYS = ("command", "pid")
"""An attempt's facts that only hold on its machine. The measured commit has the command without its paths."""


def result_files(folder: Path, step: str) -> list[Path]:
    pattern = RESULTS.get(step.partition("/")[0], "result.json")
    if not (files := sorted(folder.glob(pattern))):
        raise click.ClickException(f"{step} is recorded as done, but {folder} has no {pattern}: restore the results")
    return files


def store(output: Path, target: Path, *, replaces: bool = False) -> list[str]:
    """Copy the results and attempts of the finished steps that the target lacks, and return their names.

    With `replaces`, all finished steps are copied, also if other code measured them.
    """
    new, record = read_record(output), read_record(target)
    if "code" not in new:
        raise click.ClickException(f"{output} has no {RECORD}: give the OUTPUT of `python -m benchmarks.evidence`")
    version = tomllib.loads(git(ROOT, "show", f"{new['commit']}:pyproject.toml"))["project"]["version"]
    if "code" not in record:
        record = {"version": version, **new, "steps": {}}
    if record["code"] != new["code"] and not replaces:
        raise click.ClickException(
            f"{output} measured commit {new['commit'][:8]}, and the stored evidence other code, of "
            f"{record['commit'][:8]}: delete {target} to replace all of it, or give --replace for these steps only"
        )
    names = [step.name for step in STEPS if state(new, step) == DONE and (replaces or state(record, step) != DONE)]
    files = [path for name in names for path in result_files(output / name, name)]
    for name in names:
        record["steps"][name] = [
            {key: value for key, value in attempt.items() if key not in LOCAL_KEYS} for attempt in new["steps"][name]
        ]
        if record["code"] != new["code"]:
            record["steps"][name][-1]["replacement"] = {"version": version, "commit": new["commit"]}
        shutil.rmtree(target / name, ignore_errors=True)
    for path in files:
        (copy := target / path.relative_to(output)).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(path, copy)
    target.mkdir(parents=True, exist_ok=True)
    (target / RECORD).write_text(json.dumps(record, indent=1, sort_keys=True) + "\n")
    return names


def from_rows(group: str, text: Callable[[pd.DataFrame], str]) -> Callable[[Folders], str]:
    return lambda folders: text(read_rows(group, folders))


def from_records(text: Callable[[pd.DataFrame], str]) -> Callable[[Folders], str]:
    return lambda folders: text(pd.DataFrame(evidence_tables.result(folders[0])))


def read_rows(group: str, folders: Folders) -> pd.DataFrame:
    files = [path for folder in folders for path in result_files(folder, group)]
    if group == "groups":
        return pd.DataFrame([json.loads(path.read_text()) for path in files])
    return pd.concat([pd.read_csv(path, dtype={"variant": str}) for path in files], ignore_index=True)


@dataclass(frozen=True, slots=True)
class Block:
    """A generated part of a page. `text` and `draw` get the folders of the steps, in the order of `patterns`."""

    patterns: Sequence[str]
    text: Callable[[Folders], str]
    draw: Callable[[Folders], None] = lambda _: None

    @property
    def steps(self) -> list[Step]:
        return [step for pattern in self.patterns for step in selected_steps([pattern])]


SMALL, LARGE = ([f"scorecard/{name}" for name in cases] for cases in (CASES, LARGE_CASES))
scorecard, of_gam, of_groups, of_grid = (partial(from_rows, group) for group in ("scorecard", "gam", "groups", "grid"))

BLOCKS = {
    "scorecard-picture": Block(
        ["scorecard"],
        lambda _: "![Each case's model, beside training alone and pooled.](../benchmarks/stored/scorecard.png)",
        lambda folders: report.draw(TABLES / "scorecard.png", read_rows("scorecard", folders)),
    ),
    "small-served": Block(SMALL, scorecard(report.served_table)),
    "small-global": Block(SMALL, scorecard(report.global_table)),
    "small-recall": Block(SMALL, scorecard(report.recall_table)),
    "large-auto": Block(LARGE, scorecard(report.auto_table)),
    "large-unequal": Block(LARGE, scorecard(report.unequal_table)),
    "large-linear": Block(LARGE, scorecard(lambda rows: large_report.linear_table(report.large_means(rows)))),
    "large-tfidf": Block(LARGE, scorecard(lambda rows: large_report.tfidf_table(report.large_means(rows)))),
    "tabular": Block(["tables"], evidence_tables.tabular),
    "gam-large": Block(["gam/large", "gam/ebm"], of_gam(gam.large_table)),
    "gam-gain": Block(
        ["gam/large", *(f"scorecard/{name}" for name in gam.LARGE if name in LARGE_CASES)],
        lambda folders: gam.gain_table(
            read_rows("gam", folders[:1]), report.run_means(read_rows("scorecard", folders[1:]))
        ),
    ),
    "gam-small": Block(["gam/small"], of_gam(gam.small_table)),
    "gam-risk": Block(["gam/large", "gam/risk"], of_gam(gam.risk_table)),
    "gam-nodes": Block(["gam/nodes-*"], of_gam(gam.agreement_table)),
    "trials": Block(["gam/nodes-*", "gam/scale-*"], of_gam(gam.trial_table)),
    "amounts": Block(["amounts"], from_records(amounts.skewed_table)),
    "sampled": Block(["sampled"], from_records(sampled_clients.received_table)),
    "groups": Block([f"groups/{name}" for name in group_report.GROUPED], of_groups(group_report.grouped_table)),
    "false-splits": Block(["groups/skew-*"], of_groups(group_report.ungrouped_table)),
    "false-alarms": Block(["groups"], of_groups(group_report.alarm_table)),
    "grid-failures": Block(["grid"], of_grid(grid.failure_table)),
    "grid-joint": Block(["grid"], of_grid(grid.joint_table)),
    "grid-faults": Block(["grid"], of_grid(grid.fault_table)),
    "faults": Block(["faults/sums", "faults/updates"], fault_tables.faults),
    "advice": Block(["faults/updates"], fault_tables.advice),
    "sum-bound": Block(["faults/sums", "faults/negated", "faults/honest"], fault_tables.bound),
    "naming": Block(["faults/naming"], fault_tables.naming),
    "exports": Block(["exports"], fault_tables.exports),
    "pay-shares": Block(["pay"], partial(evidence_tables.pay, economy.share_cells, "measure")),
    "pay-cheats": Block(["pay"], partial(evidence_tables.pay, economy.cheat_cells, "multiple of the honest share")),
    "free-riders": Block(["free-riders"], from_records(free_riders.share_table)),
    "attack": Block(["privacy/attack"], evidence_tables.attack),
    "audit": Block(["privacy/audit-*"], evidence_tables.audit),
    "demo": Block(["demo"], evidence_tables.demo),
    "demo-sizes": Block(["demo-sizes"], evidence_tables.demo_sizes),
    "paa-sizes": Block(["paa-sizes"], evidence_tables.paa_sizes),
    "rivals": Block(["rivals"], evidence_tables.rivals),
    "label-skew": Block(["papers/label-skew"], evidence_tables.label_skew),
    "rewards": Block(
        ["papers/bfln-figure-2"],
        evidence_tables.rewards,
        lambda folders: result_plots.draw_rewards(TABLES / "bfln-figure-2.png", folders[0].name, folders[0] / "stored"),
    ),
    "losses": Block(
        [f"papers/{name}" for name in result_plots.WANG_PANELS],
        evidence_tables.losses,
        lambda folders: result_plots.draw_losses(
            TABLES / "wang-figure-2.png", {folder.name: folder / "stored" for folder in folders}
        ),
    ),
    "wide-area": Block(["wide-area"], evidence_tables.wide_area),
    "nvflare": Block(["nvflare"], evidence_tables.nvflare),
    "network": Block(["network"], evidence_tables.network),
    "block-sync": Block(["block-sync"], evidence_tables.block_sync),
    "query-load": Block(["query-load"], evidence_tables.query_load),
    "simulator": Block(["simulator"], evidence_tables.simulator),
    "scoring": Block(["scoring"], evidence_tables.scoring),
    "footprint": Block(["network", "storage"], evidence_tables.footprint),
}

DATED = {"paper": beside_paper}
"""The tables of runs that are too long to be steps. Those runs are directly in benchmarks/stored."""

VERSIONS = "versions"
"""The block that says which code and machine measured each step."""

VERSIONS_LEGEND = """\
The table names the [benchmarks](../benchmarks/README.md#all-benchmarks) behind the manual's
figures. A figure of any other benchmark has its version beside it."""


def missing_steps(record: Record, block: Block) -> list[str]:
    return [step.name for step in block.steps if state(record, step) != DONE]


def origin(record: Record, step: Step) -> tuple[str, ...]:
    """The version, commit and machine of a finished step."""
    attempt = record["steps"][step.name][-1]
    run, machine = attempt.get("replacement", record), attempt["machine"]
    return run["version"], run["commit"][:8], f"{machine['cores']} cores of {machine['processor']}".replace("(R)", "")


def versions(stored: Path) -> str:
    """One sentence if all steps have measured the same commit, and otherwise a table."""
    record = read_record(stored)
    if all(state(record, step) == DONE for step in STEPS):
        origins = [origin(record, step) for step in STEPS]
        if len(commits := {(version, commit) for version, commit, _ in origins}) == 1:
            ((version, commit),) = commits
            machines = " or ".join(dict.fromkeys(machine for *_, machine in origins))
            return textwrap.fill(f"The command measured version {version} at commit {commit}, on {machines}.", 100)
    return f"{VERSIONS_LEGEND}\n\n{origin_table(record)}"


def origin_table(record: Record) -> str:
    """A row per origin. A group of steps stands in the row of most of its steps, and its other steps by their names."""
    groups: dict[str, dict[tuple[str, ...], list[str]]] = {}
    for step in STEPS:
        if state(record, step) == DONE:
            groups.setdefault(step.name.partition("/")[0], {}).setdefault(origin(record, step), []).append(step.name)
    rows: dict[tuple[str, ...], list[str]] = {}
    for group, origins in groups.items():
        (usual, _), *others = sorted(origins.items(), key=lambda item: -len(item[1]))
        rows.setdefault(usual, []).append(f"the rest of `{group}`" if others else f"`{group}`")
        for other, names in others:
            rows.setdefault(other, []).extend(f"`{name}`" for name in names)
    lines = [[", ".join(names), *key] for key, names in sorted(rows.items())]
    return table(["benchmarks", "version", "commit", "machine"], lines)


def content(stored: Path, name: str, *arguments: str) -> str | None:
    """The text of a page's block, or None if a step of it has no results."""
    if name in DATED:
        return DATED[name](*arguments)
    if name == VERSIONS:
        return versions(stored)
    if name not in BLOCKS or arguments:
        raise click.ClickException(f"a page has the unknown block {name}: use {', '.join([*BLOCKS, *DATED, VERSIONS])}")
    block = BLOCKS[name]
    if missing_steps(read_record(stored), block):
        return None
    return block.text([stored / step.name for step in block.steps])


def write(stored: Path) -> None:
    for page in PAGES:
        before = page.read_text(encoding="utf-8")
        if (after := written(before, partial(content, stored))) != before:
            page.write_text(after, encoding="utf-8")
            click.echo(f"Changed {page}: check its prose against the new tables")
    result_plots.draw_beside_paper(TABLES / "bfln-full-data.png")
    record, waiting = read_record(stored), {}
    for name, block in BLOCKS.items():
        if not (missing := missing_steps(record, block)):
            block.draw([stored / step.name for step in block.steps])
        else:
            waiting.setdefault(", ".join(missing), []).append(name)
    for missing, names in waiting.items():
        click.echo(f"Not written: {', '.join(names)}\n  missing steps: {missing}")


@click.command(help=__doc__, context_settings={"max_content_width": 120})
@click.argument("output", required=False, type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option("--replace", "replaces", is_flag=True, help="Replace stored steps by OUTPUT's, also from other code.")
def main(output: Path | None, *, replaces: bool) -> None:
    if replaces and not output:
        raise click.UsageError("--replace needs OUTPUT, the folder with the new results")
    if output:
        click.echo(f"Newly stored steps: {', '.join(store(output, EVIDENCE, replaces=replaces)) or 'none'}")
    write(EVIDENCE)


if __name__ == "__main__":
    main()
