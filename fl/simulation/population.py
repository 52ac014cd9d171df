"""One data set and who has which part of it: the clients of an experiment, by number.

Here belong reading an experiment's data, holding samples out of it, spreading the rest, and what makes clients differ
in more than their labels: shifts of features, of the test labels, and attacks. The samples are in memory once, a
client's part is made when it is asked for. What clients do with it is in `client_round`.
"""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import accumulate
from pathlib import Path

import numpy as np

from bflnode.fl.aggregate.paa_prototypes import MAX_SAMPLES
from bflnode.fl.data.manifest import NO_PREPROCESSING, Preprocessing
from bflnode.fl.data.partition import (
    MIN_TEST_SAMPLES,
    MIN_TRAIN_SAMPLES,
    Assignment,
    HeldOut,
    Indices,
    NoDrawError,
    Spread,
    check_alpha,
    dirichlet,
    dirichlet_topped_up,
    fixed_classes,
    hold_out,
    iid,
    subset,
)
from bflnode.fl.data.samples import (
    DatasetError,
    Inputs,
    LabelledData,
    Shard,
    as_float,
    concatenated,
    printable,
    without_empty_numbers,
)
from bflnode.fl.loaders.datasets import KINDS, load
from bflnode.fl.loaders.options import TEST_SHARE, LoadOptions
from bflnode.fl.models.architectures import Architecture, architecture
from bflnode.fl.support.extensions import entry_points
from bflnode.fl.support.progress import Progress, silent
from bflnode.fl.tables.loading import UNKNOWN, TableOptions

from .attacks import Attack, AttackError, attackers_of, poisoned_shard

ENTRY_POINTS = "bflnode.datasets"
"""Entry points of other packages that read data: functions of a path (or None) and `LoadOptions` that give a Shard."""

DIGITS_TEST_SHARE = 0.35
"""Digits has only 1,797 samples, and the probe set, the global test set and every client's own come out of this."""

SHIFTS = ("none", "rotation", "style")
"""How features differ between groups: not; turned by 0, 90, 180, 270 degrees; plain, inverted, faint, dark."""

MAX_GROUPS = 4

TEST_PRIORS = ("same", "uniform")
"""How often classes are in a client's test data: as in its training data, or all alike."""

