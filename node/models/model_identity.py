"""How predictions and downloads name their model: by task, learning round and model id.

Another member may have chosen the task's name, so each format escapes it.
"""

import json
from typing import TYPE_CHECKING
from urllib.parse import quote

from bflnode.node.reports.site_model_text import applied_text

if TYPE_CHECKING:
    from bflnode.node.api.learning_types import Model


def identity_json(model: "Model") -> dict[str, object]:
    """The identifying keys of a model."""
    return {"task": model["task"], "task_name": model["task_name"], "round": model["round"], "id": model["id"]}


def identity_text(model: "Model") -> str:
    """One line that is safe in a terminal and in a spreadsheet cell."""
    task = f"{json.dumps(model['task_name'])} ({model['task'][:12]})"
    return f"task {task}, round {model['round']}, model {model['id']}"


def origin_text(model: "Model") -> str:
    """`identity_text`, followed by the weights that were applied unless they are just that model's.

    This is a file format: `task_files.described_kind` recognises a site's model by it.
    """
    applied, text = model.get("applied"), identity_text(model)
    if "group" in model and (applied is None or applied["id"] == model["id"]):
        text += f", cluster {model['group']['cluster']}"
    if applied is None or (applied["id"] == model["id"] and applied["class_rates"] in (None, "equal", "pooled")):
        return text
    return f"{text}; applied: {applied_text(applied)}"


def identity_headers(model: "Model") -> tuple[tuple[str, str], ...]:
    """HTTP response headers; the task's name is percent-encoded."""
    return (
        ("bflnode-task", model["task"]),
        ("bflnode-task-name", quote(model["task_name"], safe="")),
        ("bflnode-round", str(model["round"])),
        ("bflnode-model", model["id"]),
        *([("bflnode-cluster", str(model["group"]["cluster"]))] if "group" in model else []),
    )
