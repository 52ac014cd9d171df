"""Regenerate the manual's evidence on one commit. It takes about twelve CPU hours, and the same command resumes.

\b
    python -m benchmarks.evidence DATA OUTPUT --list
    python -m benchmarks.evidence DATA OUTPUT --jobs 2
    python -m benchmarks.evidence DATA OUTPUT --only papers --only 'scorecard/s*'

DATA has the datasets of benchmarks/README.md, and is only read. Each step runs one benchmark, and its results and log
go to OUTPUT/STEP. OUTPUT/evidence.json records the commit, and the machine, CPU time and wall time of each attempt.
"""

import os
import platform
import shutil
import sys
from collections.abc import Iterable, Iterator, Sequence
from fnmatch import fnmatch
from functools import partial
from importlib.metadata import version
from importlib.util import find_spec
from itertools import product
from pathlib import Path

import click

import bflnode
from benchmarks import amounts, bad_exports, baselines, economy_runs, gam, privacy, tabular_data
from benchmarks.evidence_runner import DONE, FOLDER, Requirement, Runner, Step, read_record, state
from benchmarks.scorecard.cases import BOTH_SIZES, SPLITS, Case
from benchmarks.scorecard.clip.studies import CONSORTIA
from benchmarks.scorecard.grid import sum_cells, sums
from benchmarks.scorecard.grid.sites import source_of
from benchmarks.scorecard.grid.sum_sites import source_path
from benchmarks.scorecard.grouped_cases import GROUPED_CASES
from bflnode.fl.encoders import installed_encoders
from bflnode.fl.loaders.datasets import FASHION_MNIST_FOLDER

ROOT = Path(__file__).resolve().parents[1]
NVFLARE_ENVIRONMENT = Path(sys.prefix, "nvflare")


def is_installed(encoder: str) -> bool:
    return any(spec.name == encoder for spec in installed_encoders())


ENCODERS = {
    name: Requirement(f"the encoder {name}: run `bflnode encoder fetch {name}`", partial(is_installed, name))
    for name in ("resnet18", "minilm")
}
FASHION = Requirement(f"{FASHION_MNIST_FOLDER}: install Debian's dataset-fashion-mnist", FASHION_MNIST_FOLDER.exists)
NVFLARE = Requirement(f"{NVFLARE_ENVIRONMENT}: run `make install-dev`", NVFLARE_ENVIRONMENT.exists)
INTERPRET = Requirement("DP-EBM: run `pip install interpret-core`", lambda: find_spec("interpret") is not None)
EMULATOR = Requirement(
    "the link emulator needs `cc`, and access to /dev/net/tun",
    lambda: shutil.which("cc") is not None and os.access("/dev/net/tun", os.R_OK | os.W_OK),
)

HEART = tuple(f"heart/processed.{name}.data" for name in privacy.HOSPITALS)
BANKING = ("banking77/banking77-train.csv", "banking77/banking77-test.csv")
CIFAR, ADULT, PFLLIB = "cifar10", "tables/adult.csv.gz", "PFLlib"
RESULT = f"{FOLDER}/result.json"


def command(line: str) -> tuple[str, ...]:
    return tuple(f"benchmarks.{line}".split())


def files_of(cases: Iterable[Case]) -> tuple[str, ...]:
    return tuple(sorted({case.file for case in cases}))


def encoders_of(cases: Iterable[Case]) -> tuple[Requirement, ...]:
    """A large case of images or texts gets its encoder from `--architecture auto`."""
    automatic = {"images": "resnet18", "text": "minilm"}
    names = {automatic.get(case.kind) if case.sizes else case.encoder for case in cases}
    return tuple(requirement for name, requirement in ENCODERS.items() if name in names)