_SAMPLING = 1
_TEST_PRIOR = 2
_POISONING = 3
"""Different streams of random numbers from one seed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Shift:
    """What differs between clients besides the labels they have.

    Attributes:
        name: of `SHIFTS`.
        groups: client i is in group `i % groups`; group 0 has the data as it is.
        test_prior: of `TEST_PRIORS`.
    """

    name: str = "none"
    groups: int = MAX_GROUPS
    test_prior: str = "same"

    def __post_init__(self) -> None:
        if self.name not in SHIFTS:
            raise DatasetError(f"there is no shift {self.name!r}: use one of {', '.join(SHIFTS)}")
        if not 1 <= self.groups <= MAX_GROUPS:
            raise DatasetError(f"{self.groups} groups of shifted clients: give 1 to {MAX_GROUPS}")
        if self.test_prior not in TEST_PRIORS:
            raise DatasetError(f"there is no test prior {self.test_prior!r}: use one of {', '.join(TEST_PRIORS)}")

    def apply(self, data: LabelledData, group: int) -> LabelledData:
        """The samples as a group of clients has them."""
        if self.name == "none" or group == 0:
            return data
        change = _rotated if self.name == "rotation" else _restyled
        return replace(data, inputs=change(data.inputs, group))

    def mixture(self, data: LabelledData) -> LabelledData:
        """The samples as all groups together have them: sample i as group `i % groups` has it."""
        if self.name == "none":
            return data
        parts = [np.arange(group, len(data), self.groups) for group in range(self.groups)]
        shifted = [self.apply(data.take(part), group) for group, part in enumerate(parts)]
        order = np.argsort(np.concatenate(parts), kind="stable")
        return _joined(shifted).take(order)


@dataclass(frozen=True, slots=True, kw_only=True)
class PopulationOptions:
    """How a data set is spread.

    Attributes:
        clients: number of clients.
        alpha: Dirichlet concentration; 0 spreads evenly.
        seed: of every draw, 0 or more.
        samples: training samples that are used; 0 for all.
        test_samples: test samples that are used; 0 for all.
        min_train: fewest training samples of a client.
        min_test: fewest test samples of a client.
        shift: of features and test labels.
        attack: what hostile clients do; label flips are part of their data. Somebody must be honest: what is measured
            is measured of honest clients.
        tops_up: whether a Dirichlet partition is `dirichlet_topped_up`.
        classes_per_client: unless 0, the partition is `fixed_classes`, whatever `alpha` is.
    """

    clients: int
    alpha: float
    seed: int
    samples: int = 0
    test_samples: int = 0
    min_train: int = MIN_TRAIN_SAMPLES
    min_test: int = MIN_TEST_SAMPLES
    shift: Shift = Shift()
    attack: Attack | None = None
    tops_up: bool = False
    classes_per_client: int = 0

    def __post_init__(self) -> None:
        if self.alpha:
            check_alpha(self.alpha)
        if self.attack is not None and len(attackers_of(self.attack, self.clients)) == self.clients:
            raise AttackError(
                f"attack.share is {self.attack.share}, which makes all {self.clients} clients malicious: lower it, "
                "evaluation needs at least one honest client"
            )


@dataclass(frozen=True)
class SimulatedClients(ABC):
    """The clients of an experiment, independent of the form of their data."""

    options: PopulationOptions

    @cached_property
    def hostile(self) -> frozenset[int]:
        """Numbers of the hostile clients."""
        return attackers_of(self.options.attack, self.options.clients)

    def sampled(self, learning_round: int, sample: int) -> tuple[int, ...]:
        """The clients of a learning round, ascending: `sample` drawn ones, or all for 0."""
        if not sample or sample == self.options.clients:
            return tuple(range(self.options.clients))
        generator = np.random.default_rng((self.options.seed, _SAMPLING, learning_round))
        return tuple(sorted(generator.choice(self.options.clients, sample, replace=False).tolist()))

    def batch_size(self, client: int, default: int) -> int:  # noqa: ARG002 - for subclasses
        """The size of a client's training batches, given the experiment's."""
        return default

    @abstractmethod
    def sample_count(self, client: int) -> int:
        """A client's number of training samples."""


