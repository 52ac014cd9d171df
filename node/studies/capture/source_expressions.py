"""Decides which of a notebook's expressions the sites evaluate, and which are evaluated here to keep data out."""

import ast
import inspect
import re
import warnings
from contextlib import nullcontext, suppress
from types import ModuleType
from typing import Any

from bflnode.fl.support.seeding import seeded

from .recipe_values import AMP_CLASSES, MAX_DEPTH, amp_call, is_a, is_array, is_device, is_equal
from .source_lookup import Scope, assigned_expression
from .source_names import Use, free_names

_SIZES = re.compile(r"len|shape|size|ndim|dim|dtype|nunique|(n|num)_\w+|\w+_(size|dim|id|idx|index)")
"""Functions and attributes that describe a dataset's form."""

_STATISTICS = re.compile(r"classes|columns|max|min|mean|std|var|sum|bincount|compute_class_weight")

_SPECIAL_TOKEN = re.compile(r"[<\[_].*[>\]_]|pad|unk", re.IGNORECASE)

_RANDOM = re.compile(r"\brand|rng\b|\b(sample|choice|normal)\(")

_HARDWARE_QUERY = re.compile(r"\b(cuda|mps|accelerator)\.(is_\w+|device_count|current_\w+)\(")


def evaluates_to(expression: ast.expr, value: object, scope: Scope) -> bool:
    """Whether an expression still gives this value. One with a call counts as changed, except `torch.amp`'s."""
    if any(isinstance(one, ast.Call) for one in ast.walk(expression)):
        return is_amp_expression(expression, value, scope)
    with suppress(Exception):  # the user's expression may raise anything
        return is_equal(_evaluated(expression, scope), value)
    return False


def find_summary(use: Use, uses: list[Use], scope: Scope, *, sizes_only: bool = False) -> tuple[ast.expr, Any] | None:
    """The smallest expression around a dataset that only describes it, such as `X.shape[1]`, and its value."""
    free, has_summary = {one.node for one in uses}, False
    for node, parent in zip(use.parents, use.parents[1:], strict=False):
        if isinstance(node, ast.keyword) or (isinstance(parent, ast.Call) and parent.func is node):
            continue
        if not isinstance(node, ast.expr) or isinstance(node, ast.Lambda):
            return None
        has_summary = has_summary or _is_summary(node, sizes_only)  # a loop over columns may still enclose it
        if has_summary and not isinstance(node, ast.GeneratorExp) and _is_repeatable(node, free):
            is_indexed = isinstance(parent, ast.Subscript) and parent.value is node and _is_repeatable(parent, free)
            whole = parent if isinstance(parent, ast.Subscript) and is_indexed else node  # without the number of rows
            with suppress(Exception):  # as above
                return whole, _evaluated(whole, scope)
            return None
    return None


def find_member(use: Use, value: Any) -> tuple[ast.expr, Any] | None:
    """The one attribute or key that the code reads of a larger object, such as `dataset.field_dims`, and its value."""
    match node := use.parents[0]:
        case ast.Attribute(attr=name, ctx=ast.Load()) if name in getattr(value, "__dict__", ()):
            return node, getattr(value, name)
        case ast.Subscript(slice=ast.Constant(str(key)), ctx=ast.Load()) if isinstance(value, dict) and key in value:
            return node, value[key]
    return None


def site_expression(name: str, value: object, scope: Scope, depth: int = 0) -> ast.expr | None:
    """A variable's defining expression, if it depends on the hardware, or computes an array from constants alone."""
    is_setting = isinstance(value, bool | int | str | type) or is_a(value, "torch.dtype")
    if is_device(value, name) or not (is_setting or is_array(value) or _may_be_amp(value)):
        return None
    expression = assigned_expression(name, scope)
    if expression is None:
        return None
    if _may_be_amp(value):
        return expression if is_amp_expression(expression, value, scope) else None
    if not (_asks_hardware(expression, scope) if is_setting else _is_formula(expression, scope, depth)):
        return None
    with suppress(Exception), seeded(2**32 - 1):  # a random array must differ, whatever the user's seed was
        return expression if is_equal(_evaluated(expression, scope), value) else None
    return None


