"""The next step after `recipe add` could not build a recipe's model."""

import json
import shlex
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from bflnode.node.ingest.recipe_sandbox import ModelBuildError


def build_advice(error: "ModelBuildError", given: Mapping[str, Any]) -> str:
    """The cause, and the commands that remove it. `given` has the parameters of `recipe add`."""
    steps = [f"run `hf download {name}`" for name in error.downloads]
    steps += [f"provide {name}, outside the node's home and datasets" for name in error.absent]
    if error.readable:
        command = _add_command(given, error.readable)
        steps.append(f"let it read the files that the sandbox hides, if you agree: `{command}`")
    elif steps:
        steps.append("repeat this command")
    advice = ", then ".join(steps) or "correct the cause in its output, such as a missing base model"
    return f"the recipe cannot build its model here: {advice}"


def _add_command(given: Mapping[str, Any], readable: Sequence[str]) -> str:
    """The same command with other readable paths."""
    settings = (f"{key}={json.dumps(value, ensure_ascii=False)}" for key, value in given["node_config"].items())
    values: dict[str, Iterable[object]] = {
        "--data": given["datasets"],
        "--requesters": [given["requesters"]],
        "--hash": [given["expected"]],
        "--python": [given["python"]],
        "--node-config": settings,
        "--sandbox-read": readable,
        "--home": [given["home"].root] if "home" in given else [],
    }
    words = [word for option, each in values.items() for one in each if one for word in (option, str(one))]
    return shlex.join(["bflnode", "recipe", "add", str(given["folder"]), *words, *["--validate"] * given["validates"]])