@dataclass(frozen=True)
class Population(SimulatedClients):
    """The clients of an experiment.

    Attributes:
        options: how they were made.
        held: what was held out, as all groups together have it; `rest` is as it was read.
        assignments: what each client has of `held.rest`.
        preprocessing: how the samples were encoded.
    """

    held: HeldOut
    assignments: tuple[Assignment, ...]
    preprocessing: Preprocessing = NO_PREPROCESSING

    def sample_count(self, client: int) -> int:
        """A client's number of training samples."""
        return len(self.assignments[client].train)

    def shard(self, clients: Sequence[int]) -> Shard:
        """The data of a client, or of several together: of a hostile one with what its attack does to data."""
        parts = [self._shard(client) for client in clients]
        return Shard(_joined([part.train for part in parts]), _joined([part.test for part in parts]))

    def test(self, client: int) -> LabelledData:
        """What a client's accuracy is measured on; never poisoned."""
        data = self.held.rest.test.take(self._test_indices(client))
        return self.options.shift.apply(data, client % self.options.shift.groups)

    def histogram(self, client: int) -> tuple[int, ...]:
        """Labels of a client's training data, as it registers them."""
        return self._shard(client).train.histogram()

    def _shard(self, client: int) -> Shard:
        group = client % self.options.shift.groups
        train = self.options.shift.apply(self.held.rest.train.take(self.assignments[client].train), group)
        shard = Shard(train, self.test(client))
        attack = self.options.attack
        if attack is None or client not in self.hostile:
            return shard
        return poisoned_shard(attack, shard, (self.options.seed, _POISONING, client))

    def _test_indices(self, client: int) -> Indices:
        own = self.assignments[client].test
        if self.options.shift.test_prior == "same":
            return own
        generator = np.random.default_rng((self.options.seed, _TEST_PRIOR, client))
        labels = self.held.rest.test.labels
        members = [np.flatnonzero(labels == category) for category in np.unique(labels)]
        each = max(1, len(own) // len(members))
        drawn = [generator.choice(part, min(each, len(part)), replace=False) for part in members]
        return np.sort(np.concatenate(drawn))


def load_data(
    kind: str,
    path: Path | None,
    *,
    download: bool = False,
    input_shape: tuple[int, int, int] | None = None,
    progress: Progress = silent,
    intensity: tuple[float, float] | None = None,
    table: TableOptions = UNKNOWN,
) -> Shard:
    """Read the data of an experiment: a kind of `datasets`, or one that an installed package offers.

    The split into training and test data, where data comes without one, is the same for all seeds.

    Args:
        kind: which.
        path: file or folder, where the kind needs one.
        download: as in `LoadOptions`.
        input_shape: as in `LoadOptions`.
        progress: as in `LoadOptions`.
        intensity: as in `Preprocessing`.
        table: as in `LoadOptions`.

    Raises:
        DatasetError: names the path, what is wrong and what to do.
    """
    share = DIGITS_TEST_SHARE if kind == "digits" else TEST_SHARE
    options = LoadOptions(
        test_share=share,
        download=download,
        input_shape=input_shape,
        progress=progress,
        is_for_new_model=True,
        preprocessing=Preprocessing(intensity=intensity),
        table=table,
    )
    offered = {entry.name: entry for entry in entry_points(group=ENTRY_POINTS)}
    if kind in KINDS or kind not in offered:
        if kind not in KINDS:
            known = ", ".join((*KINDS, *sorted(offered)))
            raise DatasetError(f"unknown dataset kind {printable(kind)!r}: use one of {known}")
        whole = load(kind, path, options)
        if whole.suggested_intensity is not None:
            whole = replace(load(kind, path, _with_one_range(options, whole)), preprocessing=whole.preprocessing)
        return without_empty_numbers(whole)
    place = f"entry point {kind} ({offered[kind].value})"
    try:
        shard = offered[kind].load()(path, options)
    except (DatasetError, OSError):
        raise
    except Exception as error:  # whatever another package does
        raise DatasetError(
            f"{place} cannot load data ({type(error).__name__}: {error}): correct its package; BFLNODE_DEBUG=1 shows "
            "where"
        ) from error
    if not isinstance(shard, Shard):
        raise DatasetError(f"{place} did not return a bflnode.fl.data.samples.Shard: correct it")
    return shard


def load_embeddings(
    kind: str, path: Path | None, options: LoadOptions, samples: int = 0, test_samples: int = 0
) -> Shard:
    """Like `load_data`, with the encoder of the options.

    Encoding is the slow part, so the subset of `samples` and `test_samples` (0 for all) is drawn before it, once for
    all seeds.
    """
    from bflnode.fl.loaders.datasets import read_records
    from bflnode.fl.loaders.encoded import encode_shard

    def used(whole: Shard) -> Shard:
        return replace(whole, train=_part(whole.train, samples, 0), test=_part(whole.test, test_samples, 0))

    if kind in ("table", "imagefolder"):
        records = read_records(kind, path, options)
        if records.shard.suggested_intensity is not None:
            records = read_records(kind, path, _with_one_range(options, records.shard))
        return records.encode(used(records.shard))
    intensity = options.preprocessing.intensity
    pixels = load_data(kind, path, download=options.download, progress=options.progress, intensity=intensity)
    return encode_shard(used(pixels), options.preprocessing, options.progress)


def _with_one_range(options: LoadOptions, shard: Shard) -> LoadOptions:
    """Options that scale all images by the range that a first reading suggested."""
    return replace(options, preprocessing=replace(options.preprocessing, intensity=shard.suggested_intensity))


def default_architecture(kind: str, whole: Shard) -> str:
    """A model that fits a dataset: `linear` for rows, `mlp` for digits, else `cnn`, which new tasks may replace."""
    shape = "x".join(str(side) for side in whole.input_shape)
    model = "linear" if whole.input_shape[:2] == (1, 1) else "mlp" if kind == "digits" else "cnn"
    return f"{model}/{shape}/{whole.classes}"


def fitting_architecture(name: str, kind: str, whole: Shard) -> Architecture:
    """An architecture that takes the data.

    Raises:
        UnknownArchitecture: there is none of that name.
        DatasetError: it takes other data.
    """
    chosen = architecture(name)
    if chosen.input_shape != whole.input_shape or chosen.classes != whole.classes:
        shape = "x".join(str(side) for side in whole.input_shape)
        raise DatasetError(f"architecture {name} doesn't fit the data: {kind} has {shape} and {whole.classes} classes")
    return chosen


def held_out_sizes(whole: Shard) -> dict[str, int]:
    """A third of the test data for the probe set, a quarter for the global test, a tenth for validation, bounded."""
    tests = len(whole.test)
    return {
        "probe": min(tests // 3, 64 * whole.classes, MAX_SAMPLES),
        "validation": min(max(1, tests // 10), 1_000),
        "global_test": min(tests // 4, 2_000),
    }


def make_population(whole: Shard, options: PopulationOptions) -> Population:
    """Spread a data set over clients.

    Raises:
        DatasetError: there is too little data, or the shift doesn't fit it.
    """
    _, height, width = whole.input_shape
    if options.shift.name == "rotation" and height != width:
        raise DatasetError(
            f"images of {height}x{width} cannot be rotated by 90 degrees: use square ones or another shift"
        )
    used = Shard(
        _part(whole.train, options.samples, options.seed),
        _part(whole.test, options.test_samples, options.seed),
    )
    held = hold_out(used, **held_out_sizes(used), seed=options.seed)
    parts = _partition(held.rest, options)
    mixture = options.shift.mixture
    mixed = HeldOut(mixture(held.probe), mixture(held.validation), mixture(held.global_test), held.rest)
    return Population(options, mixed, parts, whole.preprocessing)


def _partition(shard: Shard, options: PopulationOptions) -> tuple[Assignment, ...]:
    spread = Spread(clients=options.clients, seed=options.seed, min_train=options.min_train, min_test=options.min_test)
    if options.classes_per_client:
        return fixed_classes(shard, options.classes_per_client, spread)
    if not options.alpha > 0:
        return iid(shard, spread)
    try:
        return (dirichlet_topped_up if options.tops_up else dirichlet)(shard, options.alpha, spread)
    except NoDrawError as error:
        raise DatasetError(f"{error}, or set data.top_up = true to fill up the smallest clients") from error


def population_of_sites(sites: Sequence[Shard], options: PopulationOptions) -> Population:
    """Clients that have data of their own, in the order of the sites.

    Nothing is held out: sites may be small. Models are compared on some of everybody's training data, and measured for
    everybody on all test data.

    Raises:
        DatasetError: there are more or fewer sites than clients.
    """
    require_one_client_per_site(len(sites), options.clients)
    whole = Shard(
        _joined([site.train for site in sites]), _joined([site.test for site in sites]), schema=sites[0].schema
    )
    train, test = ([0, *accumulate(map(len, parts))] for parts in zip(*((s.train, s.test) for s in sites), strict=True))
    assignments = tuple(
        Assignment(np.arange(*train[place : place + 2]), np.arange(*test[place : place + 2]))
        for place in range(len(sites))
    )
    probe = subset(whole.train, min(len(whole.train), 64 * whole.classes, MAX_SAMPLES), options.seed)
    return Population(options, HeldOut(probe, probe, whole.test, whole), assignments, sites[0].preprocessing)


def require_one_client_per_site(sites: int, clients: int) -> None:
    """Raise `DatasetError` unless the numbers are equal."""
    if sites != clients:
        raise DatasetError(f"there are {sites} sites and {clients} clients: set clients to {sites}")


def _part(data: LabelledData, samples: int, seed: int) -> LabelledData:
    return subset(data, samples, seed) if samples else data


def _joined(parts: Sequence[LabelledData]) -> LabelledData:
    return parts[0] if len(parts) == 1 else concatenated(parts)


def _rotated(inputs: Inputs, group: int) -> Inputs:
    turned: Inputs = np.rot90(inputs, group, axes=(2, 3)).copy()
    return turned


def _restyled(inputs: Inputs, group: int) -> Inputs:
    """Inverted, faint (a fifth of the contrast, around a half), dark (squared)."""
    plain = as_float(inputs)
    match group:
        case 1:
            return np.float32(1.0) - plain
        case 2:
            return np.float32(0.4) + np.float32(0.2) * plain
        case _:
            return plain * plain