def is_amp_expression(expression: ast.expr, value: object, scope: Scope) -> bool:
    """Whether the value comes from this call of `GradScaler` or `autocast`, or from a choice that has one.

    These objects disable themselves without CUDA, so the value describes only this machine.
    """
    choices = (expression.body, expression.orelse) if isinstance(expression, ast.IfExp) else (expression,)
    called = [ast.unparse(one.func) for one in choices if isinstance(one, ast.Call)]
    if not _may_be_amp(value) or not any(name.endswith(AMP_CLASSES) for name in called):
        return False
    with suppress(Exception), warnings.catch_warnings(action="ignore"):  # torch has warned already
        made = _evaluated(expression, scope)
        return type(made) is type(value) and amp_call(made) == amp_call(value)
    return False


def is_on_device(name: str, value: Any, scope: Scope) -> bool:
    """Whether the user has moved a global tensor or loss to the training device, even if that is the CPU here."""
    if not scope or not is_a(value, "torch.Tensor", "torch.nn.Module"):
        return False
    expression = assigned_expression(name, scope)
    is_moved = expression and re.search(r"\.to\([\w.]*dev|device=|\.cuda\(", ast.unparse(expression), re.IGNORECASE)
    return bool(is_moved or getattr(value, "is_cuda", False))


def _may_be_amp(value: object) -> bool:
    """Scripts put None or a `nullcontext` in the place of a `GradScaler` or an `autocast` where they have no GPU."""
    return value is None or isinstance(value, nullcontext) or bool(amp_call(value))


def _evaluated(expression: ast.expr, scope: Scope) -> Any:
    return eval(ast.unparse(expression), dict(scope))


def _is_repeatable(node: ast.expr, free: set[ast.Name]) -> bool:
    """Whether an expression has no local variable and draws nothing."""
    is_closed = all(use.node in free for use in free_names(node))
    return is_closed and not _RANDOM.search(ast.unparse(node))


def _is_summary(node: ast.expr, sizes_only: bool) -> bool:
    match node:
        case ast.Attribute(attr=name) | ast.Call(ast.Attribute(attr=name) | ast.Name(id=name)):
            return bool(_SIZES.fullmatch(name) or (not sizes_only and _STATISTICS.fullmatch(name)))
        case ast.Subscript(slice=ast.Constant(str(key)), ctx=ast.Load()):
            return bool(_SPECIAL_TOKEN.fullmatch(key))
    return False


def _asks_hardware(expression: ast.expr, scope: Scope) -> bool:
    names = (use.node.id for use in free_names(expression))
    is_choice = isinstance(expression, ast.IfExp | ast.Compare | ast.BoolOp | ast.Attribute)
    follows_device = is_choice and any(is_device(scope.get(name), name) for name in names)
    return follows_device or bool(_HARDWARE_QUERY.search(ast.unparse(expression)))


def _is_formula(expression: ast.expr, scope: Scope, depth: int) -> bool:
    """A text could name a file, a list could hold records, and a function without arguments could load them."""
    if depth > MAX_DEPTH or _RANDOM.search(ast.unparse(expression)):
        return False
    for node in ast.walk(expression):
        match node:
            case ast.Constant(str()) | ast.List([_, _, *_]) | ast.Tuple([_, _, _, _, _, *_]):
                return False
            case ast.Call(ast.Name(), [], []):
                return False
    for name in {use.node.id for use in free_names(expression)} & scope.keys():
        value = scope[name]
        if is_array(value):
            if site_expression(name, value, scope, depth + 1) is None:
                return False
        elif not (isinstance(value, int | float | ModuleType) or inspect.isroutine(value) or is_device(value, name)):
            return False
    return True
