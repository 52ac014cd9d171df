"""The defaults and restrictions of each entry point that creates tasks. `assembly` applies them.

After a change, run `make docs`, which generates "Defaults by entry point" in docs/reference/task-file.md.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from bflnode.consensus.chain.specification import Deadlines
from bflnode.consensus.codec.types import MAX_CLIENTS

from .conditions import Conflict
from .conflicts import CONFLICTS, Scope
from .task_file import DEFAULTS, MILLI, STANDARD_TASK

REGISTRATION_S = 120
"""A testnet's default of `times.registration`: all nodes start together."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EntryPoint:
    """A way to create tasks, such as `task publish` or a testnet.

    Attributes:
        name: its name in the reference.
        defaults: the defaults that replace a task file's, by dotted key.
        computed: for the reference, the defaults that it computes from its data or members.
        deadlines: a round's deadlines, unless the settings or the model need longer ones.
        valuation_deadlines: fields of `Terms` that replace the usual deadlines of contribution evaluation.
        sizes_deadlines: whether deadlines grow with the model.
        validators: the number of validators, to each of which a client uploads; 0 if unknown.
        omits_default_terms: whether `Terms` is omitted if it has only defaults.
        unsupported: the settings that it refuses.
        required: the settings that it needs because it cannot supply them, checked after all other conflicts.
        tolerated: the settings that only give a warning if they have no effect.
    """

    name: str
    defaults: Mapping[str, Any] = field(default_factory=dict)
    computed: Mapping[str, str] = field(default_factory=dict)
    deadlines: Deadlines = STANDARD_TASK.deadlines
    valuation_deadlines: Mapping[str, Any] = field(default_factory=dict)
    sizes_deadlines: bool = True
    validators: int = 0
    omits_default_terms: bool = False
    unsupported: tuple[Conflict, ...] = ()
    required: tuple[Conflict, ...] = ()
    tolerated: frozenset[str] = frozenset({"probe", "training.batch_size"})


_HELD_OUT = "held out from the dataset"

PUBLISHED = EntryPoint(name="`task publish`", unsupported=CONFLICTS[Scope.NETWORK], required=CONFLICTS[Scope.SAMPLES])

FOUNDING = EntryPoint(
    name="founding",
    defaults={"rounds": STANDARD_TASK.rounds, "reward": int(DEFAULTS.reward)},
    computed={
        "name": "with `--sites`, the folder's name",
        "architecture": "with `--sites`, chosen by the data",
        "rounds": "unless [other settings](#defaults-that-depend-on-other-settings) change it",
        "participants": "founders with data, within the minimum and maximum",
        "seed": "derived from the founders' signatures",
    },
    unsupported=CONFLICTS[Scope.FOUNDING] + CONFLICTS[Scope.NETWORK],
    required=CONFLICTS[Scope.FOUNDERS_DATA] + CONFLICTS[Scope.SAMPLES],
)
"""`network.toml`."""


def _without_shapley(conflicts: tuple[Conflict, ...]) -> tuple[Conflict, ...]:
    return tuple(one for one in conflicts if one.settings[0].label != "<pay=shapley>")


TRIAL = replace(
    FOUNDING,
    unsupported=CONFLICTS[Scope.TRIAL] + _without_shapley(FOUNDING.unsupported),
    required=_without_shapley(FOUNDING.required),
)
"""Founding with `--data` or `--sites`. One owner has all the data, and so can hold out a validation set."""

TESTNET = EntryPoint(
    name="testnets",
    defaults={"rounds": 5, "reward": DEFAULTS.reward, "times.registration": REGISTRATION_S},
    computed={
        "name": "the dataset's name",
        "architecture": "chosen by the data; `linear` with `epsilon` and no `initial`",
        "participants": "the number of nodes",
        "max_participants": "20, or the nodes plus 3 if larger",
        "probe": _HELD_OUT,
        "validation": _HELD_OUT,
    },
    # On one machine, a node that is gone is noticed in seconds, and one that trains has minutes.
    deadlines=replace(
        STANDARD_TASK.deadlines,
        registration_ms=MILLI * REGISTRATION_S,
        commit_ms=600_000,
        reveal_ms=30_000,
        available_ms=60_000,
        aggregate_ms=20_000,
        attest_ms=60_000,
        grace_floor_ms=5_000,
    ),
    valuation_deadlines={"unseal_ms": 60_000, "value_ms": 300_000, "judge_ms": 300_000},
    unsupported=CONFLICTS[Scope.PARTITION] + CONFLICTS[Scope.ONE_MACHINE],
    tolerated=PUBLISHED.tolerated | {"hostile", "clip", "psi", "rho"},
)
"""A testnet that partitions one dataset."""

EXPERIMENT = EntryPoint(
    name="experiments",
    defaults={"reward": DEFAULTS.reward, "participants": 20, "min_participants": 1, "max_participants": MAX_CLIENTS},
    computed={
        "architecture": "chosen by the data",
        "max_participants": "except with `shapley`",
        "probe": _HELD_OUT,
        "validation": f"{_HELD_OUT}, or from the sites' test sets",
    },
    sizes_deadlines=False,  # nobody is late, and other deadlines would change the heads of stored runs
    omits_default_terms=True,
    unsupported=CONFLICTS[Scope.SIMULATION] + CONFLICTS[Scope.ONE_MACHINE],
    tolerated=frozenset(),
)

ENTRY_POINTS = (PUBLISHED, FOUNDING, TESTNET, EXPERIMENT)
