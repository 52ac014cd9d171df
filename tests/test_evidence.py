"""The command that regenerates the evidence: its runner with tiny steps, and its table of real ones."""

import argparse
import fcntl
import importlib
import json
import os
import signal
import subprocess
import sys
import tomllib
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from benchmarks import evidence_runner
from benchmarks.evidence_runner import FOLDER, Requirement, Runner, Step, read_record, state
from tests.partitions import namespaces

ROOT = Path(__file__).parent.parent

PROGRAM = """
import os, signal, socket, sys, time
from pathlib import Path

folder, action = Path(sys.argv[1]), sys.argv[2]
output = folder.parent
with (folder / "attempts").open("a") as file:
    file.write("x")
if action == "read":
    print((folder / "tables/a.csv").read_text())
elif action == "meet":
    while not all((output / name / "attempts").exists() for name in ("left", "right")):
        time.sleep(0.01)
elif action == "record":
    print((output / "evidence.json").read_text())
elif action == "edit":
    Path("node/code.py").write_text("edited")
elif action == "interfaces":
    socket.create_server(("127.0.0.1", 0))
    print(*(name for _, name in socket.if_nameindex()))
elif action != "pass" and not (output.parent / "mended").exists():
    if action == "fail":
        sys.exit("broken")
    while str(os.getpid()) not in (output / "evidence.json").read_text():
        time.sleep(0.01)
    os.kill(os.getppid(), getattr(signal, action))
    time.sleep(60)
"""


def commit(clone, files):
    for name, text in files.items():
        (clone / name).parent.mkdir(parents=True, exist_ok=True)
        (clone / name).write_text(text)
    evidence_runner.git(clone, "add", ".")
    evidence_runner.git(clone, "-c", "user.name=a", "-c", "user.email=a@example.org", "commit", "-m", "Change")
    return evidence_runner.git(clone, "rev-parse", "HEAD")


@pytest.fixture(autouse=True)
def clone(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "clone"))
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)
    monkeypatch.setattr(evidence_runner, "POLL_S", 0.01)
    monkeypatch.setattr(evidence_runner, "IDLE_SAMPLE_S", 0.01)
    (tmp_path / "data/tables").mkdir(parents=True)
    evidence_runner.git(tmp_path, "init", "clone")
    commit(tmp_path / "clone", {"tiny.py": PROGRAM, "node/code.py": "", ".gitignore": "__pycache__"})
    return tmp_path / "clone"


def tiny(name, action="pass", **options):
    return Step(name, "Why?", ("tiny", FOLDER, action), 1, **options)


def run(folder, *steps, jobs=1, max_load=float("inf")):
    Runner(folder / "clone", folder / "data", folder / "output", {"cores": 2}).run(steps, jobs=jobs, max_load=max_load)


def states(folder, *steps):
    return [state(read_record(folder / "output"), step) for step in steps]


def attempts(folder, *steps):
    return [len((folder / "output" / step.name / "attempts").read_text()) for step in steps]


def test_a_step_gets_its_data_and_is_recorded_and_not_repeated(tmp_path, clone):
    (tmp_path / "data/tables/a.csv").write_text("rows")
    step = tiny("group/one", "read", data=("tables/a.csv",))

    run(tmp_path, step)
    run(tmp_path, step)

    record = read_record(tmp_path / "output")
    (attempt,) = record["steps"]["group/one"]
    assert record["commit"] == attempt["commit"] == evidence_runner.git(clone, "rev-parse", "HEAD")
    assert (attempt["state"], attempt["machine"]) == ("done", {"cores": 2})
    assert {"cpu_s", "wall_s"} <= attempt.keys()
    assert (tmp_path / "output/group/one/stdout.txt").read_text() == "rows\n"
    assert not any(path.is_symlink() for path in (tmp_path / "output").rglob("*"))


