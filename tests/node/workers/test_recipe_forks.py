"""Recipes that a real launcher's fork server starts, compared with those that get a new interpreter."""

import json
import os
import resource
import signal
import subprocess
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from bflnode.fl.recipes import process
from bflnode.fl.recipes.installation import Sandbox
from bflnode.fl.recipes.learner import RecipeConfig, RecipeError, count_samples, stop_processes
from bflnode.node.workers import launcher_client
from bflnode.node.workers.launcher_client import begin_launcher
from bflnode.node.workers.start import set_idle_priority
from bflnode.storage.known_process import KnownProcess
from tests.contrib.test_recipe_sandbox import skip_without_bubblewrap
from tests.fl.recipes.tiny import installed, write_files
from tests.forked_recipes import fork_recipe
from tests.waiting import DEADLINE_S

pytestmark = pytest.mark.slow

SECRET = "a passphrase that only the launcher has"

RECIPE = """
import json, os, resource, signal, subprocess, sys, time
from pathlib import Path

was_preloaded = "torch" in sys.modules
import torch


def build_model():
    return {"weight": torch.zeros(1).numpy()}


def load_data(path, split):
    links = [link for link in Path("/proc/self/fd").iterdir() if link.exists()]
    work = str(Path.cwd().parent)
    seen = {
        "variables": dict(os.environ),
        "files": sorted(str(link.readlink()).partition(":")[0] for link in links),
        "paths": [name.replace(work, "") for name in (str(Path.cwd()), *sys.path)],
        "flags": str(sys.flags),
        "hash": hash("text"),
        "threads": torch.get_num_threads(),
        "has_cuda": torch.cuda.is_initialized(),
        "limits": [resource.getrlimit(resource.RLIMIT_NOFILE), os.umask(0o22), sorted(os.sched_getaffinity(0))],
        "signals": [list(signal.pthread_sigmask(signal.SIG_BLOCK, ())), signal.getsignal(signal.SIGCHLD)],
        "leads_group": os.getpgrp() == os.getpid() and os.getsid(0) == os.getppid(),
    }
    start = Path("/proc/self/environ").read_text()
    about = {"was_preloaded": was_preloaded, "start": start, "pid": os.getpid(), "work": work}
    (Path(os.environ["RECIPE_STATE"]) / "seen").write_text(json.dumps([seen, about]))
    exec(os.environ.get("RECIPE_THEN", ""))
    return [0, 1]


def train(model, data, config):
    pass


def evaluate(model, data, config):
    return {"loss": 0.0}
"""


@pytest.fixture(scope="module")
def launcher(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("BFLNODE_PASSPHRASE", SECRET)
        running = begin_launcher(tmp_path_factory.mktemp("run"), is_tied=True, defers_torch=True).wait()
    with running.process:
        yield running.client


@pytest.fixture(autouse=True)
def _forking(launcher):
    with process.RECIPE_FORK.set(partial(fork_recipe, launcher)):
        yield
    stop_processes()


@pytest.fixture
def installation(tmp_path):
    return installed(write_files(tmp_path / "code", {"recipe.py": RECIPE}))


def run(installation, **settings):
    """Run the recipe, and return its process's properties: those that a fork must preserve, and the others."""
    count_samples(installation, Path(installation.folder), RecipeConfig(device="cpu", **settings))
    return json.loads((Path(installation.state) / "seen").read_text())


def test_forked_recipe_sees_what_a_new_interpreter_sees_and_nothing_of_the_launcher(installation, monkeypatch):
    monkeypatch.setenv("RECIPE_SITE", "north")
    files, mask = resource.getrlimit(resource.RLIMIT_NOFILE), os.umask(0o27)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files[0] - 1, files[1]))
    try:
        forked, about_fork = run(installation)
        stop_processes()
        with process.RECIPE_FORK.set(None):
            new, about_new = run(installation)
    finally:
        os.umask(mask)
        resource.setrlimit(resource.RLIMIT_NOFILE, files)
    assert (about_fork["was_preloaded"], about_new["was_preloaded"]) == (True, False)
    assert forked == new
    assert SECRET not in about_fork["start"]


def test_sites_share_one_server_and_a_killed_one_is_replaced(installation, launcher, monkeypatch):
    def servers():
        lines = launcher.socket_path.with_name("launcher.log").read_text().splitlines()
        return [int(line.split()[-1]) for line in lines if "recipe server is process" in line]

    _, first = run(installation)
    before = servers()
    monkeypatch.setenv("RECIPE_SITE", "south")
    seen, _ = run(replace(installation, log=f"{installation.log}2", state=f"{installation.state}2"))
    assert (seen["variables"]["RECIPE_SITE"], servers()) == ("south", before)
    with KnownProcess(before[-1]) as server:
        server.signal(signal.SIGKILL)
        assert server.wait(DEADLINE_S)
    assert run(installation)[1]["pid"] == first["pid"]
    assert run(replace(installation, log=f"{installation.log}3"))[1]["was_preloaded"]


