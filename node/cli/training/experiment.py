"""The verbs of experiments, `bflnode experiment …`: options, progress, and how answers look."""

import shlex
import signal
import sys
from collections.abc import Callable
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click

from bflnode.node.cli.console.event_files import event_files, tensorboard_option
from bflnode.node.cli.console.options import INTERRUPTED, CommandError, OwnPath, examples, json_option
from bflnode.node.cli.console.output import emit, printable, reading_bar, table, terminal_width
from bflnode.node.cli.console.sandbox_options import sandbox_options
from bflnode.node.cli.console.terminal import unfiltered
from bflnode.node.support.formatting import duration, percent, short

if TYPE_CHECKING:
    from bflnode.node.experiments.run import Progress
    from bflnode.node.experiments.store import ExperimentFolder

Function = TypeVar("Function", bound=Callable[..., Any])

MAX_JOBS = 1024
"""Workers: a Ray cluster may have many cores."""


@click.group(
    epilog=examples(
        "bflnode experiment run digits.toml",
        "bflnode experiment resume digits --jobs 4",
        "bflnode experiment report digits",
    )
)
def experiment() -> None:
    """Compare federated learning methods in simulation.

    An experiment simulates many clients in one process, with the same learning code as a real network.
    """


def _worker_options(function: Function) -> Function:
    jobs = click.option(
        "--jobs",
        type=click.IntRange(1, MAX_JOBS),
        default=1,
        show_default=True,
        help="Number of clients that train in parallel.",
    )
    ray = click.option(
        "--ray",
        "ray_address",
        metavar="ADDRESS",
        help="Train on a Ray cluster: its address, `auto`, or `local` for one on this machine.",
    )
    return jobs(ray(sandbox_options(tensorboard_option(json_option(function)))))


_directory = click.argument("directory", metavar="DIR", type=OwnPath())


@experiment.command(
    epilog=examples(
        "bflnode experiment run digits.toml",
        "bflnode experiment run digits.toml -o results/digits --jobs 2",
        "bflnode experiment run digits.toml --tensorboard events",
        "bflnode experiment run own.toml --recipe my-recipe",
    )
)
@click.argument("file", metavar="FILE", type=OwnPath())
@click.option(
    "-o",
    "--output",
    "directory",
    metavar="DIR",
    type=OwnPath(),
    help="Folder for the results; default: the experiment's name.",
)
@click.option("--recipe", metavar="FOLDER", type=OwnPath(), help="Train this recipe; runs its code on this machine.")
@click.option("--python", metavar="PYTHON", default="", help="The recipe's interpreter; default: bflnode's own.")
@_worker_options
def run(
    file: Path,
    directory: Path | None,
    jobs: int,
    ray_address: str | None,
    as_json: bool,
    tensorboard: Path | None,
    recipe: Path | None = None,
    python: str = "",
    **confinement: Any,
) -> None:
    """Run the experiment that FILE describes.

    Results do not depend on --jobs or --ray. A recipe runs in the sandbox, but the code in `rules` has your rights.
    """
    from bflnode.node.experiments.file import read_experiment
    from bflnode.node.experiments.run import check_new_experiment
    from bflnode.node.experiments.store import make_folder

    overrides = {} if recipe is None else {"recipe": str(recipe.absolute())}
    if python:
        overrides["python"] = str(Path(python).expanduser().absolute()) if "/" in python else python
    described, content = read_experiment(file, overrides)
    check_new_experiment(described, file.parent)
    folder = make_folder(directory or Path(described.name), file, described, content)
    _start(folder, jobs, ray_address, as_json, tensorboard, **confinement)


@experiment.command(epilog=examples("bflnode experiment resume digits", "bflnode experiment resume digits --jobs 4"))
@_directory
@_worker_options
def resume(directory: Path, **options: Any) -> None:
    """Resume a stopped experiment after its last learning round."""
    from bflnode.node.experiments.store import open_folder

    _start(open_folder(directory), **options)


@experiment.command("list", epilog=examples("bflnode experiment list", "bflnode experiment list results --json"))
@click.argument("directory", metavar="[DIR]", type=OwnPath(), default=".")
@json_option
def list_experiments(directory: Path, as_json: bool) -> None:
    """List experiments, or the runs of one experiment.

    DIR is a folder of experiments or one experiment's folder; default: the current folder.
    """
    from bflnode.node.experiments.file import ExperimentError
    from bflnode.node.experiments.store import describe, describe_all, open_folder

    if not directory.is_dir():
        raise ExperimentError(f"{directory} is not a folder: give a folder that contains experiments")
    if (directory / "experiment.toml").exists():
        emit(describe(open_folder(directory)), as_json, _show_runs)
        return
    emit(describe_all(directory), as_json, _show_experiments)


@experiment.command(
    epilog=examples(
        "bflnode experiment report digits",
        "bflnode experiment report digits --against fedavg",
        "bflnode experiment report first second -o report",
    )
)
@click.argument("directories", metavar="DIR...", type=OwnPath(), nargs=-1, required=True)
@click.option("-o", "--output", metavar="DIR", type=OwnPath(), help="Folder for the report; default: the first DIR.")
@click.option("--plots/--no-plots", default=True, help="Draw plots; needs matplotlib (bflnode[experiments]).")
@click.option(
    "--against", metavar="LABEL", default="", help="Reference method for paired differences; default: the first method."
)
@json_option
def report(directories: tuple[Path, ...], output: Path | None, plots: bool, as_json: bool, against: str = "") -> None:
    """Write report.md for one or more experiments.

    The report has tables over seeds with paired differences, also as LaTeX, and plots as PNG and PDF.
    """
    from bflnode.node.experiments.report import write_report
    from bflnode.node.experiments.store import open_folder

    answer = write_report([open_folder(path) for path in directories], output or directories[0], plots, against=against)
    emit(answer, as_json, _show_report)


