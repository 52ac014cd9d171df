"""The command `task result`: fetch a task's result, with a proof."""

from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.api.errors import NO_TASKS, QuestionError
from bflnode.node.api.learning_types import ENDED
from bflnode.node.api.pending.work import BASELINE, PERSONALISATION
from bflnode.node.api.selection_types import BEST, NO_REPORTS, Selection, selection_facts
from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.members import Labels, chosen_task, labels_of
from bflnode.node.cli.console.options import (
    NOT_READY,
    VERIFICATION_FAILED,
    CommandError,
    OwnPath,
    command_errors,
    examples,
    home_option,
    json_option,
    reading,
    require_free,
)
from bflnode.node.cli.console.output import emit, facts, notify, paragraph, printable
from bflnode.node.cli.proofs.proof import ANCHOR_KEYS, show_check_command, show_contents, start_option, write_proof
from bflnode.node.support.wait_notices import FIRST_LINE_S

from .chosen_model import described_option
from .model_code import no_code_option
from .task_wait import wait_for_end, wait_through_restarts

if TYPE_CHECKING:
    from bflnode.node.api import learning_types
    from bflnode.node.config.home import Home
    from bflnode.node.queries.reader import Reader

    from .analysis_output import FileRequest

PROOF_KEYS = (*ANCHOR_KEYS, "in_proof")


@click.command(
    "result",
    epilog=examples(
        "bflnode task result digits",
        "bflnode task result digits --wait --best",
        "bflnode task result digits --cluster 1 -o group1.safetensors",
        "bflnode task result digits --wait -o model.safetensors --json",
        "bflnode task result aspirin --wait -o aspirin.proof",
        "bflnode task result colon --csv tables --figures figures --term rx --term age",
        "bflnode proof check digits.safetensors.proof --genesis genesis.json --model digits.safetensors",
    ),
)
@click.argument("reference", metavar="[TASK]", default="")
@click.option(
    "-o",
    "--output",
    type=OwnPath(),
    help="File to write: the model (default: NAME.safetensors), or an analysis' proof (default: NAME.proof).",
)
@click.option("--force", is_flag=True, help="Overwrite existing files.")
@click.option("--wait", is_flag=True, help="Wait for the task's last round, and this site's personalised model.")
@click.option(
    "--best", is_flag=True, help="Fetch the best round's model instead of the last; at a site, its cluster model."
)
@click.option(
    "--cluster",
    type=click.IntRange(0),
    help="Fetch this cluster's model instead of this site's. The number after the last cluster selects the result "
    "for all sites.",
)
@described_option
@no_code_option
@click.option(
    "--no-mapping",
    is_flag=True,
    help="Leave this site's column mapping out of the file, which then takes the schema's names, units and codes.",
)
@click.option(
    "--csv",
    "tables",
    type=OwnPath(),
    metavar="[DIR]",
    is_flag=False,
    flag_value=".",
    help="Write an analysis' tables at full precision as CSV files into DIR, or without DIR into the current folder.",
)
@click.option("--figures", type=OwnPath(), metavar="DIR", help="Write an analysis' figures as SVG files into DIR.")
@click.option(
    "--term",
    "terms",
    multiple=True,
    metavar="NAME",
    help="Show only this formula term, column or coefficient in the forest plots of --figures. Repeat it for several.",
)
@start_option
@home_option
@json_option
def task_result(
    reference: str,
    output: Path | None,
    force: bool,
    wait: bool,
    home: "Home",
    as_json: bool,
    start: int = 0,
    described: bool | None = None,
    tables: Path | None = None,
    figures: Path | None = None,
    terms: tuple[str, ...] = (),
    best: bool = False,
    cluster: int | None = None,
    no_code: bool = False,
    no_mapping: bool = False,
) -> None:
    """Fetch a task's global model, or an analysis' table, with a proof.

    TASK defaults to the latest task that you published. The proof shows that this is the model that was paid for. It is
    written beside the model, and `bflnode proof check` verifies it offline. `bflnode.load_model` reads the
    model. Where the sites have formed groups, a site gets its group's model, and --cluster fetches any other.

    An analysis has no model: its result is printed, and the proof reproduces that table. If the analysis failed, the
    command says why and exits with code 1. --csv and --figures write files for all analyses of a plan that finished.
    """
    from bflnode.node.actions.prediction.local_models import recipe_cautions, wait_at_home
    from bflnode.node.config.account_labels import with_names
    from bflnode.node.queries.reader import open_reader

    from .analysis_output import FileRequest
    from .class_rates import announce_rates, export_command
    from .model_files import copy_model, export_model, warn_of_local_tensors

    if terms and figures is None:
        raise click.UsageError("--term chooses the rows of forest plots: add --figures DIR")
    if no_code and described is False:
        raise click.UsageError("a file with --raw has no code: leave out --no-code")
    with reading(home) as reader, ExitStack() as reopened:
        if tables and not reference and any(task["name"] == str(tables) for task in reader.tasks()):
            name = printable(tables)
            raise click.UsageError(f"{name} after --csv is read as a folder, but names a task: put TASK before --csv")
        if reference and not wait:
            reference, _ = chosen_task(reader, reference)
        reference = reader.task(reference=reference)["id"] if reference else _latest_own(reader)
        has_model = reader.task(reference=reference)["has_model"]
        if (described is not None or no_code) and not has_model:
            raise CommandError("an analysis has no model to describe: leave out --described, --raw and --no-code")
        if has_model and (tables or figures):
            raise CommandError("only an analysis has tables and figures: leave out --csv and --figures")
        selection = reader.task(reference=reference).get("selection")
        if best and not (selection and selection["trains"]):
            raise CommandError("only a task that trains with `select` has a best model: leave out --best")
        if selection and not selection["trains"] and (output or described is not None):
            raise CommandError(
                "the task only evaluates a model, and has no file: leave out --output, --described and --raw"
            )
        if cluster is not None and (not has_model or (selection and not selection["trains"])):
            raise CommandError("only a task that trains a model has clusters: leave out --cluster")
        if wait and reader.is_running:
            wait_through_restarts(home, reference)
            wait_at_home(home, reference, PERSONALISATION, notify, FIRST_LINE_S)
            reader = reopened.enter_context(open_reader(home))  # noqa: PLW2901 - a restart may change the node's port
        elif wait:
            wait_for_end(reader, reference)
        label, task = labels_of(reader), reader.task(reference=reference)
        selection = task.get("selection")
        if selection and not selection["trains"]:
            _evaluation_result(reader.task(reference=reference), as_json)
            _show_absent(task, label)
            return
        if not has_model:
            _show_own_objections(home, reference)
            request = FileRequest(tables, figures, terms, force)
            _analysis_result(reader, reference, output, request, start=start, as_json=as_json)
            _show_absent(task, label)
            return
        number = _chosen_round(selection, best)
        found = wait_for_result(reader, reference, number, cluster)
        suffix = "" if cluster is None else f"-cluster-{cluster}"
        target = output or Path(f"{_file_name(found['task_name'])}{suffix}.safetensors")
        proof = target.with_name(target.name + ".proof")
        for path in (target, proof):
            require_free(path, force)
        proven_round = number if number and cluster is None else str(found["round"])
        asked = {"reference": found["id"], "number": proven_round, "task": found["task"]}
        proven = write_proof(reader, proof, kind="result", start=start, **asked)
        task = reader.task(reference=reference)
        if described is not False:
            export_model(home, task, found, target, includes_code=not no_code, includes_mapping=not no_mapping)
        else:
            copy_model(found, target)
        status = task["status"]
    if status not in (*ENDED, "valuing"):
        click.echo("? The task has not finished: --wait waits for its final model.", err=True)
    elif wait:
        _mention_baseline(home, reference)
    found["cautions"] = [*found["cautions"], *recipe_cautions(home, found, found["task"])]
    for caution in found["cautions"]:
        if as_json or caution not in proven["proven"].get("cautions", ()):
            click.echo(printable(f"? {with_names(caution, label.names)}"), err=True)
    warn_of_local_tensors(home, found)
    answer = {**found, "status": status, "output": str(target), "proof": str(proof), "proven": proven["proven"]}
    answer |= announce_rates(found, command=export_command(found))
    answer["absent"] = task["attendance"]["absent"]
    _show_absent(task, label)
    answer |= {key: proven[key] for key in PROOF_KEYS}
    emit(answer, as_json, lambda shown: _render_result(shown, label))
    show_contents(answer)