def accuracy_steps() -> Iterator[Step]:
    minutes = {"steel": 68, "solar": 22, "pacs": 13, "clothing": 12, "signs": 11, "jobs": 9}
    minutes |= {"diamonds": 2, "crashes": 1, "packages": 1, "stroke": 1}
    for name, case in BOTH_SIZES.items():
        line = command(f"scorecard {FOLDER} --confirm --case {name} --output {FOLDER}/scorecard.csv")
        yield Step(f"scorecard/{name}", "Does it beat training alone?", line, minutes.get(name, 6),
                   (case.file,), encoders_of([case]), resumes=True)  # fmt: skip
    minutes = {"diabetes-130": 10, "adult": 4, "lending-club": 2}
    for name, source in (tabular_data.TUNED | tabular_data.UNTUNED).items():
        line = command(f"tabular_defaults {FOLDER} --table {name} --output {RESULT}")
        data = HEART if source.files.startswith("heart/") else (source.files,)
        yield Step(f"tables/{name}", "Does it beat training alone on private tables?", line, minutes.get(name, 1), data)
    line = command(f"amounts {FOLDER} --output {RESULT}")
    yield Step("amounts", "Do private models keep a skewed mean?", line, 1, files_of(amounts.SKEWED.values()))
    yield Step("sampled", "What do missed rounds cost?", command(f"sampled_clients --output {RESULT}"), 1)
    for name, case in GROUPED_CASES.items():
        line = command(f"scorecard.groups {FOLDER} --confirm --case {name} --label evidence")
        yield Step(f"groups/{name}", "Do differing sites gain?", line, 4,
                   (case.file,), encoders_of([case]), resumes=True)  # fmt: skip
    for seed in range(101, 111):
        line = command(f"demo_seeds --seeds {seed} --output {RESULT}")
        yield Step(f"demo/{seed}", "What does the demo gain?", line, 1)
    for nodes, rule in product((6, 10, 20), ("paa", "prior-rows")):
        line = command(f"demo_seeds --seeds 101 102 103 --output {RESULT} --options")
        yield Step(f"demo-sizes/{rule}-{nodes}", "Does the demo work at other sizes?",
                   (*line, f"--demo -v {nodes} --rule {rule}"), nodes / 6)  # fmt: skip
    for nodes in range(4, 11):
        line = command(f"demo_seeds --seeds {100 + nodes} --output {RESULT} --options")
        yield Step(f"paa-sizes/{nodes}", "Does PAA keep up under label skew?", (*line, f"--rule paa -v {nodes}"), 1)


def gam_steps() -> Iterator[Step]:
    question, output = "How accurate and how costly is the additive model?", f"--output {FOLDER}/gam.csv"
    for part, minutes in {"large": 8, "small": 5, "risk": 4, "ebm": 3}.items():
        yield Step(f"gam/{part}", question, command(f"gam {FOLDER} --part {part} {output}"), minutes,
                   files_of(gam.PARTS[part].values()), (INTERPRET,) * (part == "ebm"), resumes=True)  # fmt: skip
    for part, minutes in {"nodes": 9, "scale": 4}.items():
        for split in SPLITS:
            line = command(f"gam {FOLDER} --part {part} --split {split} {output}")
            yield Step(
                f"gam/{part}-{split}", question, line, minutes, files_of(gam.PARTS[part].values()), is_timed=True
            )


def protection_steps() -> Iterator[Step]:
    cases = GROUPED_CASES.values()
    for seed in (21, 22, 23):
        rules = "--rules current --rules one-cluster"
        line = command(
            f"scorecard.grid {FOLDER} --label evidence --seed {seed} {rules} --stored {FOLDER}/grid.csv --store"
        )
        yield Step(f"grid/{seed}", "What do outages and faulty sites cost?", line, 12,
                   files_of(cases), (*encoders_of(cases), FASHION), resumes=True)  # fmt: skip
    cases = economy_runs.DATASETS.values()
    line = command(f"economy sizes --data {FOLDER} --runs {FOLDER}/pay-by-size.csv --json {RESULT}")
    yield Step("pay", "Is pay fair?", line, 20, files_of(cases), encoders_of(cases), resumes=True)
    yield Step("free-riders", "Is pay fair?", command(f"free_riders --output {RESULT}"), 5, requirements=(FASHION,))
    question = "Does the noise protect?"
    yield Step("privacy/attack", question, command(f"privacy {FOLDER}/heart --output {RESULT}"), 10, HEART)
    for name, option in {"rows": "", "persons": "--unit"}.items():
        line = command(f"privacy_audit --trials 1500 --seed 0 --json {option}")
        yield Step(f"privacy/audit-{name}", question, line, 5, stdout="result.json")


