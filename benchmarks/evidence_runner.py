"""Runs the steps of `benchmarks.evidence` as processes, and records their attempts so that a later call resumes."""

import fcntl
import hashlib
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click

from bflnode.storage.durable import write_durably
from tests.partitions import namespaces

FOLDER = "{folder}"
"""In a command line, the step's folder. It has links to the step's data, and receives all results and caches."""

MEASURED_CODE = (
    *("consensus", "fl", "node", "package", "storage", "benchmarks", "examples/experiments/results"),
    ":(glob)tests/**/*.py",  # some benchmarks use the tests' harnesses
    *(":(exclude,glob)tests/**/test_*.py", ":(exclude,glob)**/*.md", ":(exclude)benchmarks/stored"),
)
"""Git pathspecs of the files that can change a result."""

RECORD, LOCK, LOG = "evidence.json", "evidence.lock", "stderr.txt"
DONE, PENDING, FAILED, UNFINISHED = "done", "pending", "failed", "unfinished"

POLL_S = 0.1
IDLE_SAMPLE_S, IDLE_SAMPLES = 2.0, 15
"""A timed step waits up to half a minute for an idle machine, because the last step's nodes may still be stopping."""

INTERRUPTED = 130

Record = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Requirement:
    """Something outside the data folder. The description says how to get it."""

    description: str
    is_met: Callable[[], bool]


@dataclass(frozen=True, slots=True)
class Step:
    """One command line of a benchmark.

    Attributes:
        name: also its folder in the output.
        question: the user's question that it answers.
        command: the words after `python -m`.
        cpu_minutes: an estimate.
        data: the paths that it reads in the data folder.
        resumes: whether the benchmark continues from its own files. Otherwise each attempt starts in an empty folder.
        is_timed: whether it measures time, and so runs alone on an idle machine.
        needs_namespace: whether it runs in a new network namespace.
        stdout: the file that receives its standard output.
    """

    name: str
    question: str
    command: tuple[str, ...]
    cpu_minutes: float
    data: tuple[str, ...] = ()
    requirements: tuple[Requirement, ...] = ()
    resumes: bool = False
    is_timed: bool = False
    needs_namespace: bool = False
    stdout: str = "stdout.txt"

    def words(self, folder: Path) -> list[str]:
        return [word.replace(FOLDER, str(folder)) for word in self.command]


def read_record(output: Path) -> Record:
    """The run's `commit`, the hash of its `code`, and each step's attempts. A new run has only empty `steps`."""
    path = output / RECORD
    if not path.exists():
        if output.exists() and any(not entry.name.startswith((LOCK, RECORD)) for entry in output.iterdir()):
            raise click.ClickException(f"{output} is not empty and has no {RECORD}: give a new folder")
        return {"steps": {}}
    try:
        return json.loads(path.read_text())
    except ValueError as error:
        raise click.ClickException(f"{path} is damaged ({error}): restore it, or give a new folder") from error


def state(record: Record, step: Step) -> str:
    attempts = record["steps"].get(step.name)
    return attempts[-1]["state"] if attempts else PENDING


def missing_inputs(steps: Sequence[Step], data: Path) -> list[str]:
    paths = sorted({data / path for step in steps for path in step.data})
    requirements = dict.fromkeys(one for step in steps for one in step.requirements)
    missing = [str(path) for path in paths if not path.exists()]
    missing += [one.description for one in requirements if not one.is_met()]
    if any(step.needs_namespace for step in steps):
        try:
            namespaces.require_permission()
        except namespaces.NotPermitted as error:
            missing.append(str(error))
    return missing


def git(clone: Path, *words: str) -> str:
    """Its own session keeps Ctrl-C from ending git while a finished step is being recorded."""
    command = ["git", "--no-optional-locks", *words]
    done = subprocess.run(command, cwd=clone, capture_output=True, text=True, check=False, start_new_session=True)
    if done.returncode:
        raise click.ClickException(f"cannot read the commit of {clone} ({done.stderr.strip()}): use a Git clone")
    return done.stdout.rstrip()


def code_hash(clone: Path) -> str:
    return hashlib.sha256(git(clone, "ls-files", "--stage", "--", *MEASURED_CODE).encode()).hexdigest()


