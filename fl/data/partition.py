"""Spreading one data set over clients, and holding samples out of it before that.

Pure functions of data and a seed, for experiments, the demo and benchmarks: real clients bring their own data.
"""

from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from .samples import DatasetError, LabelledData, Labels, Shard
from .splitting import light_records, privacy_unit_hashes, subkey

Indices = NDArray[np.int64]

MIN_TRAIN_SAMPLES = 10
"""Of the papers' protocol: nobody has fewer training samples."""

MIN_TEST_SAMPLES = 2
"""With none an accuracy is undefined; the papers' protocol doesn't care, so this redraws a little more often."""

MAX_DRAWS = 20_000
"""Redraws before giving up, some seconds: 20 clients of the digits at alpha 0.1 need tens to hundreds."""

MAX_ALPHA = 1e300
"""Shares are all alike long before; beyond it the sum of what is drawn for many clients is no float any more."""

MAX_DRAWN_PARTS = 400_000
"""Clients' parts drawn before giving up, some seconds: a draw takes the longer the more clients there are."""


class NoDrawError(DatasetError):
    """No Dirichlet draw gave every client its minimum of samples."""


@dataclass(frozen=True, slots=True)
class Assignment:
    """Which samples one client gets, as ascending indices into the training and the test data."""

    train: Indices
    test: Indices


@dataclass(frozen=True, slots=True)
class HeldOut:
    """Sets of samples that share nothing with each other and with what clients get.

    Attributes:
        probe: for prototypes (the task's probe set).
        validation: for Shapley values (the task's validation set).
        global_test: for the accuracy over everybody.
        rest: what is left for clients.
    """

    probe: LabelledData
    validation: LabelledData
    global_test: LabelledData
    rest: Shard


@dataclass(frozen=True, slots=True, kw_only=True)
class Spread:
    """How many clients, and how few samples a client may have.

    Attributes:
        clients: number of clients.
        seed: of the generator, 0 or more.
        min_train: fewest training samples of a client.
        min_test: fewest test samples of a client.
    """

    clients: int
    seed: int
    min_train: int = MIN_TRAIN_SAMPLES
    min_test: int = MIN_TEST_SAMPLES