def _show_report(answer: Any) -> None:
    """Scripts read the report's path from standard output, so the other files are named on standard error."""
    click.echo(answer["markdown"])
    for kind, key in (("LaTeX tables", "latex_tables"), ("PDF figures", "pdf_plots")):
        for pattern in dict.fromkeys(path.with_stem("*") for path in map(Path, answer[key])):
            click.echo(f"{kind}: {pattern}", err=True)


def _start(
    folder: "ExperimentFolder",
    jobs: int,
    ray_address: str | None,
    as_json: bool,
    tensorboard: Path | None,
    *,
    sandbox: bool | None = None,
    readable: tuple[Path, ...] = (),
) -> None:
    """Play an experiment in this process, or in the sandbox if it has a recipe."""
    from bflnode.fl.recipes.installation import RecipeError
    from bflnode.node.ingest.recipe_sandbox import uses_sandbox

    has_recipe = bool(folder.experiment.recipe)
    if (sandbox or readable) and not has_recipe:
        raise click.UsageError("the sandbox is for an experiment with a recipe: omit --sandbox and --sandbox-read.")
    try:
        if not (has_recipe and uses_sandbox(sandbox, readable)):
            _play(folder, jobs, ray_address, as_json, tensorboard)
            return
        from .experiment_sandbox import resume_in_sandbox

        values = {"--jobs": jobs, "--ray": ray_address, "--tensorboard": tensorboard}
        options = [f"{option}={value}" for option, value in values.items() if value] + (["--json"] if as_json else [])
        status = resume_in_sandbox(folder, options, readable, tensorboard)
    except RecipeError as error:
        raise CommandError(printable(error)) from error
    if status:
        hint = "--sandbox-read PATH lets it read further files, also in `experiment resume`"
        click.echo(f"The experiment ran in the sandbox, without a network: {hint}.", err=True)
        click.get_current_context().exit(status if status > 0 else 128 - status)


def _play(
    folder: "ExperimentFolder", jobs: int, ray_address: str | None, as_json: bool, tensorboard: Path | None
) -> None:
    from bflnode.node.experiments.run import Workers, run_experiment
    from bflnode.node.experiments.run_reader import RunReader
    from bflnode.node.experiments.store import describe

    runs = {plan.name: RunReader(folder, plan) for plan in folder.plans}
    reused = describe(folder)["finished"]
    before = signal.signal(signal.SIGTERM, signal.default_int_handler)  # batch systems send it
    try:
        with reading_bar() as reading, event_files(tensorboard) as update:

            def note(run: str) -> None:
                if tensorboard is not None:
                    named = runs[run].metrics()
                    rows = ({**entry, "metrics": named.get(entry["number"])} for entry in runs[run].journal())
                    # Training alone is a run of its own there, which may come later.
                    update(run, ({**entry, "control_accuracy": None} for entry in rows))

            def show(progress: "Progress") -> None:
                _show_progress(progress)
                note(progress.run)

            run_experiment(folder, Workers(jobs, ray_address), show, reading)
            for run in runs:  # also of those that were done before
                note(run)
    except KeyboardInterrupt as error:
        raise CommandError(
            f"stopped: continue with `bflnode experiment resume {shlex.quote(str(folder.path))}`", exit_code=INTERRUPTED
        ) from error
    finally:
        signal.signal(signal.SIGTERM, before)
    emit(describe(folder), as_json, _show_runs)
    if not as_json:
        if reused:
            click.echo(f"reused {reused} of {len(runs)} runs, which were already done")
        quoted = shlex.quote(str(folder.path))
        option = "" if find_spec("matplotlib") else " --no-plots"
        click.echo(f"tables are in {folder.path}; `bflnode experiment report {quoted}{option}` writes a report")


def _show_progress(progress: "Progress") -> None:
    """A line a round on standard error, which is overwritten where it is a terminal."""
    left = "" if progress.seconds_left is None else f", {duration(round(progress.seconds_left * 1000))} left"
    named = ", ".join(f"{name} {value:.4g}" for name, value in progress.metrics.items())
    quality = named or f"received {percent(progress.received)}, post {percent(progress.post)}"
    line = f"{progress.run}: round {progress.round} of {progress.rounds}, {quality}, {progress.seconds:.1f} s{left}"
    width = terminal_width(sys.stderr)
    if width is None:
        click.echo(line, err=True)
        return
    is_last = progress.round == progress.rounds
    shown = line if len(line) < width else f"{line[: width - 2]}…"  # a line that goes on below isn't overwritten whole
    click.echo(f"\r\x1b[K{printable(shown)}", file=unfiltered(sys.stderr), nl=is_last)


def _show_runs(answer: Any) -> None:
    click.echo(f"{answer['name']}: {answer['finished']} of {len(answer['runs'])} runs done, {answer['state']}")
    table(
        ("run", "round", "time", "head id"),
        (
            (
                run["name"],
                f"{run['round']} of {run['rounds']}" + ", diverged" * ("divergence" in run),
                duration(round(run["seconds"] * 1000)),
                short(run["head"]),
            )
            for run in answer["runs"]
        ),
    )


def _show_experiments(answers: Any) -> None:
    table(
        ("experiment", "folder", "state", "runs", "rounds"),
        (
            (
                answer["name"],
                answer["directory"],
                answer["state"],
                f"{answer['finished']} of {len(answer['runs'])}",
                f"{sum(run['round'] for run in answer['runs'])} of {sum(run['rounds'] for run in answer['runs'])}",
            )
            for answer in answers
        ),
        empty="no experiments here: `bflnode experiment run FILE.toml` starts one",
    )
