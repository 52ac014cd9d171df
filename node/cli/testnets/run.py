"""The commands `testnet run`, `resume` and `report`, which finish a testnet's task, verify it and report."""

import shlex
import signal
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NoReturn

import click

from bflnode.node.cli.console.option_groups import GroupedCommand
from bflnode.node.cli.console.options import VERIFICATION_FAILED, OwnPath, examples, full_option, json_option
from bflnode.node.cli.console.output import emit, notify, paragraph, printable

from .setup import COMMON_OPTIONS, creation_options, directory_argument, open_testnet, reporting_errors, with_outcome


@click.command(
    cls=GroupedCommand,
    groups=creation_options,
    common=COMMON_OPTIONS,
    epilog=examples(
        "bflnode testnet run",
        "bflnode testnet run --data patients.csv --outcome diagnosis",
        "bflnode testnet run --data photos --architecture auto",
        "bflnode testnet run --demo -v 6 --rule paa --faulty 1",
        "bflnode testnet run --rule paa --probe-mode aggregator",
        "bflnode testnet run --pay shapley --election race --faulty 1 --tasks 3",
        "bflnode testnet run -v 10 --rounds 20 --alpha 0.1 --clusters 4 --keep net",
        "bflnode testnet run --dataset fashion-mnist --samples 3000 --json",
        "bflnode testnet run -v 4 --clients 60",
        "bflnode testnet run --epsilon 2",
        "bflnode testnet run --task-file task.toml --set reward=5",
        "bflnode testnet run --sites clinics --outcome diagnosis",
        "bflnode testnet run --sites clinics --outcome diagnosis --shared-noise",
        "bflnode testnet run --sites clinics --outcome died --time days --columns age,sex --analysis cox",
        "bflnode testnet run --secure-aggregation",
        "bflnode testnet run --sites photos --encoder dinov2-small",
        "bflnode testnet run --sites banks --outcome label --text text --encoder minilm",
        "bflnode testnet run --recipe my-recipe",
    ),
)
@click.option(
    "--keep",
    type=OwnPath(),
    help="New folder in which to keep the testnet. Default: NAME-trial with your data or recipe, else a temporary one.",
)
@click.option(
    "--tasks",
    type=click.IntRange(min=1),
    default=1,
    metavar="N",
    help="Number of successive tasks from one requester, on the demo's data. Reputation changes when a task ends.",
)
@json_option
@full_option
def run(keep: Path | None, as_json: bool, is_full: bool = False, **values: Any) -> None:
    """Create a testnet, run its task, verify it and report.

    Without options about data, model, training or size, this is the demo: five nodes with 30 handwritten digits each.
    One group of nodes sees the digits upright, and the other rotated. --rule paa selects the BFLN paper's method.
    --demo keeps these groups with other sizes and options; -v N alone partitions all digits with label skew instead.

    With --data, the nodes found a network on random parts of your dataset; images train for 10 rounds. The report
    names any trial to run next, and ends with the command that exports the model.

    Exit code 0 if every check passes, 4 if one fails. Ctrl-C stops all nodes; `bflnode testnet resume` continues.
    """
    from bflnode.node.testnets.one_dataset import own_inputs, trial_folder
    from bflnode.node.testnets.run import run_testnet
    from bflnode.node.testnets.running.resuming import advising_to_resume, earlier_trial_text

    from .options import parse_options
    from .progress import open_view

    options = parse_options(values, is_demo=True)
    earlier = ""
    with ExitStack() as stack:
        stack.enter_context(reporting_errors(values["task"]))
        _interrupt_on_signals()
        options = with_outcome(options)
        if keep is None and (inputs := own_inputs(options)):
            keep = stack.enter_context(trial_folder(inputs))
            if earlier := earlier_trial_text(keep):
                notify(earlier)
        stack.enter_context(advising_to_resume(keep))
        folder = keep or Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bflnet-")))
        view = stack.enter_context(open_view())
        report = run_testnet(folder.absolute(), options, view)
    _show_run(report, keep, as_json=as_json, is_full=is_full, remark=earlier)