def _mention_baseline(home: "Home", task: str) -> None:
    """--wait does not include the local-only baseline, and a node that is stopped now would have no verdict."""
    from bflnode.node.actions.prediction.local_models import HomeWork

    # Only a waiting caller starts the deferred baseline of a cancelled task.
    advice = f"the verdict needs it: `bflnode model eval --which local-only --task {task[:12]}` waits for it"
    with suppress(QuestionError):  # the result is written already
        for item in HomeWork(home)(task, False)["items"]:
            if item["kind"] == BASELINE:
                notify(with_home(f"The local-only baseline is unfinished, and {item['problem'] or advice}."))


def _show_absent(task: "learning_types.Task", label: Labels) -> None:
    from bflnode.node.api.attendance_types import absence_groups

    for phrase, absent in absence_groups(task["attendance"]).items():
        click.echo(printable(f"Members that {phrase}: {label.listed(absent)}."), err=True)


def _chosen_round(selection: "Selection | None", wants_best: bool) -> str:
    """A reference to the best round if it is wanted; otherwise empty, for the last round."""
    best = selection["best"] if selection else None
    if wants_best and selection and selection.get("is_pending"):
        raise CommandError("the sites have not scored a model yet: add --wait", NOT_READY)
    if wants_best and best is None:
        raise CommandError(f"the task has {NO_REPORTS}. Leave out --best for the last model", NOT_READY)
    if selection and best is None and not selection.get("is_pending"):
        click.echo("? The task has no pooled metric, and so no best model: see `bflnode task show`.", err=True)
    if best is not None and not wants_best:
        click.echo(f"fetching the last model; --best fetches the best one, that of round {best['round']}", err=True)
    return BEST if wants_best else ""


