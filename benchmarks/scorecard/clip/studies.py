"""The consortia, faults and rules of the paired runs, and the studies that combine them."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import product
from typing import Literal, NamedTuple

from benchmarks.scorecard.grid.cells import SCALES, Cell, Drawn, Event, Layout, Scored, TimedEvent


@dataclass(frozen=True, slots=True)
class Consortium:
    """A layout, whose last site may be faulty, with its honest event and further settings of its experiment."""

    layout: Layout
    kind: Literal["mlp", "cnn", "encoder head", "private gradient training"] = "mlp"
    event: Event = field(default_factory=Event)
    task: dict[str, object] = field(default_factory=dict)
    training: dict[str, object] = field(default_factory=dict)

    @property
    def sites(self) -> str:
        """Whether the sites of a drawn layout are equal, unequal or in groups."""
        if self.layout.shift != "none":
            return "groups"
        return "equal" if len(set(self.layout.sizes)) == 1 else "unequal"

    def cell(self, fault: str) -> Cell:
        return Cell(self.layout, self.event if fault == NO_FAULT else FAULTS[fault])


@dataclass(frozen=True, slots=True)
class Rules:
    """A task's edition, and its settings beyond the defaults."""

    edition: int = 12
    task: dict[str, object] = field(default_factory=dict)


class Key(NamedTuple):
    """Identifies a run."""

    consortium: str
    seed: int
    fault: str
    rules: str


NO_FAULT, WIDE, DEFAULT = "none", "wide clip", "default"
SCALED = ("x2", "x3")

FAULTS = {
    **{fault: Event(fault) for fault in (*SCALES, "sign", "wrong", "noise")},
    "x3+count": Event("x3", "count"),
    **{f"{fault}-once": TimedEvent(fault) for fault in ("x3", "x100", "sign", "noise")},
}

_BY_CONTRIBUTION = {"pay": "shapley", "split": {"value": 90, "reputation": 0}}
RULES = {
    WIDE: Rules(11),  # it clips at twice the usual norm, as joint rounds do
    DEFAULT: Rules(),
    "multi-krum": Rules(task={"combination": "multi-krum", "screen": "on", **_BY_CONTRIBUTION}),
    "median": Rules(task={"combination": "median", "pay": "shapley"}),
    "strict": Rules(task={"screen": "strict"}),
    "norm-clipping": Rules(task={"combination": "norm-clipping", "screen": "on"}),
}


def _sites(data: str, sizes: tuple[int, ...], skew: str = "equal") -> Drawn:
    return Drawn(data, "0" * len(sizes), 10, skew, sizes=sizes)


_EQUAL, _DOMINANT, _SPREAD = (200,) * 5, (3000, 100, 150, 200, 300), (3000, 100, 300, 310, 1000)
_SMALL_DOMINANT, _DIGITS, _MIXED = (550, 50, 75, 100, 200), (30, 80, 80, 900, 300), (600, 200, 200, 200, 200)
_LATE = {"event": TimedEvent(is_late=True, rounds=20, number=16), "training": {"learning_rate": 0.01}}

_UNUSUAL = {
    "fashion-equal": Consortium(_sites("fashion", _EQUAL)),
    "fashion-dominant": Consortium(_sites("fashion", _DOMINANT)),
    "fashion-dominant-by-samples": Consortium(_sites("fashion", _DOMINANT), task={"weighting": "samples"}),
    "fashion-dominant-skew": Consortium(_sites("fashion", _DOMINANT, "skewed-rest")),
    "fashion-spread": Consortium(_sites("fashion", _SPREAD)),
    "fashion-one-class": Consortium(_sites("fashion", _MIXED, "one-class")),
    "fashion-mostly-one-class": Consortium(_sites("fashion", _MIXED, "mostly-one-class")),
    "fashion-mostly-one-class-equal": Consortium(_sites("fashion", _EQUAL, "mostly-one-class")),
    "fashion-one-class-seven": Consortium(_sites("fashion", (200,) * 7, "one-class")),
    "fashion-extreme-skew": Consortium(_sites("fashion", _EQUAL, "extreme")),
    "fashion-tiny": Consortium(_sites("fashion", (1000, 1000, 40, 40, 40)), task={"min_steps": 0}),
    "fashion-late-large": Consortium(_sites("fashion", _MIXED[::-1], "new-classes"), **_LATE),
    "fashion-late": Consortium(_sites("fashion", _EQUAL, "new-classes"), **_LATE),
    "fashion-large-group": Consortium(Drawn("fashion", "11000", 10, "equal", "rotation", (1500, 1500, 150, 150, 150))),
}
_COSTLY = {
    "fashion-dominant-long": Consortium(_sites("fashion", _DOMINANT), event=Event(rounds=30)),
    "fashion-cnn-dominant": Consortium(_sites("fashion-convnet", _DOMINANT), "cnn"),
}
_SCORECARD = {
    "banking77": Consortium(Scored("banking77", "0000"), "encoder head"),
    **{name: Consortium(Scored(name, "0000"), "cnn") for name in ("signs", "pacs", "clothing", "solar", "steel")},
    "hands": Consortium(Scored("hands", "00000", "resnet18"), "encoder head"),
    "garments": Consortium(Scored("garments", "00000", "resnet18"), "encoder head"),
    "reviews": Consortium(Scored("reviews", "00000", "minilm"), "encoder head"),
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
CONSORTIA = _UNUSUAL | _COSTLY | _SCORECARD | _CHEAP | _CNN | _PRIVATE


def _runs(consortia: Iterable[str], seeds: Iterable[int], faults: Iterable[str], rules: Iterable[str]) -> Iterator[Key]:
    """With the runs without a fault. Runs that can share their training are adjacent."""
    for seed, consortium, fault, name in product(seeds, consortia, (NO_FAULT, *faults), rules):
        yield Key(consortium, seed, fault, name)


_SEEDS = (21, 22, 23)

STUDIES = {
    "faults": [
        *_runs(_CHEAP, _SEEDS, FAULTS, [DEFAULT]),
        *_runs(["fashion-dominant", "fashion-spread"], _SEEDS, SCALED, [DEFAULT]),
        *_runs(_CNN, _SEEDS[:1], FAULTS, [DEFAULT]),
        *_runs(_CNN, _SEEDS[1:], SCALED, [DEFAULT]),
        *_runs(_PRIVATE, _SEEDS[:2], ("x3", "x100", "sign", "wrong", "noise", "x100-once"), [DEFAULT]),
    ],
    "wide": [*_runs(["spoken-equal", "fashion-dominant", "fashion-spread"], _SEEDS, ["x3"], [WIDE])],
    "honest": [
        *_runs(_UNUSUAL, _SEEDS, (), (WIDE, DEFAULT)),
        *_runs(_COSTLY, _SEEDS[:1], (), (WIDE, DEFAULT)),
        *_runs(_SCORECARD, _SEEDS[:1], (), (WIDE, DEFAULT)),
    ],
    "advice": [
        *_runs(["spoken-equal"], _SEEDS, ("sign", "wrong", "noise", "x3", "x3+count"), (DEFAULT, "multi-krum")),
        *_runs(["fashion-groups"], _SEEDS, ("sign", "noise", "x3"), (DEFAULT, "strict")),
        *_runs(["fashion-groups"], _SEEDS, (), ("multi-krum", "median", "norm-clipping")),
        *_runs(["spoken-equal", "digits-unequal"], _SEEDS, ("x3", "x3+count"), (DEFAULT, "norm-clipping")),
        *_runs(["fashion-dominant"], _SEEDS, (), (DEFAULT, "norm-clipping", "multi-krum")),
    ],
}