@click.command(epilog=examples("bflnode testnet resume patients-trial"))
@directory_argument
@json_option
@full_option
def resume(directory: Path, as_json: bool, is_full: bool = False) -> None:
    """Continue an interrupted run, verify it and report.

    The nodes keep their data, settings and finished rounds. They must be stopped.

    Exit code 0 if every check passes, 4 if one fails. Ctrl-C stops all nodes.
    """
    from bflnode.node.testnets.run import resume_testnet
    from bflnode.node.testnets.running.resuming import advising_to_resume

    from .progress import open_view

    _interrupt_on_signals()
    with reporting_errors(), advising_to_resume(directory), open_view() as view:
        report = resume_testnet(open_testnet(directory), view)
    _show_run(report, directory, as_json=as_json, is_full=is_full)


def _show_run(report: dict[str, Any], keep: Path | None, *, as_json: bool, is_full: bool, remark: str = "") -> None:
    from bflnode.node.testnets.trial_summary import embedding_cache_text

    from .report_text import print_report, print_summary

    emit(report, as_json, print_report if is_full else print_summary)
    if remark and not as_json:
        paragraph(remark)
    if not as_json and (cache := embedding_cache_text(report)):
        paragraph(cache)
    if keep is not None and not as_json and (report["options"]["data"] or report["options"]["sites"]):
        from bflnode.node.cli.admin.trial_home import show_network_commands

        show_network_commands(keep)
    if keep is not None and not as_json and not _show_export(report, keep):
        paragraph(
            f"kept in {keep}: inspect it with "
            f"`bflnode rounds --home {shlex.quote(str(keep / report['balances'][0]['node']))}`"
        )
    _exit_by(report)


def _show_export(report: dict[str, Any], folder: Path) -> bool:
    """End the report on a user's data or code with the export command; False if it has none."""
    from bflnode.node.testnets.advised_model import advised_model
    from bflnode.node.testnets.repair import RESULT_CHECK
    from bflnode.node.testnets.trial_summary import export_command

    is_lost = any(check["id"] == RESULT_CHECK for check in report["checks"])
    is_own = any(report["options"].get(key) for key in ("data", "sites", "recipe"))
    command = export_command(report, folder) if is_own and not is_lost else ""
    if command and (advised := advised_model(report)):
        details = f"`bflnode testnet report {shlex.quote(str(folder))} --full` shows all details"
        export = f"Export the {advised.kind} model:"
        paragraph(f"{folder} keeps a copy of the data; {details}. {export}")
        click.echo(f"  {printable(command)}")
    return bool(command)


def _interrupt_on_signals() -> None:
    for number in (signal.SIGTERM, signal.SIGHUP):  # a supervisor, a closed terminal: as clean as Ctrl-C
        signal.signal(number, _interrupt)


def _interrupt(_number: int, _frame: object) -> NoReturn:
    raise KeyboardInterrupt


@click.command(epilog=examples("bflnode testnet report net", "bflnode testnet report net --json"))
@directory_argument
@json_option
@full_option
def report(directory: Path, as_json: bool, is_full: bool = False) -> None:
    """Verify a stopped testnet from its genesis and report.

    A damaged or missing result is first restored, from another home or from the stored updates.

    Exit code 0 if every check passes, 4 if one fails.
    """
    from bflnode.node.testnets.report import make_report

    from .report_text import print_report, print_summary

    with reporting_errors():
        made = make_report(open_testnet(directory)).to_json()
    emit(made, as_json, print_report if is_full else print_summary)
    if not as_json:
        _show_export(made, directory)
    _exit_by(made)


def _exit_by(report: dict[str, Any]) -> None:
    if not report["passed"]:
        click.get_current_context().exit(VERIFICATION_FAILED)