def dirichlet(shard: Shard, alpha: float, spread: Spread) -> tuple[Assignment, ...]:
    """The papers' skewed spread: for each class, shares over clients drawn from Dirichlet(alpha).

    As in the public code BFLN's baselines build on: in each class, clients that already have their fair
    share of samples (the mean) get none; the whole is redrawn until everybody has enough; the same shares split
    the test data. Deviation: "enough" also counts test samples.

    Args:
        shard: the data to spread.
        alpha: more than 0, at most `MAX_ALPHA`; smaller is more skewed. The papers' "bias" 0.1, 0.3 and 0.5.
        spread: number of clients, seed, fewest samples.

    Returns:
        One assignment a client; together they hold every sample once.

    Raises:
        DatasetError: there are too many clients for the data, or no such alpha.
    """
    check_alpha(alpha)
    _refuse_too_many_clients(shard, spread)
    generator = np.random.default_rng(spread.seed)
    draws = max(1, min(MAX_DRAWS, MAX_DRAWN_PARTS // spread.clients))
    for _ in range(draws):
        if assignments := _draw_dirichlet(shard, alpha, spread, generator):
            return assignments
    raise NoDrawError(
        f"{draws} draws with alpha {alpha} left some of {spread.clients} clients with fewer than {spread.min_train} "
        f"training or {spread.min_test} test samples: use fewer clients, more data, a larger alpha or lower minimums"
    )


def dirichlet_topped_up(shard: Shard, alpha: float, spread: Spread) -> tuple[Assignment, ...]:
    """As `dirichlet`, for so many clients that hardly any draw gives each of them enough samples.

    It takes the first draw, and moves random samples from the largest clients to those below the minimum. The smallest
    clients are therefore less skewed than `alpha` says.

    Raises:
        DatasetError: there are too many clients for the data, or no such alpha.
    """
    check_alpha(alpha)
    _refuse_too_many_clients(shard, spread)
    generator = np.random.default_rng(spread.seed)
    any_size = replace(spread, min_train=0, min_test=0)
    draws = (_draw_dirichlet(shard, alpha, any_size, generator) for _ in range(MAX_DRAWS))
    if (drawn := next(filter(None, draws), None)) is None:
        raise DatasetError(f"every draw with alpha {alpha} left a class without a client: use a larger alpha")
    train = _topped_up([part.train for part in drawn], spread.min_train, generator)
    test = _topped_up([part.test for part in drawn], spread.min_test, generator)
    return tuple(map(Assignment, train, test))


def _topped_up(parts: list[Indices], minimum: int, generator: np.random.Generator) -> list[Indices]:
    """There are enough samples in all, so the largest part is above the minimum while another is below it."""
    shuffled = [list(generator.permutation(part)) for part in parts]
    for part in shuffled:
        while len(part) < minimum:
            part.append(max(shuffled, key=len).pop())
    return [np.sort(np.array(part, dtype=parts[0].dtype)) for part in shuffled]


def fixed_classes(shard: Shard, classes: int, spread: Spread) -> tuple[Assignment, ...]:
    """The "pathological" label skew: each client has exactly this many classes, in its training and its test data.

    Each client in turn draws its classes among those with the fewest holders so far, so the numbers of holders differ
    by at most one. A class's samples are split evenly among its holders. The sorted shards of McMahan et al. (2017,
    section 3) differ: they can give a client one class twice.

    Returns:
        One assignment per client; together they hold every sample of the training data's classes once.

    Raises:
        DatasetError: a class would have no holder, or there is too little data.
    """
    _refuse_too_many_clients(shard, spread)
    present, generator = np.unique(shard.train.labels), np.random.default_rng(spread.seed)
    if not (least := -(-len(present) // spread.clients)) <= classes <= len(present):
        raise DatasetError(
            f"{spread.clients} clients with {classes} classes each cannot hold the data's {len(present)} classes: "
            f"give {least} to {len(present)} classes per client"
        )
    holds, holders = np.zeros((spread.clients, len(present)), dtype=bool), np.zeros(len(present))
    for own in holds:
        own[np.argsort(holders + generator.random(len(present)))[:classes]] = True
        holders += own
    sides = []
    for what, data, minimum in (("training", shard.train, spread.min_train), ("test", shard.test, spread.min_test)):
        owners = np.full(len(data), -1)
        for category, column in zip(present, holds.T, strict=True):
            members, clients = generator.permutation(np.flatnonzero(data.labels == category)), np.flatnonzero(column)
            if len(members) < len(clients):
                raise DatasetError(
                    f"class {data.class_names[category]} has {len(members)} {what} samples for {len(clients)} "
                    "clients: use fewer clients, fewer classes per client, or more data"
                )
            owners[members] = np.resize(generator.permutation(clients), len(members))
        sides.append(_by_owner(owners, spread.clients))
        if (smallest := min(map(len, sides[-1]))) < minimum:
            raise DatasetError(
                f"with {classes} classes each, a client has {smallest} {what} samples, below the minimum of "
                f"{minimum}: use fewer clients, more data or a lower minimum"
            )
    return tuple(map(Assignment, *sides))


def check_alpha(alpha: float) -> None:
    """Refuse a concentration that no Dirichlet distribution has, or none that can be drawn from.

    Raises:
        DatasetError: it is 0 or less, no number, or above `MAX_ALPHA`.
    """
    if not 0.0 < alpha <= MAX_ALPHA:
        raise DatasetError(
            f"an alpha of {alpha} is not a valid Dirichlet concentration: give more than 0 and at most {MAX_ALPHA:g}, "
            "for example 0.3"
        )


def iid(shard: Shard, spread: Spread) -> tuple[Assignment, ...]:
    """An even spread: samples are shuffled and dealt, sizes differ by at most one.

    Returns:
        One assignment a client; together they hold every sample once.

    Raises:
        DatasetError: there are too many clients for the data.
    """
    _refuse_too_many_clients(shard, spread)
    generator = np.random.default_rng(spread.seed)
    train = np.array_split(generator.permutation(len(shard.train)), spread.clients)
    test = np.array_split(generator.permutation(len(shard.test)), spread.clients)
    return tuple(Assignment(np.sort(first), np.sort(second)) for first, second in zip(train, test, strict=True))


def by_unit(shard: Shard, alpha: float, spread: Spread) -> tuple[Assignment, ...]:
    """`dirichlet_topped_up`, or `iid` if `alpha` is 0, with all samples of a unit (a person) at one client.

    A unit counts for the class and the side of its first sample. Each client gets a unit of each side, so the minimums
    of `spread` hold only on average.

    Raises:
        DatasetError: there are too many clients for the data, or no such alpha.
    """
    if shard.train.units is None or shard.test.units is None:
        return dirichlet_topped_up(shard, alpha, spread) if alpha else iid(shard, spread)
    _refuse_too_many_clients(shard, spread)
    first_train, first_test = (
        np.unique(units, return_index=True)[1] for units in (shard.train.units, shard.test.units)
    )
    first_test = first_test[~np.isin(shard.test.units[first_test], shard.train.units)]
    if min(len(first_train), len(first_test)) < spread.clients:
        raise DatasetError(
            f"{len(first_train)} persons for training and {len(first_test)} others for testing are too few for "
            f"{spread.clients} clients with one of each: use fewer clients, or more data"
        )
    persons = Shard(
        *(replace(part.take(rows), units=None) for part, rows in ((shard.train, first_train), (shard.test, first_test)))
    )
    assignments = []
    for own in by_unit(persons, alpha, replace(spread, min_train=1, min_test=1)):
        units = np.concatenate([shard.train.units[first_train[own.train]], shard.test.units[first_test[own.test]]])
        train, test = (np.flatnonzero(np.isin(side, units)) for side in (shard.train.units, shard.test.units))
        assignments.append(Assignment(train, test))
    return tuple(assignments)


def by_key(shard: Shard, clients: int, key: bytes) -> tuple[Assignment, ...]:
    """Assign each privacy unit to a client by a keyed hash, so that adding or removing one unit moves no other.

    Differential privacy needs this wherever a client's output is readable by itself: under the seeded partitions, one
    unit decides the client of many others. Sizes are equal only on average, and a client may get no samples.
    """
    owners = privacy_unit_hashes(shard, light_records(shard), subkey(key, "clients")) % np.uint64(clients)
    train, test = np.split(owners, [len(shard.train)])
    return tuple(Assignment(np.flatnonzero(train == one), np.flatnonzero(test == one)) for one in range(clients))


def shards_of(shard: Shard, assignments: tuple[Assignment, ...]) -> tuple[Shard, ...]:
    """The data of each client."""
    return tuple(Shard(shard.train.take(part.train), shard.test.take(part.test)) for part in assignments)


def hold_out(shard: Shard, *, probe: int, validation: int, global_test: int, seed: int) -> HeldOut:
    """Take sets out of the test data, before anything is spread.

    Each set has the classes in the proportions of the data, as far as whole samples allow.

    Args:
        shard: the whole data set; its training data stays complete.
        probe: samples of the probe set.
        validation: samples of the validation set.
        global_test: samples of the global test set.
        seed: 0 or more.

    Raises:
        DatasetError: a size is below 0, or too little test data would be left.
    """
    sizes = (probe, validation, global_test)
    available = len(shard.test)
    if min(sizes) < 0 or sum(sizes) >= available:
        raise DatasetError(
            f"probe {probe}, validation {validation} and global test {global_test} cannot be held out of {available} "
            "test samples: at least one must be left for clients"
        )
    order = _interleave_classes(shard.test.labels, np.random.default_rng(seed))
    bounds = np.cumsum(sizes)
    parts = [np.sort(part) for part in np.split(order, bounds)]
    held = [shard.test.take(part) for part in parts]
    return HeldOut(held[0], held[1], held[2], Shard(shard.train, held[3]))


def subset(data: LabelledData, samples: int, seed: int) -> LabelledData:
    """So many samples, with the classes in the proportions of the data as far as whole samples allow.

    Raises:
        DatasetError: there are fewer.
    """
    if not 1 <= samples <= len(data):
        raise DatasetError(f"{samples} of {len(data)} samples cannot be taken: give 1 to {len(data)}")
    return data.take(np.sort(_interleave_classes(data.labels, np.random.default_rng(seed))[:samples]))


def _refuse_too_many_clients(shard: Shard, spread: Spread) -> None:
    if spread.clients < 1:
        raise DatasetError(f"{spread.clients} clients: give at least 1")
    for what, samples, least, setting in (
        ("training", len(shard.train), spread.min_train, "min_train"),
        ("test", len(shard.test), spread.min_test, "min_test"),
    ):
        if samples < spread.clients * least:
            fitting = samples // least
            remedy = f"at most {fitting} clients, or more data" if fitting else f"more samples, or a lower {setting}"
            raise DatasetError(
                f"{samples} {what} samples are too few for {spread.clients} clients with at least {least} each: "
                f"use {remedy}"
            )


def _draw_dirichlet(
    shard: Shard, alpha: float, spread: Spread, generator: np.random.Generator
) -> tuple[Assignment, ...] | None:
    """One draw, or nothing where all shares of a class came out as zero or a client has too few samples."""
    clients, sides = spread.clients, (shard.train, shard.test)
    owners = [np.full(len(data), -1) for data in sides]
    counts = np.zeros((len(sides), clients), dtype=np.int64)
    fair_share = len(shard.train) / clients
    for category in range(shard.classes):
        shares = generator.dirichlet(np.full(clients, alpha)) * (counts[0] < fair_share)
        total = shares.sum()
        if not total > 0.0:
            return None
        ends = np.cumsum(shares / total)[:-1]
        for data, own, count in zip(sides, owners, counts, strict=True):
            members = generator.permutation(np.flatnonzero(data.labels == category))
            cuts = (ends * len(members)).astype(np.int64)
            sizes = np.diff(cuts, prepend=0, append=len(members)).astype(np.int64)
            own[members] = np.repeat(np.arange(clients), sizes)
            count[:] += sizes
    if counts[0].min() < spread.min_train or counts[1].min() < spread.min_test:
        return None
    return tuple(map(Assignment, *(_by_owner(own, clients) for own in owners)))


def _by_owner(owners: Indices, clients: int) -> list[Indices]:
    """The ascending indices of each client's samples. The owner -1 is nobody."""
    order = np.argsort(owners, kind="stable")
    return np.split(order, np.searchsorted(owners[order], np.arange(clients)))[1:]


def _interleave_classes(labels: Labels, generator: np.random.Generator) -> Indices:
    """All indices in an order whose every stretch has the classes in nearly their proportions.

    The k-th of a class's m shuffled samples stands at (k + u) / m with one u per class, so classes take even steps.
    """
    positions = np.empty(len(labels), dtype=np.float64)
    for category in np.unique(labels):
        members = generator.permutation(np.flatnonzero(labels == category))
        positions[members] = (np.arange(len(members)) + generator.random()) / len(members)
    return np.argsort(positions, kind="stable")
