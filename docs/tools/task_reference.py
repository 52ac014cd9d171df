"""Generates two tables of docs/reference/task-file.md. `make docs` runs it."""

import re
from collections.abc import Iterable, Iterator
from pathlib import Path

from bflnode.consensus.chain.edition import FIRST_EDITION, LATEST_EDITION, rules_of
from bflnode.node.tasks.builder import toml_spelling
from bflnode.node.tasks.conditions import ALWAYS, SETTING, Condition, Conflict
from bflnode.node.tasks.conflicts import CONFLICTS, NEEDED_RULES
from bflnode.node.tasks.task_file import setting_schemas
from bflnode.node.tasks.venues import VENUES

PAGE = Path(__file__).parents[1] / "reference" / "task-file.md"


def current_page() -> str:
    """The page as it should be."""
    page = PAGE.read_text(encoding="utf-8")
    for source, rows in (("venues", _default_rows()), ("conflicts", _conflict_rows())):
        before, marker, rest = page.partition(f"<!-- Generated from node/tasks/{source}.py. -->\n\n")
        assert marker, f"{PAGE} has lost its marker for {source}"
        page = before + marker + _table(*rows) + re.sub(r"\A(\|.*\n)*", "", rest)
    return page


def _table(head: list[str], *rows: list[str]) -> str:
    lines = ["|" + "".join(f" {cell} |" if cell else " |" for cell in row) for row in (head, *rows)]
    return "\n".join([lines[0], "|---" * len(head) + "|", *lines[1:], ""])


def _default_rows() -> Iterator[list[str]]:
    venues = [venue for venue in VENUES if venue.defaults or venue.computed]
    yield ["setting", *(venue.name for venue in venues)]
    for key in setting_schemas():
        cells = [
            ", ".join(
                filter(None, [f"{venue.defaults[key]:g}" if key in venue.defaults else "", venue.computed.get(key)])
            )
            for venue in venues
        ]
        if any(cells):
            yield [f"`{key}`", *cells]


def _conflict_rows() -> Iterator[list[str]]:
    yield ["setting", "refused", "reason"]
    merged: dict[tuple[str, str], list[Condition]] = {}
    for conflict in (conflict for conflicts in CONFLICTS.values() for conflict in conflicts):
        merged.setdefault((_circumstances(conflict), conflict.reason), []).extend(conflict.settings)
    for flag in sorted(NEEDED_RULES, key=_first_edition):
        merged.setdefault((f"before edition {_first_edition(flag)}", ""), []).extend(NEEDED_RULES[flag])
    for (circumstances, reason), settings in merged.items():
        yield [_names(settings), circumstances, reason]


def _first_edition(flag: str) -> int:
    return next(number for number in range(FIRST_EDITION, LATEST_EDITION + 1) if getattr(rules_of(number), flag))


def _circumstances(conflict: Conflict) -> str:
    venues = ", ".join(venue.name for venue in VENUES if conflict in venue.unsupported + venue.required)
    present = _names(one for one in conflict.others if not one.is_absence and one is not ALWAYS)
    absent = _names(one for one in conflict.others if one.is_absence)
    return " ".join(
        f"{word} {names}" for word, names in (("in", venues), ("with", present), ("without", absent)) if names
    )


def _names(conditions: Iterable[Condition]) -> str:
    templates = dict.fromkeys(condition.title or condition.label for condition in conditions)
    return SETTING.sub(lambda found: f"`{toml_spelling(found[1], found[2] or '')}`", ", ".join(templates))


if __name__ == "__main__":
    PAGE.write_text(current_page(), encoding="utf-8")
