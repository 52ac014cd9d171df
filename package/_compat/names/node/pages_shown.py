"""Retired from `node.pages.shown`: the similarity matrix without a scale."""

from collections.abc import Callable

from markupsafe import Markup, escape

from bflnode.node.api._cluster_evidence import UNIT
from bflnode.node.api.learning_types import Clusters
from bflnode.node.formatting import short
from bflnode.node.pages.shown import LETTER_WIDTH, MIN_SQUARE

MAP_WIDTH = 384
"""In pixels: the matrix grows beyond this width where its rows would be lower than their names."""


def heat_map(found: Clusters, said: Callable[[str], str]) -> Markup:
    """An SVG of what the method `clusters` answers: a square for each two clients, those of a cluster side by side.

    It is put together here, since a template takes 60 ms for 64 clients.
    """
    order = sorted(range(len(found["clients"])), key=lambda place: (found["labels"][place], place))
    plain = [said(short(found["clients"][place])) for place in order]
    names, side = list(map(escape, plain)), max(MIN_SQUARE, MAP_WIDTH // max(1, len(order)))
    squares = []
    for y, row in enumerate(order):
        middle = y * side + side // 2
        squares.append(f'<text x="-6" y="{middle}" text-anchor="end">{names[y]}</text>')
        squares.append(f'<text x="6" y="{middle}" transform="rotate(-90)">{names[y]}</text>')
        for x, column in enumerate(order):
            value = found["similarities"][row][column] / UNIT
            squares.append(
                f'<rect x="{x * side}" y="{y * side}" width="{side}" height="{side}" fill-opacity="{value}">'
                f"<title>{names[y]} and {names[x]}: {value:.2f}</title></rect>"
            )
    margin = LETTER_WIDTH * (max(map(len, plain), default=0) + 1)
    size = margin + side * len(order)
    label = "Client similarity matrix, ordered by cluster"
    frame = f'width="{size}" viewBox="-{margin} -{margin} {size} {size}"'
    return Markup(f'<svg class="map" {frame} role="img" aria-label="{label}">{"".join(squares)}</svg>')
