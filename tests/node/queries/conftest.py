"""Whatever a test asks an inspector, the answer has to be of the type that the method states."""

from collections.abc import Callable
from functools import wraps
from typing import Any, get_type_hints

import pytest

from bflnode.node.queries.chain_queries import ChainQueries
from bflnode.node.queries.dispatch import INSPECTIONS
from tests.answer_types import faults


@pytest.fixture(autouse=True)
def held_to_types(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, function in INSPECTIONS.items():
        checked = _checked(function)
        monkeypatch.setitem(INSPECTIONS, name, checked)
        if vars(ChainQueries).get(function.__name__) is function:
            monkeypatch.setattr(ChainQueries, function.__name__, checked)


def _checked(function: Callable[..., Any]) -> Callable[..., Any]:
    kind = get_type_hints(function)["return"]

    @wraps(function)
    def checked(*arguments: Any, **params: Any) -> Any:
        answer = function(*arguments, **params)
        assert list(faults(answer, kind, function.__name__)) == []
        return answer

    return checked
