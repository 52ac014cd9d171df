"""The consortia, faults and rules of the paired runs, and the studies that combine them."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import product
from typing import Literal, NamedTuple

from benchmarks.scorecard.grid.cells import SCALES, Cell, Drawn, Event, Layout, TimedEvent


@dataclass(frozen=True, slots=True)
class Consortium:
    """A layout, whose last site may be faulty, with further settings of its task."""

    layout: Layout
    kind: Literal["mlp", "cnn", "encoder head", "private gradient training"] = "mlp"
    task: dict[str, object] = field(default_factory=dict)

    @property
    def sites(self) -> str:
        """Whether the sites of a drawn layout are equal, unequal or in groups."""
        if self.layout.shift != "none":
            return "groups"
        return "equal" if len(set(self.layout.sizes)) == 1 else "unequal"

    def cell(self, fault: str) -> Cell:
        return Cell(self.layout, Event() if fault == NO_FAULT else FAULTS[fault])


class Key(NamedTuple):
    """Identifies a run."""

    consortium: str
    seed: int
    fault: str
    rules: str


NO_FAULT, DEFAULT = "none", "default"
SCALED = ("x2", "x3")

FAULTS = {
    **{fault: Event(fault) for fault in (*SCALES, "sign", "wrong", "noise")},
    "x3+count": Event("x3", "count"),
    **{f"{fault}-once": TimedEvent(fault) for fault in ("x3", "x100", "sign", "noise")},
}

_BY_CONTRIBUTION = {"pay": "shapley", "split": {"value": 90, "reputation": 0}}
RULES: dict[str, dict[str, object]] = {
    DEFAULT: {},
    "multi-krum": {"combination": "multi-krum", "screen": "on", **_BY_CONTRIBUTION},
    "median": {"combination": "median", "pay": "shapley"},
    "strict": {"screen": "strict"},
    "norm-clipping": {"combination": "norm-clipping", "screen": "on"},
}
"""A task's settings beyond the defaults."""


def _sites(data: str, sizes: tuple[int, ...]) -> Drawn:
    return Drawn(data, "0" * len(sizes), 10, "equal", sizes=sizes)


_EQUAL, _DOMINANT, _SPREAD = (200,) * 5, (3000, 100, 150, 200, 300), (3000, 100, 300, 310, 1000)
_SMALL_DOMINANT, _DIGITS = (550, 50, 75, 100, 200), (30, 80, 80, 900, 300)

_LARGE = {
    "fashion-dominant": Consortium(_sites("fashion", _DOMINANT)),
    "fashion-spread": Consortium(_sites("fashion", _SPREAD)),
}
_CHEAP = {
    "spoken-equal": Consortium(_sites("spoken", _EQUAL)),
    "digits-unequal": Consortium(_sites("digits", _DIGITS)),
    "cifar-equal": Consortium(_sites("cifar", (180,) * 5), "encoder head"),
    "cifar-unequal": Consortium(_sites("cifar", _SMALL_DOMINANT), "encoder head"),
    "fashion-groups": Consortium(Drawn("fashion", "001100", 10, "equal", "rotation", (200,) * 6)),
}
_CNN = {
    "cnn-equal": Consortium(_sites("fashion-convnet", _EQUAL), "cnn"),
    "cnn-unequal": Consortium(_sites("digits-convnet", _DIGITS), "cnn"),
}
_PRIVATE = {
    "private-equal": Consortium(_sites("fashion", (1000,) * 5), "private gradient training", task={"epsilon": 2}),
}
CONSORTIA = _LARGE | _CHEAP | _CNN | _PRIVATE


def _runs(consortia: Iterable[str], seeds: Iterable[int], faults: Iterable[str], rules: Iterable[str]) -> Iterator[Key]:
    """With the runs without a fault. Runs that can share their training are adjacent."""
    for seed, consortium, fault, name in product(seeds, consortia, (NO_FAULT, *faults), rules):
        yield Key(consortium, seed, fault, name)


_SEEDS = (21, 22, 23)

STUDIES = {
    "faults": [
        *_runs(_CHEAP, _SEEDS, FAULTS, [DEFAULT]),
        *_runs(_LARGE, _SEEDS, SCALED, [DEFAULT]),
        *_runs(_CNN, _SEEDS[:1], FAULTS, [DEFAULT]),
        *_runs(_CNN, _SEEDS[1:], SCALED, [DEFAULT]),
        *_runs(_PRIVATE, _SEEDS[:2], ("x3", "x100", "sign", "wrong", "noise", "x100-once"), [DEFAULT]),
    ],
    "advice": [
        *_runs(["spoken-equal"], _SEEDS, ("sign", "wrong", "noise", "x3", "x3+count"), (DEFAULT, "multi-krum")),
        *_runs(["fashion-groups"], _SEEDS, ("sign", "noise", "x3"), (DEFAULT, "strict")),
        *_runs(["fashion-groups"], _SEEDS, (), ("multi-krum", "median", "norm-clipping")),
        *_runs(["spoken-equal", "digits-unequal"], _SEEDS, ("x3", "x3+count"), (DEFAULT, "norm-clipping")),
        *_runs(["fashion-dominant"], _SEEDS, (), (DEFAULT, "norm-clipping", "multi-krum")),
    ],
}
