"""The command `task result`: fetch a task's result, with a proof."""

import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.api.learning_types import ENDED

from .options import NOT_READY, CommandError, OwnPath, examples, home_option, json_option, reading, require_free
from .output import emit, facts

if TYPE_CHECKING:
    from bflnode.node.api import learning_types
    from bflnode.node.config.home import Home
    from bflnode.node.queries.reader import Reader

RESULT_WAIT_S = 300.0
"""How long a result is looked for among the peers."""

POLL_S = 0.5


@click.command(
    "result",
    epilog=examples(
        "bflnode task result digits",
        "bflnode task result digits --wait -o model.safetensors --json",
        "bflnode proof check digits.safetensors.proof --genesis genesis.json --model digits.safetensors",
    ),
)
@click.argument("reference", metavar="[TASK]", default="")
@click.option("-o", "--output", type=OwnPath(), help="Model file to write; default: the task's name with .safetensors.")
@click.option("--force", is_flag=True, help="Overwrite existing files.")
@click.option("--wait", is_flag=True, help="Wait until the task's last learning round is over.")
@home_option
@json_option
def task_result(reference: str, output: Path | None, force: bool, wait: bool, home: "Home", as_json: bool) -> None:
    """Fetch a task's latest global model, with a proof.

    TASK defaults to the latest task that you published. The proof shows that this is the model that was paid for. It is
    written beside the model, and `bflnode proof check` verifies it offline.
    """
    from .models import copy_model
    from .proof import write_proof

    with reading(home) as reader:
        reference = reader.task(reference=reference)["id"] if reference else _latest_own(reader)
        if wait:
            _wait_for_end(reader, reference)
        found = _wait_for_result(reader, reference)
        target = output or Path(f"{_file_name(found['task_name'])}.safetensors")
        proof = target.with_name(target.name + ".proof")
        for path in (target, proof):
            require_free(path, force)
        asked = {"reference": found["id"], "number": str(found["round"]), "task": found["task"]}
        proven = write_proof(reader, proof, kind="result", **asked)
        copy_model(found, target)
    answer = {**found, "output": str(target), "proof": str(proof), "proven": proven["proven"], "trust": proven["trust"]}
    emit(answer, as_json, _render_result)


def _latest_own(reader: "Reader") -> str:
    own = reader.account()["account"]
    mine = [entry for entry in reader.tasks() if entry["requester"] == own and entry["pay"] is not None]
    if not mine:
        raise CommandError("you have published no task: name one, `bflnode task list` shows them")
    latest: str = mine[-1]["id"]
    return latest


def _wait_for_end(reader: "Reader", reference: str) -> None:
    """Follow a task through its learning rounds."""
    said = ""
    while (found := reader.task(reference=reference))["status"] not in ENDED:
        if not reader.is_running:
            raise CommandError(f"task {found['name']} is not over, and this node is stopped: start it")
        text = found.get("status_reason") or f"learning round {found['round']} of {found['rounds']}"
        if text != said:
            said = text
            click.echo(text, err=True)
        time.sleep(POLL_S)


def _wait_for_result(reader: "Reader", reference: str) -> "learning_types.Result":
    """The result with its file, once the node has found it among its peers."""
    deadline = time.monotonic() + RESULT_WAIT_S
    while True:
        found = reader.result(task=reference)
        if found["is_stored"]:
            return found
        if not reader.is_running:
            raise CommandError(f"the {found['origin']} is not on this disk: start the node, which will fetch it")
        if time.monotonic() > deadline:
            raise CommandError(f"no peer has the {found['origin']} ({found['id']}): try again later", NOT_READY)
        click.echo(f"looking for the {found['origin']}", err=True)


def _render_result(answer: dict[str, Any]) -> None:
    from .proof_report import proven_facts

    facts(proven_facts("result", answer["proven"]))
    click.echo(
        f"wrote {answer['output']}, and the proof {answer['proof']}; anybody who trusts this chain can verify them with"
    )
    click.echo(f"  bflnode proof check {answer['proof']} --trust {answer['trust']} --model {answer['output']}")


def _file_name(name: str) -> str:
    """A task's name as a file's: somebody else may have chosen it."""
    kept = "".join(character if character.isalnum() or character in "-_" else "-" for character in name)
    return kept.strip("-") or "model"
