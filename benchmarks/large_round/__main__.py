"""How long is a round of DistilBERT on four nodes, and how much memory and disk does a site need?

    python -m benchmarks.large_round FOLDER --repeats 3
    python -m benchmarks.large_round FOLDER --against OTHER/bin/python --repeats 3 --short
    python -m benchmarks.large_round FOLDER --kill

FOLDER has banking77-train.csv and banking77-test.csv (Casanueva et al. 2020). Four sites fine-tune all 67 million
weights (268 MB) for four steps per round, with the default method and a local-only baseline; see `job.py`. The time of
a round is the median after the first round, by the chain's clock. The whole script also starts the nodes, publishes the
task, waits for the baselines, and loads the model. Memory and disk use are the peaks of the site that needs most. The
accuracy is that of the delivered model, on 160 questions that no site holds. With --short, the sites train
no baselines, which would follow the last round and double the time.

Plain PyTorch runs one site's steps on one thread. Its round is that CPU time for four sites, divided among the cores.
With --against, runs alternate with those of another installation. With --kill, one site's processes get SIGKILL while
it trains in round 2, or with --kill-personalising after that round's commitment. It is restarted, must take part in
the last round, and then re-executes the chain.
"""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from itertools import count, pairwise
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import click

from benchmarks.network import read_rounds
from benchmarks.result_tables import table
from bflnode.node.config.home import Home

from .cells import cell, compared_cells
from .usage import SiteUsage, assign_processes

JOB = Path(__file__).with_name("job.py")
SITES, ROUNDS, KILLED = 4, 3, 2
SAMPLE_S, SAMPLES_PER_SEARCH = 0.25, 4
KILL_AFTER_S = 5.0
GIB, GB = 2**30, 10**9

Figures = dict[str, float]

LABELS = {
    "round_s": "a round, s",
    "plain_round_s": "a round of plain PyTorch, s",
    "result_s": "until the result, s",
    "model_s": "loading the model, s",
    "script_s": "the whole script, s",
    "cpu_s": "a site's CPU time, s",
    "private_gib": "a site's private memory, GiB",
    "resident_gib": "a site's resident memory, GiB",
    "disk_gb": "a site's disk use, GB",
    "accuracy": "accuracy",
}


class Disturbance:
    """Kills a site in the middle of round 2, and restarts its node."""

    def __init__(self, python: str, stack: ExitStack, *, is_late: bool = False) -> None:
        self._python, self._stack, self._is_late = python, stack, is_late
        self._kill_at_s: float | None = None
        self.has_happened = False

    def __call__(self, site: SiteUsage) -> None:
        log = site.home / "run" / "node.log"
        if self._kill_at_s is None and log.exists() and "round 2: training" in log.read_text():
            if not self._is_late:
                self._kill_at_s = time.monotonic() + KILL_AFTER_S
            elif any(Home(site.home).own_models.glob("*.pending-new-*")):
                self._kill_at_s = time.monotonic()
        if self.has_happened or self._kill_at_s is None or time.monotonic() < self._kill_at_s:
            return
        for pid in site.processes:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.has_happened = True
        click.echo(f"killed the {len(site.processes)} processes of {site.home.name}", err=True)
        time.sleep(KILL_AFTER_S)
        output = self._stack.enter_context(log.open("ab"))
        start = _command(self._python, "start", "--home", str(site.home))
        node = self._stack.enter_context(subprocess.Popen(start, stdout=output, stderr=output))
        self._stack.callback(node.terminate)


def _command(python: str, *words: str) -> list[str]:
    return [python, "-P", "-m", "bflnode.node.cli", *words]


def run_job(python: str, arguments: Sequence[str], folder: Path, watch: Callable[[int], None] | None = None) -> Figures:
    """Run `job.py` in a new folder; `watch` gets its process id every `SAMPLE_S`."""
    folder.mkdir(parents=True)
    started_s = time.monotonic()
    with subprocess.Popen([python, "-P", JOB, *arguments], cwd=folder, stdout=sys.stderr) as job:
        try:
            while job.poll() is None:
                if watch is not None:
                    watch(job.pid)
                time.sleep(SAMPLE_S)
        finally:
            job.terminate()
    if job.returncode:
        raise click.ClickException(f"the job has failed: use --keep, and see the logs below {folder}")
    return {**json.loads((folder / "result.json").read_text()), "script_s": time.monotonic() - started_s}