def test_forked_recipe_that_hangs_shows_its_stack_and_leaves_nothing(installation, tmp_path, monkeypatch):
    run(installation)  # so that the server is ready
    stop_processes()
    child = "subprocess.Popen(['sleep', '600'], start_new_session=True).pid"
    monkeypatch.setenv("RECIPE_THEN", f"Path('{tmp_path}/child').write_text(str({child})); time.sleep(600)")
    with pytest.raises(RecipeError) as failure:
        run(installation, timeout_s=3)
    assert "in load_data" in failure.value.output
    _, about = json.loads((Path(installation.state) / "seen").read_text())
    left = (about["work"], f"/proc/{about['pid']}", f"/proc/{(tmp_path / 'child').read_text()}")
    assert [name for name in left if Path(name).exists()] == []


def test_forked_recipe_that_ends_between_calls_is_replaced(installation):
    _, first = run(installation)
    with KnownProcess(os.getsid(first["pid"])) as supervisor:
        os.kill(first["pid"], signal.SIGKILL)
        assert supervisor.wait(DEADLINE_S)
    assert run(installation)[1]["pid"] != first["pid"]


def test_forked_recipe_has_its_exit_status(installation, monkeypatch):
    monkeypatch.setenv("RECIPE_THEN", "os._exit(7)")
    with pytest.raises(RecipeError) as failure:
        run(installation)
    assert "Exit status 7." in failure.value.output


def test_forked_recipe_yields_with_its_worker_and_ends_when_that_is_killed(installation, launcher):
    program = f"""
from pathlib import Path
from bflnode.fl.recipes.learner import *
from bflnode.fl.recipes.installation import Installation
from bflnode.node.workers.recipe_forks import LauncherClient, forking_recipes
with forking_recipes(LauncherClient(Path("{launcher.socket_path}"))):
    count_samples({installation!r}, Path(), RecipeConfig())
"""
    busy = {**os.environ, "RECIPE_THEN": "print('busy', file=open(os.environ['RECIPE_PIPE'], 'w')); time.sleep(600)"}
    os.mkfifo(pipe := f"{installation.folder}.pipe")
    with subprocess.Popen([sys.executable, "-Pc", program], env=busy | {"RECIPE_PIPE": pipe}) as worker:
        try:
            Path(pipe).read_text()
            _, about = json.loads((Path(installation.state) / "seen").read_text())
            recipe = KnownProcess(about["pid"])
            set_idle_priority(worker.pid, is_idle=True)
            assert (about["was_preloaded"], os.sched_getscheduler(recipe.pid)) == (True, os.SCHED_IDLE)
        finally:
            worker.kill()
    assert recipe.wait(DEADLINE_S)


@pytest.mark.parametrize(
    "files",
    [
        {"recipe.py": f"import os\nos.environ['OMP_NUM_THREADS'] = '1'\n{RECIPE}"},
        {"recipe.py": RECIPE.replace("import torch\n", "raise SystemExit(f'preloaded: {was_preloaded}')\n")},
        {"recipe.py": RECIPE, "timeit.py": "default_timer = Timer = None"},
    ],
    ids=["sets a variable", "does not import torch", "shadows a module"],
)
def test_recipe_for_which_the_import_would_differ_gets_a_new_interpreter(tmp_path, files):
    files["recipe.py"] = files["recipe.py"].replace("was_preloaded = ", "sys.exit('torch' in sys.modules)\n_ = ")
    with pytest.raises(RecipeError) as failure:
        run(installed(write_files(tmp_path / "code", files)))
    assert "SystemExit: False" in failure.value.output


@pytest.mark.parametrize("reason", ["python", "sandbox", "namespace"])
def test_recipe_with_its_own_python_a_sandbox_or_other_namespaces_is_not_forked(tmp_path, monkeypatch, reason):
    source = "import sys\nsys.exit('torch' in sys.modules)\nimport torch\n"
    installation = installed(write_files(tmp_path / "code", {"recipe.py": source}))
    if reason == "python":
        installation = replace(installation, python=str(Path(sys.executable).with_name("python3")))
    elif reason == "sandbox":
        skip_without_bubblewrap()
        installation = replace(installation, sandbox=Sandbox())
    else:
        monkeypatch.setattr(launcher_client, "process_isolation", lambda: "net:[1]")
    with pytest.raises(RecipeError) as failure:
        run(installation)
    assert "SystemExit: False" in failure.value.output