def code_problem(clone: Path, record: Record) -> str | None:
    """The reason why the clone's code cannot add to this run, if there is one."""
    if changes := git(clone, "status", "--porcelain", "--untracked-files=all", "--", *MEASURED_CODE):
        return f"the measured code has uncommitted changes; commit or undo them:\n{changes}"
    if record["code"] != code_hash(clone):
        return f"the code differs from the run's: `git checkout {record['commit']}`, or give a new output folder"
    return None


def machine_cpu_s() -> float:
    user, nice, system, _, _, irq, soft_irq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + soft_irq) / os.sysconf("SC_CLK_TCK")


@contextmanager
def locked(output: Path) -> Iterator[int]:
    """The lock's descriptor. Steps inherit it, so one that outlives a killed runner still keeps a second run out."""
    output.mkdir(parents=True, exist_ok=True)
    with (output / LOCK).open("a") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise click.ClickException(
                f"another run, or a step of a killed run, is using {output}: wait for it to end. {RECORD} has the "
                "steps' process ids"
            ) from None
        yield file.fileno()


@dataclass(frozen=True, slots=True)
class Running:
    step: Step
    process: subprocess.Popen[bytes]
    began_s: float
    machine_began_s: float


class Runner:
    """One call's work on an output folder. `machine` describes this machine in each attempt's record."""

    def __init__(self, clone: Path, data: Path, output: Path, machine: Mapping[str, object]) -> None:
        self._clone, self._data, self._output, self._machine = clone, data.absolute(), output.absolute(), machine
        self._record: Record = {}
        self._running: list[Running] = []
        self._is_interrupted = False
        self._stop_reason: str | None = None

    def run(self, steps: Sequence[Step], *, jobs: int, max_load: float) -> None:
        """Finish the steps: the untimed ones `jobs` at a time, longest first, and then each timed one alone."""
        read_record(self._output)  # refuse a foreign folder before the lock file is put into it
        with locked(self._output) as lock, self._forwarding_signals():
            commit = git(self._clone, "rev-parse", "HEAD")
            self._record = {"commit": commit, "code": code_hash(self._clone)} | read_record(self._output)
            if problem := code_problem(self._clone, self._record):
                raise click.ClickException(problem)
            pending = [step for step in steps if state(self._record, step) != DONE]
            if missing := missing_inputs(pending, self._data):
                advice = "benchmarks/README.md lists the sources, and --only selects other steps."
                raise click.ClickException("\n  ".join([f"these inputs are missing. {advice}", *missing]))
            try:
                for step in sorted(pending, key=lambda step: (step.is_timed, -step.cpu_minutes)):
                    self._wait(0 if step.is_timed else jobs - 1)
                    if step.is_timed:
                        self._await_idle(max_load)
                    self._stop_reason = self._stop_reason or code_problem(self._clone, self._record)
                    if self._is_interrupted or self._stop_reason:
                        break
                    self._start(step, lock)
            finally:
                self._wait(0)
        self._report(steps)

    def _report(self, steps: Sequence[Step]) -> None:
        states = {step.name: state(self._record, step) for step in steps}
        click.echo(f"{[*states.values()].count(DONE)} of {len(steps)} steps are done, in {self._output}")
        if self._is_interrupted:
            click.echo("Interrupted. Repeat the command to resume.", err=True)
            raise SystemExit(INTERRUPTED)
        if self._stop_reason:
            raise click.ClickException(self._stop_reason)
        if failed := [name for name, found in states.items() if found == FAILED]:
            raise click.ClickException(f"these steps failed, and the same command tries again: {', '.join(failed)}")

    @contextmanager
    def _forwarding_signals(self) -> Iterator[None]:
        """Each step has its own session, so it gets one SIGINT however the runner is asked to stop."""

        def interrupt(*_: object) -> None:
            self._is_interrupted = True
            for running in self._running:
                send_interrupt(running.process)

        numbers = [signal.SIGINT, signal.SIGTERM]
        if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # nohup
            numbers.append(signal.SIGHUP)
        earlier = {number: signal.signal(number, interrupt) for number in numbers}
        try:
            yield
        finally:
            for number, handler in earlier.items():
                signal.signal(number, handler)

    def _await_idle(self, max_load: float) -> None:
        for _ in range(IDLE_SAMPLES):
            if self._is_interrupted or self._stop_reason:
                return
            began_s = machine_cpu_s()
            time.sleep(IDLE_SAMPLE_S)
            if (load := (machine_cpu_s() - began_s) / IDLE_SAMPLE_S) <= max_load:
                return
        self._stop_reason = (
            f"the remaining steps measure time, but other processes keep {load:.1f} cores busy: repeat the command on "
            "an idle machine, or raise --max-load"
        )

    def _start(self, step: Step, lock: int) -> None:
        folder = self._output / step.name
        if folder.exists() and not step.resumes:
            shutil.rmtree(folder)
        folder.mkdir(parents=True, exist_ok=True)
        for path in step.data:
            (folder / path).parent.mkdir(parents=True, exist_ok=True)
            (folder / path).unlink(missing_ok=True)
            (folder / path).symlink_to(self._data / path)
        command = [sys.executable, "-m", *step.words(folder)]
        if step.needs_namespace:
            command = namespaces.unshare_command(["sh", "-c", 'ip link set lo up && exec "$@"', "sh", *command])
        attempt = {
            "state": UNFINISHED,
            "command": step.words(folder),
            "commit": git(self._clone, "rev-parse", "HEAD"),
            "machine": self._machine,
            "started": datetime.now(UTC).isoformat(timespec="seconds"),
        }
        click.echo(f"Starting {step.name}, about {step.cpu_minutes:g} CPU minutes", err=True)
        with (folder / step.stdout).open("wb") as stdout, (folder / LOG).open("ab") as stderr:
            process = subprocess.Popen(
                command,
                cwd=self._clone,
                env=os.environ | ({} if step.is_timed else {"OMP_NUM_THREADS": "1"}),
                stdin=subprocess.DEVNULL,
                stdout=stdout,
                stderr=stderr,
                pass_fds=[lock],
                start_new_session=True,
            )
        self._record["steps"].setdefault(step.name, []).append(attempt | {"pid": process.pid})
        self._running.append(Running(step, process, time.monotonic(), machine_cpu_s()))
        if self._is_interrupted:  # the signal came while the process started
            send_interrupt(process)
        self._save()

    def _wait(self, remaining: int) -> None:
        """Record the steps that end, until at most so many are running."""
        while len(self._running) > remaining:
            time.sleep(POLL_S)
            for running in list(self._running):
                pid, status, usage = os.wait4(running.process.pid, os.WNOHANG)
                if pid:
                    self._running.remove(running)
                    running.process.returncode = os.waitstatus_to_exitcode(status)
                    self._finish(running, usage.ru_utime + usage.ru_stime)

    def _finish(self, running: Running, cpu_s: float) -> None:
        step, exit_code, folder = running.step, running.process.returncode, self._output / running.step.name
        attempt = self._record["steps"][step.name][-1]
        attempt |= {
            "exit_code": exit_code,
            "wall_s": round(time.monotonic() - running.began_s, 1),
            "cpu_s": round(cpu_s, 2),
            "machine_cpu_s": round(machine_cpu_s() - running.machine_began_s, 1),
        }
        for path in step.data:
            (folder / path).unlink(missing_ok=True)
        note = ""
        if problem := code_problem(self._clone, self._record):
            self._stop_reason, note = problem, "; its results are deleted, because the code changed meanwhile"
            shutil.rmtree(folder)
        elif not exit_code:
            sync_files(folder)
            attempt["state"] = DONE
        elif not self._is_interrupted:
            attempt["state"], note = FAILED, f"; see {folder / LOG}"
        self._save()
        click.echo(f"{step.name}: {attempt['state']} after {attempt['wall_s']:.0f} s{note}", err=True)

    def _save(self) -> None:
        write_durably(self._output / RECORD, json.dumps(self._record, indent=1).encode())


def send_interrupt(process: subprocess.Popen[bytes]) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGINT)


def sync_files(folder: Path) -> None:
    """Put the results on disk before the record calls them done."""
    for path in filter(Path.is_file, folder.rglob("*")):
        with path.open("rb") as file:
            os.fsync(file.fileno())
