"""Each key that a template reads is in the type of the answer that it reads."""

from types import NoneType, UnionType
from typing import Any, Literal, get_args, get_origin, get_type_hints, is_typeddict
from unittest.mock import AsyncMock

import pytest
from jinja2 import Environment, nodes
from jinja2.filters import FILTERS
from starlette.applications import Starlette
from starlette.routing import Route
from starlette.testclient import TestClient

from bflnode.fl.analyses.results import Findings
from bflnode.node.api.learning_types import CalibrationBin
from bflnode.node.api.methods import NodeApi
from bflnode.node.dashboard import curves, formatting, public_pages
from bflnode.node.reports import analysis_plots


class Record(dict[str, Any]):
    """A record of the chain: types of answers don't list its fields."""

    def __missing__(self, key: str) -> str:
        return "1"


def made(kind: Any, is_in_plan: bool = False) -> Any:
    """An answer of a type: each key that it may have, and lists with something in them."""
    origin, arguments = get_origin(kind), [one for one in get_args(kind) if one is not NoneType]
    if kind is CalibrationBin:
        return {"predicted": 0.5, "observed": 0.5, "rows": 1}
    if is_typeddict(kind):
        hints = get_type_hints(kind)
        if hints.pop("analyses", None) == list[Findings]:  # its optional keys select other kinds of result
            found = {name: made(hint) for name, hint in hints.items() if name not in Findings.__optional_keys__}
            return found | {"analyses": [] if is_in_plan else [made(Findings, is_in_plan=True)]}
        return {name: made(hint) for name, hint in get_type_hints(kind).items()}
    if origin is UnionType and all(map(is_typeddict, arguments)):
        return {name: value for one in arguments for name, value in made(one).items()}
    if origin is UnionType:
        return made(arguments[0])
    if origin is Literal:
        return arguments[0]
    if origin is dict:
        return Record()
    if arguments:
        return [made(arguments[0])] * 2
    return kind()


def true_once_read(*expressions: nodes.Expr) -> nodes.Expr:
    """As text they are read, and with a letter before them it isn't empty."""
    return nodes.Concat([nodes.Const("x"), *expressions])


class ReadingAll(Environment):
    """Has templates read whatever they may read: no condition keeps them from a branch."""

    def compile(self, source: str, *place: Any, **options: Any) -> Any:
        tree = self.parse(source, *place)
        for part in tree.find_all((nodes.If, nodes.For, nodes.CondExpr, nodes.And, nodes.Or)):
            if isinstance(part, nodes.If):
                part.test = true_once_read(part.test, *(other.test for other in part.elif_))
                part.body += [*(node for other in part.elif_ for node in other.body), *part.else_]
                part.elif_, part.else_ = [], []
            elif isinstance(part, nodes.For):
                part.body += part.else_
                part.else_ = []
            elif isinstance(part, nodes.CondExpr):
                part.test = true_once_read(part.test, part.expr2 or nodes.Const(""))
            elif isinstance(part, nodes.And):
                part.left = true_once_read(part.left)
            else:
                part.left = nodes.Not(true_once_read(part.left))
        return super().compile(tree, *place, **options)


def test_what_templates_read_is_in_the_types_of_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    async def answer(method: str, _: dict[str, Any]) -> Any:
        found = made(get_type_hints(getattr(NodeApi, method))["return"])
        if method == "task":
            found["participants"][0]["account"] = "in no round"
        return found

    monkeypatch.setattr(public_pages, "Environment", ReadingAll)
    monkeypatch.setitem(FILTERS, "default", lambda value, _: value)
    monkeypatch.setattr(formatting, "OPEN", ("",))  # so that a task is the best
    # These answers do not add up to a model, so Python code that derives figures from them is tested elsewhere.
    monkeypatch.setattr(analysis_plots, "figures", lambda *_: {"a": analysis_plots.Figure("forest", "", "", "", "")})
    monkeypatch.setattr(curves.CurveSections, "of", AsyncMock(return_value=curves.Section((("a", ""),))))
    pages = public_pages.Pages(answer).routes()
    with TestClient(Starlette(routes=[Route(path, page) for path, page in pages.items()])) as browser:
        expected = dict.fromkeys(pages, 200) | {"/tasks/{task}/files/{name}": 404}
        assert {path: browser.get(path).status_code for path in pages} == expected