def measure(python: str, data: Path, folder: Path, *, kills: bool, is_short: bool, is_late: bool = False) -> Figures:
    sites, samples = [SiteUsage(folder / "net" / f"node{index}") for index in range(SITES)], count()
    with ExitStack() as stack:
        disturb = Disturbance(python, stack, is_late=is_late)

        def watch(pid: int) -> None:
            if next(samples) % SAMPLES_PER_SEARCH == 0:
                assign_processes(sites, os.getpid() if kills else pid)
                for site in sites:
                    site.sample_disk()
            for site in sites:
                site.sample_processes()
            if kills:
                disturb(sites[KILLED])

        figures = run_job(python, [str(data), str(ROUNDS + kills), *["short"] * is_short], folder, watch)
    rounds = read_rounds(Home(sites[0].home))[0]
    click.echo(f"sites in each round: {[len(settled.included) for settled in rounds]}", err=True)
    if kills != disturb.has_happened or any(len(one.included) < SITES for one in (rounds[-1:] if kills else rounds)):
        raise click.ClickException(f"not all sites took part: use --keep, and see the logs below {folder}")
    if kills:
        subprocess.run(
            _command(python, "chain", "verify", "--reexecute", "--home", str(sites[KILLED].home)), check=True
        )
    return figures | {
        "round_s": median(end - start for start, end in pairwise(one.settled_header_ms / 1000 for one in rounds)),
        "cpu_s": median(sum(site.cpu_s.values()) for site in sites),
        "private_gib": max(site.private_bytes for site in sites) / GIB,
        "resident_gib": max(site.resident_bytes for site in sites) / GIB,
        "disk_gb": max(site.disk_bytes for site in sites) / GB,
    }


def plain_round_s(data: Path, folder: Path) -> float:
    site_cpu_s = run_job(sys.executable, [str(data), "2", "plain"], folder)["site_cpu_s"]
    return site_cpu_s * SITES / min(SITES, len(os.sched_getaffinity(0)))


def show(ours: Sequence[Figures], theirs: Sequence[Figures]) -> None:
    """Print medians and ranges."""
    rows = []
    for key, label in LABELS.items():
        own, other = [run[key] for run in ours], [run[key] for run in theirs if key in run]
        compared = compared_cells(own, other) or ["", ""]
        rows.append([label, cell(own), *(compared if theirs else ())])
    click.echo(table(("", "this version", *(("other", "ratio") if theirs else ())), rows))


@click.command(help=__doc__.partition("\n")[0])
@click.argument("folder", type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path))
@click.option("--repeats", type=click.IntRange(1), default=1, show_default=True, help="Runs of each installation.")
@click.option("--against", type=click.Path(exists=True, dir_okay=False), help="The Python of another installation.")
@click.option("--kill", is_flag=True, help="Kill and restart a site, and re-execute the chain.")
@click.option("--kill-personalising", "is_late", is_flag=True, help="The same during its personalisation.")
@click.option("--short", "is_short", is_flag=True, help="Train no local-only baselines.")
@click.option("--keep", type=click.Path(path_type=Path), help="Keep testnets and logs below this new folder.")
def main(
    *, folder: Path, repeats: int, against: str | None, kill: bool, is_late: bool, is_short: bool, keep: Path | None
) -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    os.environ["OMP_NUM_THREADS"] = "1"
    ours: list[Figures] = []
    theirs: list[Figures] = []
    run = partial(measure, kills=kill or is_late, is_short=is_short)
    for repeat in range(repeats):
        with TemporaryDirectory(prefix="bflnode-bench-") as temporary:
            root = (keep or Path(temporary)).resolve() / str(repeat)
            plain = {"plain_round_s": plain_round_s(folder, root / "plain")}
            ours.append(run(sys.executable, folder, root / "ours", is_late=is_late) | plain)
            click.echo(json.dumps(ours[-1]), err=True)
            if against:
                theirs.append(run(str(Path(against).absolute()), folder, root / "other"))
                click.echo(json.dumps(theirs[-1]), err=True)
    show(ours, theirs)


if __name__ == "__main__":
    main()
