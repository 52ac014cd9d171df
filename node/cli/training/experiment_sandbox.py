"""Runs a recipe's experiment in the sandbox, as a second `bflnode experiment resume`.

The whole command goes there, because an experiment imports a recipe without `train` into its own process.
"""

import os
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.recipes.environment import environment_paths
from bflnode.fl.recipes.process import inherited_variables, interpreter
from bflnode.fl.recipes.sandbox import sandboxed_python
from bflnode.node.config.home import expanded
from bflnode.node.experiments.run import read_data
from bflnode.node.experiments.store import ExperimentFolder
from bflnode.node.ingest.datasets import kind_and_place
from bflnode.node.ingest.recipe_sandbox import homeless_sandbox

_COMMAND_VARIABLES = re.compile(r"\w+_NUM_THREADS|PYTHONPATH|TERM|COLUMNS|NO_COLOR")
"""The environment variables that the command needs besides a recipe's."""

_START = """
import os, signal, sys
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGUSR1, lambda *_: signal.raise_signal(signal.SIGINT))
os.environ["TMPDIR"] = os.getcwd()
os.makedirs(caller := sys.argv.pop(1), exist_ok=True)
os.chdir(caller)
from bflnode.node.cli.__main__ import main
main()
"""
"""SIGUSR1 stands for Ctrl-C, which would end bubblewrap at once. The clients' files go to disk, and not into memory."""


def resume_in_sandbox(
    folder: ExperimentFolder, options: Sequence[str], readable: Sequence[Path], events: Path | None
) -> int:
    """Run the command with these options, and return its exit status; raises `RecipeError` or `DatasetError`.

    It can read the files that the experiment names and `readable`, and write only the results and the `events` folder.
    """
    experiment = folder.experiment
    if experiment.data.download:  # the sandbox has no network
        read_data(folder)
    data = folder.source / expanded(experiment.data.path) if experiment.data.path else None
    variables = inherited_variables() | {
        key: os.environ[key] for key in os.environ if _COMMAND_VARIABLES.fullmatch(key)
    }
    with ExitStack() as cleanup:
        work = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="bflnode-experiment-")))
        inputs = [path for path in _inputs(folder, variables, work) if os.access(path, os.R_OK)]
        if events is not None:
            events.mkdir(parents=True, exist_ok=True)
        command = sandboxed_python(
            homeless_sandbox([*inputs, *readable]),
            sys.executable,
            variables,
            work=work,
            state=folder.path,
            data=data,
            has_gpu=experiment.training.device != "cpu",
            outputs=[] if events is None else [events],
        )
        # The recipe can rewrite experiment.json, from which the next command learns what to mount.
        cleanup.callback(folder.save_metadata, source=str(folder.source))
        command += ["-P", "-c", _START, str(Path.cwd()), "experiment", "resume", "--no-sandbox", *options]
        # In a session of its own, the recipe cannot type into the terminal.
        child = subprocess.Popen(
            [*command, "--", str(folder.path)], stdin=subprocess.DEVNULL, env=variables, start_new_session=True
        )
        for number in (signal.SIGINT, signal.SIGTERM):
            earlier = signal.signal(number, lambda *_: os.killpg(child.pid, signal.SIGUSR1))
            cleanup.callback(signal.signal, number, earlier)
        return child.wait()


def _inputs(folder: ExperimentFolder, variables: dict[str, str], work: Path) -> Iterator[Path]:
    experiment = folder.experiment
    settings = experiment.task_settings
    yield folder.path / "experiment.toml"  # read-only, since it says which code runs outside the sandbox
    yield Path("/sys/fs/cgroup")  # the limits on cores and memory
    for name in filter(None, (experiment.recipe, experiment.rules, settings.initial)):
        yield folder.source / expanded(name)
    for source in filter(None, (settings.probe, settings.validation)):
        with suppress(DatasetError):  # the run reports it
            yield from filter(None, [kind_and_place(source, folder.source)[1]])
    if python := experiment.python:
        program = interpreter(folder.source / expanded(python) if "/" in python else python)
        yield from (path for path in environment_paths(program, variables, work) if path != path.parent)