def test_failed_steps_stop_no_other_and_keep_their_files_only_if_they_resume(tmp_path):
    steps = tiny("restarts", "fail"), tiny("resumes", "fail", resumes=True), tiny("good")
    with pytest.raises(click.ClickException, match=r"tries again: restarts, resumes$"):
        run(tmp_path, *steps)
    assert states(tmp_path, *steps) == ["failed", "failed", "done"]
    assert (tmp_path / "output/restarts/stderr.txt").read_text() == "broken\n"

    (tmp_path / "mended").touch()
    run(tmp_path, *steps)

    assert attempts(tmp_path, *steps) == [1, 2, 1]


def test_untimed_steps_run_together_and_a_timed_one_after_them(tmp_path):
    run(tmp_path, tiny("timed", "record", is_timed=True), tiny("left", "meet"), tiny("right", "meet"), jobs=3)

    seen = json.loads((tmp_path / "output/timed/stdout.txt").read_text())["steps"]
    assert [seen[name][0]["state"] for name in ("left", "right")] == ["done", "done"]


def test_a_timed_step_does_not_start_on_a_busy_machine(tmp_path):
    steps = tiny("timed", is_timed=True), tiny("other")
    with pytest.raises(click.ClickException, match="on an idle machine, or raise --max-load"):
        run(tmp_path, *steps, max_load=-1)

    assert states(tmp_path, *steps) == ["pending", "done"]


def test_all_missing_inputs_are_named_before_any_step(tmp_path):
    absent = Requirement("a tool: install it", lambda: False)
    steps = tiny("ready"), tiny("one", data=("a.csv",)), tiny("two", data=("b.csv",), requirements=(absent,))
    with pytest.raises(click.ClickException, match=r"a\.csv\n.*b\.csv\n  a tool: install it"):
        run(tmp_path, *steps)

    assert states(tmp_path, *steps) == ["pending"] * 3


@pytest.mark.parametrize("name", ["node/code.py", "benchmarks/new.py", "tests/consensus/harness.py"])
def test_other_code_is_refused_until_the_commit_is_checked_out(tmp_path, clone, name):
    run(tmp_path, tiny("one"))
    first = read_record(tmp_path / "output")["commit"]
    (clone / name).parent.mkdir(parents=True, exist_ok=True)
    (clone / name).write_text("changed")
    with pytest.raises(click.ClickException, match=f"uncommitted changes.*\n.*{name}"):
        run(tmp_path, tiny("two"))
    commit(clone, {})
    with pytest.raises(click.ClickException, match=f"git checkout {first}"):
        run(tmp_path, tiny("two"))

    evidence_runner.git(clone, "checkout", first)
    run(tmp_path, tiny("two"))


def test_docs_and_stored_tables_may_change(tmp_path, clone):
    run(tmp_path, tiny("one"))
    names = "docs/a.md", "benchmarks/README.md", "benchmarks/stored/a.csv", "tests/test_a.py"
    commit(clone, dict.fromkeys(names, "new"))
    (clone / "docs/a.md").write_text("uncommitted")

    run(tmp_path, tiny("two"))

    assert states(tmp_path, tiny("one"), tiny("two")) == ["done", "done"]


def test_results_are_deleted_if_the_code_changes_during_their_step(tmp_path):
    steps = tiny("before"), tiny("during", "edit", resumes=True), tiny("after")
    with pytest.raises(click.ClickException, match="uncommitted changes"):
        run(tmp_path, *steps)

    assert states(tmp_path, *steps) == ["done", "unfinished", "pending"]
    assert not (tmp_path / "output/during").exists()


def test_a_folder_with_other_files_is_left_alone(tmp_path):
    (tmp_path / "output/one").mkdir(parents=True)
    with pytest.raises(click.ClickException, match="is not empty"):
        run(tmp_path, tiny("one"))

    assert [path.name for path in (tmp_path / "output").rglob("*")] == ["one"]


