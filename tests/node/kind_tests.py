"""Finds the places in `node/` that test a task's kind. `python tests/node/kind_tests.py FOLDER` lists them.

A file tests the kind if, outside imports and assertions, it

- reads a predicate such as `is_masked` or `has_recipe`, as a name, an attribute or a JSON key, for whatever purpose; or
- uses a value that only some kinds have, such as `terms.sums` or `settings.recipe`, as a condition; or
- compares anything with a method or an update format, such as `"newton"` or `UpdateFormat.VECTOR`.

These are not tests of the kind: reading a consequence from `TaskProfile`, using `terms.sums` in code that only sums
reach, asking which analysis an analysis is, and showing an analysis' result if there is one.
"""

import ast
import re
import sys
from collections.abc import Iterator
from pathlib import Path

PREDICATE = re.compile(
    r"_?(is|has|uses|needs)_(analysis|masked|newton|recipe|exact_sums)|sends_statistics|is_valued_by_recipe"
)
VALUE = re.compile(r"sums|sums_of|secure_aggregation|recipe")
CONSTANT = re.compile(r"'(newton|gradient|recipe)'|NEWTON|ANALYSES|Method\.[A-Z]+|UpdateFormat\.\w*VECTOR")
TEMPLATE_CODE = re.compile(r"\{[{%].*?[}%]\}")
TEMPLATE_TEST = re.compile(
    rf"\b({PREDICATE.pattern})\b|\b(if|and|or|not) [\w.]*\b({VALUE.pattern})\b|[\"'](newton|gradient)[\"']"
)


def kind_tests(folder: Path) -> dict[str, list[tuple[int, str]]]:
    """The line and the word of each test, by the file's path within the folder."""
    found = {path: sorted(set(in_python(path.read_text()))) for path in folder.rglob("*.py")}
    found |= {path: sorted(set(in_template(path.read_text()))) for path in folder.rglob("*.html")}
    return {path.relative_to(folder).as_posix(): tests for path, tests in sorted(found.items()) if tests}


def in_template(source: str) -> Iterator[tuple[int, str]]:
    for number, line in enumerate(source.splitlines(), 1):
        for code in TEMPLATE_CODE.findall(line):
            yield from ((number, match[0]) for match in TEMPLATE_TEST.finditer(code))


def in_python(source: str) -> Iterator[tuple[int, str]]:
    for node in _outside_assertions(ast.parse(source)):
        if isinstance(node, ast.expr) and PREDICATE.fullmatch(word := _read_name(node)):
            yield node.lineno, word
        for condition in _conditions(node):
            word = _read_name(condition)
            if VALUE.fullmatch(word) or (word == "analysis" and _asks_for_any_analysis(node, condition)):
                yield condition.lineno, word
        for operand in _compared(node):
            if CONSTANT.fullmatch(word := ast.unparse(operand)):
                yield operand.lineno, word


def _outside_assertions(node: ast.AST) -> Iterator[ast.AST]:
    yield node
    for child in ast.iter_child_nodes(node):
        if not isinstance(child, ast.Assert):
            yield from _outside_assertions(child)


def _read_name(node: ast.expr) -> str:
    """The last name of `x`, `a.x`, `x(...)`, `a["x"]`, `a.get("x")` or `(y := x)`; empty for anything else."""
    match node:
        case ast.Name(id=name, ctx=ast.Load()) | ast.Attribute(attr=name, ctx=ast.Load()):
            return name
        case ast.Subscript(slice=ast.Constant(value=str(name)), ctx=ast.Load()):
            return name
        case ast.Call(func=ast.Attribute(attr="get"), args=[ast.Constant(value=str(name)), *_]):
            return name
        case ast.Call(func=inner) | ast.NamedExpr(value=inner):
            return _read_name(inner)
    return ""


def _asks_for_any_analysis(node: ast.AST, condition: ast.expr) -> bool:
    names_one = isinstance(node, ast.Compare) and not isinstance(node.ops[0], ast.Is | ast.IsNot)
    return isinstance(condition, ast.Attribute) and not names_one


def _conditions(node: ast.AST) -> list[ast.expr]:
    match node:
        case ast.If(test=test) | ast.IfExp(test=test) | ast.While(test=test) | ast.Match(subject=test):
            return [test]
        case ast.UnaryOp(op=ast.Not(), operand=test) | ast.Call(func=ast.Name(id="bool"), args=[test]):
            return [test]
        case ast.BoolOp(values=tests) | ast.comprehension(ifs=tests):
            return tests
        case ast.Compare(left=left, comparators=others):
            return [left, *others]
    return []


def _compared(node: ast.AST) -> Iterator[ast.expr]:
    if isinstance(node, ast.MatchValue):
        yield node.value
    elif isinstance(node, ast.Compare):
        for operand in (node.left, *node.comparators):
            yield from operand.elts if isinstance(operand, ast.Tuple | ast.List | ast.Set) else (operand,)


if __name__ == "__main__":
    files = kind_tests(Path(sys.argv[1]))
    for name, tests in files.items():
        sys.stdout.write(f"{name}: {', '.join(f'{line} {word}' for line, word in tests)}\n")
    recipes = [name for name, tests in files.items() if any("recipe" in word for _, word in tests)]
    others = [name for name, tests in files.items() if any("recipe" not in word for _, word in tests)]
    sys.stdout.write(f"{len(files)} files: {len(others)} for sums, masks and methods, {len(recipes)} for recipes\n")
