"""A transaction's content with links to the accounts, tasks, rounds and models that it names."""

import re
from collections.abc import Mapping
from dataclasses import dataclass

from bflnode.node.api.learning_types import Json
from bflnode.node.reports.record_text import body_facts
from bflnode.node.support.formatting import short

_SHORT_ID = re.compile(r"\b([0-9a-f]{12})\b")


@dataclass(frozen=True, slots=True)
class Part:
    """Text, which is a link if it has a path."""

    text: str
    path: str = ""


def linked_content(body: Json, accounts: Mapping[str, str], tasks: Mapping[str, str]) -> list[tuple[str, list[Part]]]:
    """The lines that `bflnode tx` prints. `accounts` and `tasks` give the name of each id."""
    links = {short(one): Part(name, f"/accounts/{one}") for one, name in accounts.items()}
    links |= {short(one): Part(name, f"/tasks/{one}") for one, name in tasks.items()}
    if isinstance(aggregate := body.get("aggregate"), str):
        links[short(aggregate)] = Part(short(aggregate), f"/tx/{aggregate}")
    if slot := body.get("slot"):
        for model in filter(None, (body.get("model"), *body.get("outputs", ()))):
            links[short(model)] = Part(short(model), f"/model?identifier={model}&task={slot['task']}")
    lines = []
    for label, value in body_facts(body, {}):
        if slot and label == "learning round":
            lines.append((label, [Part(str(value), f"/rounds/{slot['number']}?task={slot['task']}")]))
        else:
            lines.append((label, [links.get(text, Part(text)) for text in _SHORT_ID.split(str(value))]))
    return lines