@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM", "SIGKILL"])
def test_a_stopped_run_keeps_its_finished_steps_and_resumes(tmp_path, name):
    steps = tiny("before"), tiny("during", name, resumes=True), tiny("after")
    program = f"""
from pathlib import Path
from benchmarks.evidence_runner import Runner, Step
Runner(Path("clone"), Path("data"), Path("output"), {{}}).run({steps!r}, jobs=1, max_load=0)
"""
    variables = os.environ | {"PYTHONPATH": os.pathsep.join((str(ROOT), os.environ["PYTHONPATH"]))}
    done = subprocess.run([sys.executable, "-c", program], cwd=tmp_path, env=variables, check=False)
    assert done.returncode == (-signal.SIGKILL if name == "SIGKILL" else 130)
    assert states(tmp_path, *steps) == ["done", "unfinished", "pending"]
    if name == "SIGKILL":
        with pytest.raises(click.ClickException, match="a step of a killed run"):
            run(tmp_path, *steps)
        os.kill(read_record(tmp_path / "output")["steps"]["during"][0]["pid"], signal.SIGKILL)
        with (tmp_path / "output/evidence.lock").open() as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)  # waits until the step has ended

    (tmp_path / "mended").touch()
    run(tmp_path, *steps)

    assert attempts(tmp_path, *steps) == [1, 2, 1]


def test_a_step_in_a_namespace_has_only_loopback(tmp_path):
    try:
        namespaces.require_permission()
    except namespaces.NotPermitted as error:
        pytest.skip(str(error))

    run(tmp_path, tiny("one", "interfaces", needs_namespace=True))

    assert (tmp_path / "output/one/stdout.txt").read_text() == "lo\n"


@pytest.fixture
def evidence():
    pytest.importorskip("pandas")
    pytest.importorskip("torch")
    return importlib.import_module("benchmarks.evidence")


@pytest.mark.slow
def test_each_benchmark_accepts_its_steps_command_line(evidence, tmp_path, monkeypatch):
    class Parsed(Exception):
        pass

    def parse_only(parser, *_):
        assert parser.parse_known_args(words)[1] == []
        raise Parsed

    monkeypatch.setattr(argparse.ArgumentParser, "parse_args", parse_only)
    for name in ("heart", "exports"):
        (tmp_path / name).mkdir()
    for step in evidence.STEPS:
        name, *words = step.words(tmp_path)
        words = [str(tmp_path) if word == str(evidence.NVFLARE_ENVIRONMENT) else word for word in words]
        module = importlib.import_module(name)
        main = (module if hasattr(module, "main") else importlib.import_module(f"{name}.__main__")).main
        if isinstance(main, click.Command):
            main.make_context(name, words)
        else:
            with pytest.raises(Parsed):
                main()
        assert step.stdout.endswith(".json") or FOLDER in " ".join(step.command), "its results go elsewhere"
    assert len({step.name for step in evidence.STEPS}) == len(evidence.STEPS)


@pytest.mark.slow
def test_the_papers_experiments_use_the_latest_rules(evidence):
    for step in evidence.selected_steps(["papers"]):
        path = ROOT / "examples/experiments/results" / f"{Path(step.name).name}.toml"
        assert "edition" not in tomllib.loads(path.read_text())


@pytest.mark.slow
def test_the_list_shows_the_selected_steps_and_writes_nothing(evidence, tmp_path):
    folders = [str(tmp_path / "data"), str(tmp_path / "output"), "--list"]

    listed = CliRunner().invoke(evidence.main, [*folders, "--only", "storage", "--only", "tables/lu*"])
    refused = CliRunner().invoke(evidence.main, [*folders, "--only", "nothing"])

    assert [" ".join(line.split()) for line in listed.output.splitlines()] == [
        "Does it beat training alone on private tables?",
        "tables/lung pending 1 min lacks lung/lung.csv",
        "How fast and how large is it?",
        "storage pending 2 min timed",
        "2 of 2 steps are left, with about 3 CPU minutes.",
    ]
    assert "no step matches nothing" in refused.output
    assert not (tmp_path / "output").exists()