def _evaluation_result(task: "learning_types.Task", as_json: bool) -> None:
    """Print the pooled metric of a task that only evaluates a recipe's model."""
    selection = task["selection"]
    if selection["best"] is None and task["status"] not in ENDED:
        raise CommandError(f"task {task['name']} has no result yet: add --wait", NOT_READY)
    if selection["best"] is None:
        raise CommandError(f"task {task['name']} has ended with {NO_REPORTS}")
    answer = {"task": task["id"], "task_name": task["name"], "metric": selection["metric"], **selection["best"]}
    answer |= {"absent": task["attendance"]["absent"], "cautions": selection.get("cautions", [])}
    emit(answer, as_json, lambda _: facts([("model", answer["model"]), *selection_facts(selection)[1:]]))


def _show_own_objections(home: "Home", task: str) -> None:
    """Tell the owner why this site objected. Standard output, which may be passed on, does not show that it did."""
    from bflnode.node.privacy.disclosure.objections import own_objections

    for reason in own_objections(home, task):
        click.echo(printable(f"Only at this site: it objected anonymously to {reason}."), err=True)


def _analysis_result(
    reader: "Reader", task: str, output: Path | None, request: "FileRequest", *, start: int, as_json: bool
) -> None:
    """Print an analysis' result, and write its proof. Without `output`, the table matters more than the file."""
    from bflnode.node.cli.console.analysis_text import require_success, show_analysis, wait_for_analysis

    found = wait_for_analysis(reader, task)
    folders = request.prepare(found)
    answer: dict[str, Any] = {**found, **dict.fromkeys(("proof", *PROOF_KEYS))}
    if found["status"] == "finished":
        target = output or Path(f"{_file_name(found['task_name'])}.proof")
        try:
            require_free(target, request.force)
            proven = write_proof(reader, target, kind="analysis", reference=found["state"], task=task, start=start)
            answer |= {"proof": str(target), **{key: proven[key] for key in PROOF_KEYS}}
        except (CommandError, QuestionError) as error:
            if output or start or (isinstance(error, CommandError) and error.code == VERIFICATION_FAILED):
                raise
            click.echo(f"no proof was written: {error}", err=True)
    answer["absent"] = reader.task(reference=task)["attendance"]["absent"]
    answer["files"] = [str(path) for path in request.write(folders)]
    if as_json or found["status"] == "finished" or found.get("analyses"):
        emit(answer, as_json, lambda _: show_analysis(found))
    require_success(found)
    request.report(found, folders, as_json=as_json)
    if answer["proof"] and not as_json:
        click.echo(f"\nwrote the proof {answer['proof']}; anybody can reproduce this result offline with")
        show_check_command(answer["proof"], answer)
    show_contents(answer)


def _latest_own(reader: "Reader") -> str:
    own, tasks = reader.account()["account"], reader.tasks()
    mine = [entry for entry in tasks if entry["requester"] == own and entry["pay"] is not None]
    if not mine and len(tasks) == 1 and not tasks[0]["has_model"]:  # a network that was founded for it
        return tasks[0]["id"]
    if not mine:
        if not reader.tasks():
            raise CommandError(NO_TASKS)
        raise CommandError("you have published no task: name one, `bflnode task list` shows them")
    latest: str = mine[-1]["id"]
    return latest


@command_errors()
def wait_for_result(
    reader: "Reader", reference: str, number: str = "", cluster: int | None = None
) -> "learning_types.Result":
    """The result with its file, once the node has found it among its peers; raises `CommandError`."""
    from bflnode.node.actions.prediction.results import fetch_site_result

    return fetch_site_result(reader, reference, number, notify, cluster)


def _render_result(answer: dict[str, Any], label: Labels) -> None:
    from bflnode.node.cli.proofs.proof_report import proven_facts
    from bflnode.node.models.result_groups import names_text

    proven = {**answer["proven"], "requester": label.with_id(answer["proven"]["requester"])}
    proven.pop("group_cautions", None)  # the node's caution is on standard error, and also knows the absent sites
    groups = [
        (
            f"cluster {one['cluster']}",
            names_text(one) + " (this model)" * (one["model"] == answer["id"]),
        )
        for one in answer.get("groups", ())
    ]
    facts([*proven_facts("result", proven), *groups])
    paragraph(f"wrote {answer['output']}, and the proof {answer['proof']}; anybody can verify them with")
    show_check_command(answer["proof"], answer, "--model", answer["output"])


def _file_name(name: str) -> str:
    """A task's name as a file's: somebody else may have chosen it."""
    kept = "".join(character if character.isalnum() or character in "-_" else "-" for character in name)
    return kept.strip("-") or "model"
