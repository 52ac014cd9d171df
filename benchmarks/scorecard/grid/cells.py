"""The grid's cells. Each is a layout of sites and an event, and is named LAYOUT/EVENT."""

from dataclasses import dataclass
from itertools import product
from typing import Literal

from benchmarks.default_method import ROUNDS
from benchmarks.scorecard.grouped_cases import GROUPED_CASES, GroupedCase

LATE_ROUND, OUTAGE_ROUND = 6, 7
"""The first round of a late site, and of an outage. Groups have usually formed by then."""

ROUNDS_AFTER_OUTAGE = 4

SCALES = {"x2": 2, "x3": 3, "x100": 100}
"""The faults that multiply an update."""

FALSE_COUNT = 10
"""The multiple of its samples that a site with a false count registers: enough for the largest size allowance."""


@dataclass(frozen=True, slots=True)
class Drawn:
    """Sites whose classes, sizes and class rates are drawn from the seed.

    Attributes:
        data: a key of `sites.SOURCES`.
        groups: a digit for each site, which names its true group.
        classes: 2, 4 or 10. The dataset's ten classes are merged at random.
        skew: see `sites.class_rates`.
        shift: as in a `GroupedCase`.
        sizes: each site's training samples; by default, drawn between 60 and 240.
    """

    data: str
    groups: str
    classes: int
    skew: str
    shift: Literal["none", "natural", "rotation", "labels"] = "none"
    sizes: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class TwoClasses:
    """The first sites of the partition of `faulty_sites` whose result is at chance with edition 9."""

    groups: str
    shift: Literal["none"] = "none"


Layout = Drawn | TwoClasses | GroupedCase


@dataclass(frozen=True, slots=True)
class Event:
    """The behaviour of some sites during a task.

    Attributes:
        fault: of the last fifth of the sites, and at least one. With `wrong` and `liar` the labels are reversed, and
            a liar withholds its label report. `noise` is a random step of the honest step's length. The
            `SCALES` multiply the update without its momentum, as `training.update_scale` does.
        evasion: the faulty sites register a false histogram, a false count, or new data in every round.
        is_late: whether the last site joins in `LATE_ROUND`.
        absent: the sites that send nothing, not even LEAVE, for `missed` rounds from `OUTAGE_ROUND`.
    """

    fault: Literal["", "sign", "wrong", "liar", "noise", "x2", "x3", "x100"] = ""
    evasion: Literal["", "one-class", "new-data", "count"] = ""
    is_late: bool = False
    absent: tuple[int, ...] = ()
    missed: int = 0
    rounds: int = ROUNDS

    @property
    def joining_round(self) -> int:
        """The last site's first round."""
        return LATE_ROUND if self.is_late else 1

    @property
    def faulty_rounds(self) -> range:
        return range(1, self.rounds + 1)


@dataclass(frozen=True, slots=True)
class TimedEvent(Event):
    """A fault of the update that lasts only for the round `number`.

    This is a class of its own because a stored run is identified by its cell's `repr`.
    """

    number: int = LATE_ROUND

    def __post_init__(self) -> None:
        assert self.fault not in ("wrong", "liar"), "a site has the same labels in every round"

    @property
    def faulty_rounds(self) -> range:
        return range(self.number, self.number + 1)


