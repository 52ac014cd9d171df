"""The figures of a `gam` model on its task's page. They show the shared model, never a site's own."""

from collections import OrderedDict
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import trio

from bflnode.node.api.errors import InspectionError
from bflnode.node.reports.gam_figures import CAUTION, Figures, term_name

SHOWN_CURVES = 24
"""The most important columns; `model curves` draws all of them."""

REMEMBERED = 8
"""Models whose figures are kept, because an open page asks again every few seconds."""


@dataclass(frozen=True, slots=True)
class Section:
    """The figures as SVG documents by their terms' names, or else the `obstacle`. `rest` counts further columns."""

    curves: tuple[tuple[str, str], ...] = ()
    pairs: tuple[tuple[str, str], ...] = ()
    notes: tuple[str, ...] = ()
    rest: int = 0
    obstacle: str = ""
    caution: str = CAUTION


class CurveSections:
    """Draws each model once, in a thread."""

    def __init__(self) -> None:
        self._drawn: OrderedDict[tuple[str, str], Section] = OrderedDict()

    async def of(self, model: Mapping[str, Any] | None) -> Section | None:
        """The section for a node's answer to `model`; None unless that is a trained `gam` model."""
        from bflnode.fl.models.gam import GAM

        if model is None or not model["architecture"].startswith(f"{GAM}/") or model["is_initial"]:
            return None
        if model["path"] is None:
            return Section(obstacle="the model is not on this node's disk")
        key = model["id"], model["schema"]
        if (section := self._drawn.get(key)) is None:
            try:
                section = self._drawn[key] = await trio.to_thread.run_sync(_drawn, model)
            except (InspectionError, OSError, ValueError) as error:
                return Section(obstacle=f"the model cannot be read: {error}")
            if len(self._drawn) > REMEMBERED:
                self._drawn.popitem(last=False)
        return section


def _drawn(model: Mapping[str, Any]) -> Section:
    from bflnode.fl.serving.gam_terms import model_curves
    from bflnode.node.models.table_model import read_table_model

    figures = Figures(model_curves(*read_table_model(model)))
    return Section(
        tuple((term_name(curve), figures.panel(curve)) for curve in figures.curves[:SHOWN_CURVES]),
        tuple((term_name(pair), figures.panel(pair)) for pair in figures.pairs),
        tuple(figures.notes),
        max(0, len(figures.curves) - SHOWN_CURVES),
    )