def fault_steps() -> Iterator[Step]:
    step = partial(Step, question="What do faulty sites cost?", resumes=True)
    for name, part, minutes in (
        ("faults/sums", "faults", 8),
        ("faults/negated", "negated", 2),
        ("faults/honest", "honest", 8),
        ("faults/naming", "naming", 4),
    ):
        chosen = sums.PARTS[part]
        tables = {data for kind in chosen.kinds for data in chosen.data or sum_cells.DATA[kind]}
        line = command(f"scorecard.grid.sums {FOLDER} --part {part} --output {FOLDER}/runs.csv")
        files = tuple(sorted(str(source_path(Path(), data)) for data in tables))
        yield step(name, command=line, cpu_minutes=minutes, data=files)
    cases = [case for consortium in CONSORTIA.values() if (case := source_of(consortium.layout)).file]
    line = command(f"scorecard.clip {FOLDER} --runs {FOLDER}/runs.csv")
    yield step("faults/updates", command=line, cpu_minutes=8, data=files_of(cases), requirements=encoders_of(cases))
    files = tuple(f"exports/{name}.csv" for name in bad_exports.TABLES)
    for part, minutes in {"imports": 1, "analyses": 2}.items():
        line = command(f"bad_exports {part} {FOLDER}/exports --output {RESULT}")
        yield Step(f"exports/{part}", "Is a wrong export noticed?", line, minutes, files)


def rival_steps() -> Iterator[Step]:
    inputs = {"": (), "cifar10": (CIFAR,), "banking77": BANKING}
    requirements = {"fashion": FASHION, **ENCODERS}
    minutes = {"digits": 2, "fashion": 15, "cifar10": 22, "cifar10-cnn": 20, "resnet18": 8, "minilm": 8}
    for name, part in baselines.PARTS.items():
        files = inputs[part.option]
        line = command(f"baselines {FOLDER} --parts {name}")
        line += (f"--{part.option}", *(f"{FOLDER}/{file}" for file in files)) if files else ()
        yield Step(f"rivals/{name}", "Does the default method beat tuned rivals at equal steps?", line, minutes[name],
                   files, (requirements[name],) if name in requirements else (), resumes=True)  # fmt: skip


def paper_steps() -> Iterator[Step]:
    step = partial(Step, question="Do the papers' claims hold?", resumes=True)
    for name, minutes in {"label-skew": 17, "wang-figure-2-cnn": 9}.items():
        line = command(f"results run {FOLDER} {name}")
        yield step(f"papers/{name}", command=line, cpu_minutes=minutes, requirements=(FASHION,))
    for name, minutes in {"bfln-figure-2": 23, "wang-figure-2-resnet": 7}.items():
        line = command(f"results run {FOLDER} {name} --cifar10 {FOLDER}/{CIFAR}")
        yield step(f"papers/{name}", command=line, cpu_minutes=minutes, data=(CIFAR,))


def speed_steps() -> Iterator[Step]:
    step = partial(Step, question="How fast and how large is it?", is_timed=True)
    for seed in (1, 2, 3):
        line = command(f"network --nodes 4,8,20 --rounds 6 --transfers 3 --seed {seed} --json")
        yield step(f"network/{seed}", command=line, cpu_minutes=4, stdout="result.json")
    yield step("storage", command=command("storage"), cpu_minutes=2, stdout="result.json")
    yield step("block-sync", command=command("block_sync --json"), cpu_minutes=2, stdout="result.json")
    yield step("query-load", command=command(f"query_load --unpaced --output {RESULT}"), cpu_minutes=3)
    line = command(f"simulator_cost --adult {FOLDER}/{ADULT} --pfllib {FOLDER}/{PFLLIB} --output {RESULT}")
    yield step("simulator", command=line, cpu_minutes=6, data=(ADULT, PFLLIB), requirements=(FASHION,))
    for name, options, minutes in (
        ("gam", "--model gam", 1),
        ("gam-large", "--model gam --rows 1000000", 3),
        ("trees", "--model trees", 2),
    ):
        yield step(f"scoring/{name}", command=command(f"scoring {options} --output {RESULT}"), cpu_minutes=minutes)
    step = partial(step, needs_namespace=True)
    for name, minutes in {"small-loopback": 3, "small": 3, "resnet-loopback": 6, "resnet": 6}.items():
        line = command(f"wide_area {name} --repeats 3 --results {FOLDER}/results.jsonl")
        yield step(f"wide-area/{name}", command=line, cpu_minutes=minutes, requirements=(EMULATOR,))
    for name, options, minutes, needs in (
        ("cnn", "--model cnn --rounds 8", 6, ()),
        ("resnet", "--model resnet18 --rounds 4 --network open --network private", 14, ()),
        ("resnet-wide-area", "--model resnet18 --rounds 2 --mbit 100 --delay-ms 150", 10, (EMULATOR,)),
    ):
        line = command(f"nvflare_deployment --side nvflare-tuned --repeats 3 {options} --output {RESULT}")
        line += ("--python", str(NVFLARE_ENVIRONMENT))
        yield step(f"nvflare/{name}", command=line, cpu_minutes=minutes, requirements=(NVFLARE, *needs))