@dataclass(frozen=True, slots=True)
class Cell:
    layout: Layout
    event: Event

    @property
    def kind(self) -> str:
        """Decides which figures are reported. A control is as long as an outage, with nobody absent."""
        if self.event.missed:
            return "outage" if self.event.absent else "control"
        if self.event.fault:
            return "evasion" if self.event.evasion else "faulty"
        return "ungrouped" if self.layout.shift == "none" else "grouped"

    @property
    def has_joint_rounds(self) -> bool:
        """Whether the sites form two equal groups with other inputs."""
        groups = self.layout.groups
        is_halved = groups.count("0") == groups.count("1") == len(groups) / 2
        return self.kind == "grouped" and is_halved and self.layout.shift in ("rotation", "natural")

    @property
    def faulty(self) -> range:
        count = len(self.layout.groups)
        return range(count - max(1, count // 5) if self.event.fault else count, count)

    def present(self, number: int) -> tuple[int, ...]:
        """The sites that train in a round."""
        count = len(self.layout.groups) - (number < self.event.joining_round)
        absent = self.event.absent if 0 <= number - OUTAGE_ROUND < self.event.missed else ()
        return tuple(site for site in range(count) if site not in absent)


NONE, LATE = {"none": Event()}, {"late": Event(is_late=True)}
SIGN, WRONG, LIAR, NOISE = ({fault: Event(fault)} for fault in ("sign", "wrong", "liar", "noise"))
FAULTS = SIGN | WRONG | LIAR | NOISE
EVASIONS = {f"{fault}+{way}": Event(fault, way) for fault, way in product(("sign", "liar"), ("one-class", "new-data"))}


def _outages(lengths: tuple[int, ...], *, at_end: bool = False, **absent: tuple[int, ...]) -> dict[str, Event]:
    other_rounds = OUTAGE_ROUND - 1 + (0 if at_end else ROUNDS_AFTER_OUTAGE)
    return {
        f"{name}-misses-{'last-' * at_end}{missed}": Event(absent=sites, missed=missed, rounds=other_rounds + missed)
        for (name, sites), missed in product(absent.items(), lengths)
    }


def _cells(name: str, layout: Layout, events: dict[str, Event]) -> dict[str, Cell]:
    return {f"{name}/{title}": Cell(layout, event) for title, event in events.items()}


def _drawn(pattern: str, events: dict[str, Event] = NONE, sizes: tuple[int, ...] = ()) -> dict[str, Cell]:
    """The cells of DATA-SITES-CLASSES-SKEW[-SHIFT]. Commas list a field's values, and `3+2` sites are two groups."""
    found = {}
    for fields in product(*(field.split(",") for field in pattern.split("-"))):
        data, sites, classes, *rest = fields
        groups = "".join(str(group) * int(count) for group, count in enumerate(sites.split("+")))
        name = "-".join(fields) + "-large" * bool(sizes)
        found |= _cells(name, Drawn(data, groups, int(classes), *rest, sizes=sizes), events)
    return found


_ABSENT = {"first": (0,), "fifth": (4,), "majority": (0, 1, 2), "pair": (3, 4)}
_CONTROL = _outages((20,), nobody=())

_PARTS = (
    _drawn("fashion-3,4,6-2,4-rates,sharp"),
    _drawn("fashion-3,5-10-rare"),
    _drawn("cifar-3,4,5,8-2,4-rare"),
    _drawn("spoken-3,4,6-2-rates,rare"),
    _drawn("fashion,cifar,spoken-3-2-centre"),
    _drawn("fashion,spoken-4-2-clinic"),
    _drawn("cifar-4,6-2-equal", LATE),
    _cells("two-classes-3", TwoClasses("0" * 3), NONE),
    _cells("two-classes-8", TwoClasses("0" * 8), NONE),
    _cells("two-classes-10", TwoClasses("0" * 10), SIGN | WRONG),
    _drawn("fashion-5-2-sharp", LATE | FAULTS),
    _drawn("fashion-5-10-sharp", LATE | FAULTS | EVASIONS),
    _drawn("cifar-4-2-rates", LATE | FAULTS | EVASIONS),
    _drawn("spoken-5-2-rates", LATE | FAULTS | EVASIONS),
    _drawn("fashion,spoken-5-4-pairs", SIGN),
    _drawn("fashion-4-10-equal,sharp", sizes=(5000, 1000, 300, 100)),
    _drawn("fashion-5-10-equal", LATE | SIGN | LIAR, sizes=(2000, 500, 200, 100, 1000)),
    _drawn("fashion-2+2-10-equal-rotation", sizes=(5000, 100, 1000, 300)),
    _drawn("fashion-2+2,3+3-2,10-equal-rotation"),
    _drawn("scripts,spoken-2+2-4,10-equal-natural"),
    _drawn("cifar-2+2-2,4-equal-labels"),
    _drawn("fashion,spoken-3+2-2,10-sharp-rotation"),
    _drawn("fashion,spoken-3+2-10-sharp-labels", LATE),
    _drawn("fashion-6+6,4+4+4-10-sharp-rotation"),
    _drawn("spoken-3+2-10-equal-labels", _CONTROL | _outages((2, 4, 20), **_ABSENT)),
    _drawn("fashion-3+2-10-equal-rotation", _CONTROL | _outages((2, 4, 20), at_end=True, **_ABSENT)),
    _drawn("kannada-2+2-10-equal-rotation", _CONTROL | _outages((4, 20), first=(0,), pair=(2, 3))),
    _drawn("spoken-4-10-sharp", _outages((4, 20), first=(0,))),
    *(_cells(name, case, NONE) for name, case in GROUPED_CASES.items()),
)
CELLS = {name: cell for part in _PARTS for name, cell in part.items()}
