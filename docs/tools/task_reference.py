"""Generates two tables of docs/reference/task-file.md. `make docs` runs it."""

import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from bflnode.node.tasks.assembly import resolve_settings
from bflnode.node.tasks.builder import TaskSettingsError
from bflnode.node.tasks.entry_points import ENTRY_POINTS, PUBLISHED
from bflnode.node.tasks.task_file import parse_settings, setting_schemas

PAGE = Path(__file__).parents[1] / "reference" / "task-file.md"

_SCHEMA = {"target": "ill", "classes": {"no": [0], "yes": [1]}, "columns": {"age": {"centre": 50, "scale": 10}}}

KINDS: Mapping[str, Mapping[str, Any]] = {
    "gradient steps": {"architecture": "mlp/1x8x8/10"},
    "masked gradient steps": {"architecture": "mlp/1x8x8/10", "secure_aggregation": True},
    "Newton's method": {"schema": _SCHEMA, "solver": "newton"},
    "class means": {"encoder": "minilm", "epsilon": 2, "solver": "class-means"},
    "gam": {"schema": _SCHEMA, "architecture": "gam"},
    "trees": {"schema": _SCHEMA, "architecture": "trees"},
}
"""The columns of the feature matrix, each with the settings of a typical task."""

FEATURES: Mapping[str, Mapping[str, Any]] = {
    "`epsilon`": {"epsilon": 2},
    "`shared_noise`": {"epsilon": 2, "shared_noise": True},
    "`secure_aggregation`": {"secure_aggregation": True},
    "several `clusters`": {"clusters": 2},
    '`screen = "on"`': {"screen": "on"},
    "robust aggregation": {"combination": "median"},
    "`compression`": {"compression": "int8"},
    "`initial`": {"initial": "model.safetensors"},
    "`server_optimiser`": {"server_optimiser": "adam"},
    "`select`": {"select": "accuracy"},
    "Shapley pay": {"pay": "shapley", "validation": "samples.npz"},
}
"""Its rows, each with the settings that turn the feature on."""


def current_page() -> str:
    """The page as it should be."""
    page = PAGE.read_text(encoding="utf-8")
    for source, rows in (("entry_points", _default_rows()), ("conflicts", _feature_rows())):
        before, marker, rest = page.partition(f"<!-- Generated from node/tasks/{source}.py. -->\n\n")
        assert marker, f"{PAGE} has lost its marker for {source}"
        page = before + marker + _table(*rows) + re.sub(r"\A(\|.*\n)*", "", rest)
    return page


def _table(head: list[str], *rows: list[str]) -> str:
    lines = ["|" + "".join(f" {cell} |" if cell else " |" for cell in row) for row in (head, *rows)]
    return "\n".join([lines[0], "|---" * len(head) + "|", *lines[1:], ""])


def _default_rows() -> Iterator[list[str]]:
    venues = [venue for venue in ENTRY_POINTS if venue.defaults or venue.computed]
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


def _feature_rows() -> Iterator[list[str]]:
    """Try each pair with the checks of `task publish`. Features with the same answers share a row."""
    assert all(map(_is_accepted, KINDS.values())), "a typical task is refused by itself"
    merged: dict[tuple[str, ...], list[str]] = {}
    for name, feature in FEATURES.items():
        answers = tuple("yes" if _is_accepted({**kind, **feature}) else "no" for kind in KINDS.values())
        assert "yes" in answers, f"no task accepts the settings for {name}"
        merged.setdefault(answers, []).append(name)
    yield ["feature", *KINDS]
    for answers, names in merged.items():
        yield [", ".join(names), *answers]


def _is_accepted(values: Mapping[str, Any]) -> bool:
    settings = parse_settings({"name": "example", "reward": 1, **values})
    try:
        resolve_settings(settings, PUBLISHED)
    except TaskSettingsError:
        return False
    return True


if __name__ == "__main__":
    PAGE.write_text(current_page(), encoding="utf-8")