STEPS = (
    *accuracy_steps(),
    *gam_steps(),
    *protection_steps(),
    *fault_steps(),
    *rival_steps(),
    *paper_steps(),
    *speed_steps(),
)


def selected_steps(patterns: Sequence[str]) -> list[Step]:
    def matches(step: Step, pattern: str) -> bool:
        return fnmatch(step.name, pattern) or fnmatch(step.name, f"{pattern}/*")

    for pattern in patterns:
        if not any(matches(step, pattern) for step in STEPS):
            raise click.UsageError(f"no step matches {pattern}: see the names with --list")
    return [step for step in STEPS if not patterns or any(matches(step, pattern) for pattern in patterns)]


def show(steps: Sequence[Step], data: Path, output: Path) -> None:
    record, question = read_record(output), None
    for step in steps:
        if step.question != question:
            click.echo(question := step.question)
        notes = ["timed"] * step.is_timed + ["network namespace"] * step.needs_namespace
        if state(record, step) != DONE:
            notes += [f"lacks {path}" for path in step.data if not (data / path).exists()]
            notes += [f"lacks {one.description}" for one in step.requirements if not one.is_met()]
        click.echo(f"  {step.name:30} {state(record, step):10} {step.cpu_minutes:3g} min  {'; '.join(notes)}".rstrip())
    left = [step.cpu_minutes for step in steps if state(record, step) != DONE]
    click.echo(f"{len(left)} of {len(steps)} steps are left, with about {sum(left):g} CPU minutes.")


def machine() -> dict[str, object]:
    return {
        "processor": gam.processor(),
        "cores": len(os.sched_getaffinity(0)),
        "memory_gib": round(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30, 1),
        "system": platform.platform(),
        "python": platform.python_version(),
        **{name: version(name) for name in ("torch", "numpy", "scikit-learn")},
    }


@click.command(help=__doc__, context_settings={"max_content_width": 120})
@click.argument("data", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.argument("output", type=click.Path(file_okay=False, path_type=Path))
@click.option("--list", "only_lists", is_flag=True, help="Show each step's state and missing data, and run nothing.")
@click.option("--only", "patterns", multiple=True, help="Select a step, a group or a pattern of names; repeatable.")
@click.option("--jobs", type=click.IntRange(1), default=1, show_default=True, help="Untimed steps that run at once.")
@click.option(
    "--max-load",
    type=click.FloatRange(0),
    default=0.25,
    show_default=True,
    help="Cores that other processes may be using when a timed step starts.",
)
def main(data: Path, output: Path, *, only_lists: bool, patterns: tuple[str, ...], jobs: int, max_load: float) -> None:
    steps = selected_steps(patterns)
    if only_lists:
        show(steps, data, output)
        return
    if (installed := Path(bflnode.__file__).resolve().parent) != ROOT / "package":
        raise click.ClickException(f"bflnode is imported from {installed}: use this clone's `make install-dev`")
    try:
        Runner(ROOT, data, output, machine()).run(steps, jobs=jobs, max_load=max_load)
    except OSError as error:
        raise click.ClickException(f"{error}. Finished steps are kept: correct this, and repeat the command") from error


if __name__ == "__main__":
    main()
