"""`SEND_FROZEN`: a recipe's list of the frozen tensors that training changes, and that sites therefore send. No torch.

Such a tensor can be a moving average of the weights, but also a memory bank of records. The list is a literal in
recipe.py, so that the recipe's hash covers it, and an approval can show it without running the code.
"""

import ast
import json
from collections.abc import Collection, Iterable, Sequence
from pathlib import Path

DECLARATION = "SEND_FROZEN"

LISTED_NAMES = 6
"""Tensors that a message names; a moving average can have hundreds."""

NOT_LITERAL = (
    f"data owners must be able to read {DECLARATION}: assign it once at the top level of recipe.py, as in "
    f'{DECLARATION} = ["ema"]'
)


def declared_names(recipe_file: Path) -> tuple[str, ...]:
    """The entries of the literal list in a recipe.py; empty if it has none, or cannot be read."""
    try:
        statements = ast.parse(recipe_file.read_bytes()).body
    except (OSError, SyntaxError, ValueError, RecursionError, MemoryError):
        return ()
    values = [value for value in map(_assigned_value, statements) if value is not None]
    if not values or not isinstance(values[-1], ast.List | ast.Tuple):
        return ()
    items = (one.value for one in values[-1].elts if isinstance(one, ast.Constant))
    return tuple(one for one in items if isinstance(one, str))


def is_declared(name: str, entries: Iterable[str]) -> bool:
    """Whether an entry is this tensor's name, or the path of a submodule that contains it."""
    return any(name == entry or name.startswith(f"{entry}.") for entry in entries)


def consent_text(entries: Sequence[str]) -> str:
    """The consequence of a recipe's list, for the data owner who approves it."""
    names = ", ".join(map(json.dumps, entries))
    return (
        f"the recipe also sends the frozen tensors {names}, which training changes ({DECLARATION} in recipe.py): "
        "make sure that they hold no records, as a memory bank does"
    )


def refusal_text(
    changed: Sequence[str], frozen: Collection[str], trained: Collection[str], entries: Sequence[str]
) -> str:
    """The message for changed tensors that a recipe does not list, with the line that lists them.

    Args:
        changed: their names.
        frozen: the names of the frozen parameters.
        trained: the names of the trainable parameters.
        entries: its present list.
    """
    needed = (_shortest_entry(name, set(changed), frozen, trained) for name in changed)
    line = json.dumps(list(dict.fromkeys((*entries, *needed))), ensure_ascii=False)
    more = f" and {len(changed) - LISTED_NAMES} more" if changed[LISTED_NAMES:] else ""
    return (
        f"training changes the frozen tensors {', '.join(changed[:LISTED_NAMES])}{more}, and sites send those only "
        f"if the recipe names them: set {DECLARATION} = {line} in recipe.py, or for a model from a notebook give "
        f"send_frozen={line} to train"
    )


def _shortest_entry(name: str, changed: set[str], frozen: Collection[str], trained: Collection[str]) -> str:
    """The outermost frozen submodule in which at least half of the parameters have changed, or else the name itself.

    A few steps need not change all tensors of a moving average, and a frozen backbone must not be sent for one tensor.
    """
    parts = name.split(".")
    for path in (".".join(parts[:length]) for length in range(1, len(parts))):
        inside = [one for one in frozen if is_declared(one, [path])]
        is_frozen = inside and not any(is_declared(one, [path]) for one in trained)
        if is_frozen and 2 * len(changed.intersection(inside)) >= len(inside):
            return path
    return name


def _assigned_value(statement: ast.stmt) -> ast.expr | None:
    if not isinstance(statement, ast.Assign | ast.AnnAssign):
        return None
    targets = statement.targets if isinstance(statement, ast.Assign) else [statement.target]
    return statement.value if any(isinstance(one, ast.Name) and one.id == DECLARATION for one in targets) else None
