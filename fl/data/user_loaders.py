"""Takes a user's `DataLoader` apart, and builds one again from its stored settings. Importing this imports torch.

bflnode reads the samples itself, with the site's workers, in the batches that the loader draws. Functions raise
`DatasetError` for a loader that cannot be followed in that way.
"""

import copy
import operator
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence, Sized
from contextlib import ExitStack, contextmanager
from functools import cached_property
from importlib import import_module
from itertools import chain, islice
from typing import Any, Protocol, cast

import numpy as np
import torch
from numpy.typing import NDArray
from torch.utils.data import (
    BatchSampler,
    DataLoader,
    Dataset,
    IterableDataset,
    RandomSampler,
    SequentialSampler,
    Subset,
    SubsetRandomSampler,
    WeightedRandomSampler,
    default_collate,
)

from bflnode.fl.support.seeding import seeded

from .sample_trees import LoaderForm, has_graph
from .samples import DatasetError, LabelledData

Batches = list[NDArray[np.int64]]
"""The indices of each batch of one epoch."""

Collate = Callable[[list[Any]], Any]

MAX_EXTRA_DRAWS = 2**21
"""A sampler whose epoch exceeds twice the dataset by more than this is taken to be endless."""

TRIAL_DRAWS, MAX_TRIAL_EPOCHS = 10_000, 16
"""The draws from which a sampler's class proportions are estimated: their standard error is then 0.005 at most."""

_OWN_LOOP = "or use it in your own train(model, data, config)"

_NO_BATCH = "the DataLoader gives no batch: lower its batch_size, or set drop_last=False"

_FIXED_SAMPLERS = (SequentialSampler, SubsetRandomSampler, list, range)

_GRAPH_LOADERS = "torch_geometric.loader.dataloader"


class BatchOrder(Protocol):
    """The source of a site's training batches, in place of bflnode's shuffling."""

    batch_size: int

    def epoch(self) -> Batches:
        """Draw the next epoch."""

    def expected_draws(self) -> NDArray[np.float64]:
        """How often each sample is drawn in an epoch, on average; more than 0."""


class UserLoader:
    """A `DataLoader`'s parts.

    Attributes:
        dataset: the samples that the sampler can draw. Others may belong to the test set, and are never read.
        collate: None for the default of torch or PyTorch Geometric.
        batch_size: of a batch sampler without one, that of its largest batch.
    """

    def __init__(self, loader: DataLoader[Any]) -> None:
        _require_plain(loader)
        self._loader = loader
        self._sampler: Any = _index_sampler(loader)
        self._drawn = _drawn_samples(loader)
        self.dataset: Any = loader.dataset if self._drawn is None else Subset(loader.dataset, self._drawn)
        self._places = None if self._drawn is None else {index: place for place, index in enumerate(self._drawn)}
        self.collate = own_collate(loader)
        size = getattr(loader.batch_sampler, "batch_size", None)
        self.batch_size: int = size if isinstance(size, int) else max(map(len, next(_trial_epochs(loader))), default=1)

    def epoch(self) -> Batches:
        """The next epoch's indices into `dataset`, which use the generators as iterating over the loader would."""
        loader, places = self._loader, self._places
        draws = DataLoader(_Keys(), batch_sampler=loader.batch_sampler, generator=loader.generator, collate_fn=list)
        batches = _checked(draws, loader)
        if not batches:
            raise DatasetError(_NO_BATCH)
        if places is not None and not places.keys() >= set(chain.from_iterable(batches)):
            raise DatasetError(f"the sampler leaves the samples of its first epochs: give a Subset, {_OWN_LOOP}")
        return [self._dataset_indices(batch) for batch in batches]

    def _dataset_indices(self, batch: list[int]) -> NDArray[np.int64]:
        """Translate the sampler's indices, which are into the loader's whole dataset, to those of `dataset`."""
        return np.array(batch if self._places is None else [self._places[index] for index in batch], np.int64)

    @property
    def has_batch_sampler(self) -> bool:
        """Whether the user's own code composes the batches, as for a loss that needs pairs of one class."""
        return self._sampler is None

    @cached_property
    def example_batch(self) -> NDArray[np.int64]:
        """The indices into `dataset` of one batch that the sampler makes."""
        with _preserved_generators(self._loader):
            batches = next(_trial_epochs(self._loader, is_whole=True))
        if not batches:
            raise DatasetError(_NO_BATCH)
        return self._dataset_indices(batches[0])

    def expected_draws(self) -> NDArray[np.float64]:
        """How often each sample of `dataset` is drawn in an epoch. Where no formula gives that, trial epochs do."""
        sampler = self._sampler
        count = len(cast(Sized, self._loader.dataset))
        if type(sampler) in (SequentialSampler, RandomSampler):
            return np.full(len(self.dataset), len(sampler) / len(self.dataset))
        if type(sampler) is WeightedRandomSampler and sampler.replacement:
            draws = len(sampler) * (sampler.weights / sampler.weights.sum()).numpy(force=True)
        elif type(sampler) in _FIXED_SAMPLERS:
            draws = np.bincount(_indices(getattr(sampler, "indices", sampler), count), minlength=count)
        else:
            draws = _mean_draws(self._loader, count)
        return np.asarray(draws if self._drawn is None else draws[self._drawn], np.float64)

    def notes(self, split: str) -> Iterator[str]:
        """The settings of the "train" or "test" loader that have no effect. They quote no data."""
        loader = self._loader
        if loader.worker_init_fn is not None:
            yield "the DataLoader's worker_init_fn does not run: each site starts and seeds its own workers"
        if split == "train" and any(hasattr(one, "set_epoch") for one in (self._sampler, loader.batch_sampler)):
            yield f"the sampler's set_epoch is not called: let the sampler count its epochs, {_OWN_LOOP}"
        if split == "test" and not self._reads_each_sample_once:
            yield "test metrics use each test sample once, so the test loader's sampler and drop_last do not apply"

    def stored_form(self) -> tuple[LoaderForm, NDArray[np.float64] | None]:
        """The settings as data, and any sampling weight of each sample of `dataset`."""
        sampler = self._sampler
        if type(sampler) not in (*_FIXED_SAMPLERS, RandomSampler, WeightedRandomSampler):
            name = type(self._loader.batch_sampler if sampler is None else sampler).__name__
            raise DatasetError(
                f"the DataLoader's {name} is code, which a site does not store: give loader.dataset, and build the "
                "loader in your own train(model, data, config); or return it from load_data"
            )
        if type(sampler) in _FIXED_SAMPLERS and len(sampler) != len(self.dataset):
            raise DatasetError("the sampler repeats indices: give a WeightedRandomSampler, so that each is stored once")
        if len(self.dataset) and not len(self._loader):
            raise DatasetError(_NO_BATCH)
        form = LoaderForm(
            batch_size=self.batch_size,
            drop_last=self._drops_last,
            shuffles=type(sampler) in (RandomSampler, SubsetRandomSampler, WeightedRandomSampler),
            has_weights=type(sampler) is WeightedRandomSampler,
            has_replacement=getattr(sampler, "replacement", False),
            draws_per_sample=len(sampler) / max(1, len(self.dataset)),
        )
        if not form.has_weights:
            return form, None
        return form, sampler.weights[sampler.weights > 0].numpy(force=True)

    @property
    def _drops_last(self) -> bool:
        return bool(getattr(self._loader.batch_sampler, "drop_last", False))

    @property
    def _reads_each_sample_once(self) -> bool:
        sampler, count = self._sampler, len(self.dataset)
        if type(sampler) in (*_FIXED_SAMPLERS, RandomSampler) and not getattr(sampler, "replacement", False):
            return len(sampler) == count and not (self._drops_last and count % self.batch_size)
        drawn = list(chain.from_iterable(next(_trial_epochs(self._loader))))
        return len(drawn) == len(set(drawn)) == count


class PooledOrder:
    """The draws of several sites' loaders, shuffled together, for a centralised baseline."""

    def __init__(self, loaders: Sequence[UserLoader]) -> None:
        self._loaders, self.batch_size = loaders, loaders[0].batch_size

    def epoch(self) -> Batches:
        """Indices into the concatenated datasets."""
        starts = np.cumsum([0, *(len(one.dataset) for one in self._loaders[:-1])])
        drawn = np.concatenate(
            [np.concatenate(one.epoch()) + at for one, at in zip(self._loaders, starts, strict=True)]
        )
        return np.split(drawn[torch.randperm(len(drawn)).numpy()], range(self.batch_size, len(drawn), self.batch_size))

    def expected_draws(self) -> NDArray[np.float64]:
        """Those of each loader, in the order of the concatenated datasets."""
        return np.concatenate([loader.expected_draws() for loader in self._loaders])


def as_given(dataset: Any, stored: LabelledData, split: str, collate: Collate | None = None) -> Any:
    """A dataset of the "train" or "test" samples `stored`, in a `DataLoader` if the program gave one."""
    form = stored.form and (stored.form.train_loader if split == "train" else stored.form.test_loader)
    if not form:
        return dataset
    draws, weights = max(1, round(form.draws_per_sample * len(stored))), stored.sampling_weights
    sampler: Any = None
    if split == "train" and weights is not None:
        sampler = WeightedRandomSampler(weights.tolist(), draws, form.has_replacement)
    elif form.shuffles:
        sampler = RandomSampler(dataset, form.has_replacement, draws)
    collate = collate or (default_batch if has_graph(dataset[0]) else None)
    return DataLoader(dataset, form.batch_size, sampler=sampler, drop_last=form.drop_last, collate_fn=collate)


def default_batch(samples: list[Any]) -> Any:
    """Torch's default batch, or for samples with graphs that of PyTorch Geometric."""
    if not has_graph(samples[0]):
        return default_collate(samples)
    return import_module(_GRAPH_LOADERS).Collater(())(samples)


def own_collate(loader: DataLoader[Any]) -> Collate | None:
    """The loader's `collate_fn`; None if `default_batch` does the same."""
    collate: Any = loader.collate_fn
    if type(collate).__module__ == _GRAPH_LOADERS:  # this one refers to the dataset, which must stay out of a recipe
        if not (collate.follow_batch or collate.exclude_keys):
            return None
        if collate.dataset != ():
            return cast(Collate, type(collate)((), collate.follow_batch, collate.exclude_keys))
    return None if collate in (default_collate, default_batch) else collate


def with_dataset(loader: DataLoader[Any], dataset: Any) -> DataLoader[Any]:
    """The same loader over another view of its samples."""
    if dataset is loader.dataset:
        return loader
    other = copy.copy(loader)
    vars(other).update(dataset=dataset, _iterator=None)  # torch refuses to set a dataset
    return other


def _require_plain(loader: DataLoader[Any]) -> None:
    kind = type(loader)
    if isinstance(loader.dataset, IterableDataset) or not hasattr(loader.dataset, "__len__"):
        raise DatasetError(f"the DataLoader reads a stream: give it a Dataset with a length and an index, {_OWN_LOOP}")
    if loader.batch_sampler is None:
        raise DatasetError(f"the DataLoader has batch_size=None: give it a batch_size or a batch_sampler, {_OWN_LOOP}")
    if isinstance(loader.sampler, Iterator) or isinstance(loader.batch_sampler, Iterator):
        raise DatasetError("the sampler is an iterator, which lasts for one epoch: give a list or a Sampler")
    if kind.__iter__ is not DataLoader.__iter__ or kind._get_iterator is not DataLoader._get_iterator:
        raise DatasetError(f"a {kind.__name__} iterates in its own way: give a plain DataLoader, {_OWN_LOOP}")


def _index_sampler(loader: DataLoader[Any]) -> Any:
    """The sampler of single indices; None if the user's own batch sampler chooses them."""
    return loader.batch_sampler.sampler if type(loader.batch_sampler) is BatchSampler else None


def _drawn_samples(loader: DataLoader[Any]) -> list[int] | None:
    """The indices to which a sampler is limited, as in a split by `SubsetRandomSampler`; None if it has all."""
    sampler, count = _index_sampler(loader), len(cast(Sized, loader.dataset))
    drawn: Iterable[Any]
    if type(sampler) in (SequentialSampler, RandomSampler):
        drawn = range(len(sampler.data_source))
    elif type(sampler) is WeightedRandomSampler:
        drawn = sampler.weights.nonzero().flatten().tolist()
    elif type(sampler) in _FIXED_SAMPLERS:
        drawn = dict.fromkeys(_indices(getattr(sampler, "indices", sampler), count))
    else:
        epochs = islice(_trial_epochs(loader, is_whole=True), 2)
        first, second = (sorted(set(chain.from_iterable(epoch))) for epoch in epochs)
        drawn = first if first == second else range(count)
    indices = _indices(drawn, count)
    return None if indices == list(range(count)) else indices


def _trial_epochs(loader: DataLoader[Any], *, is_whole: bool = False) -> Iterator[list[list[int]]]:
    """The epochs of a copy of the sampler, which leaves its state alone. `is_whole` includes a dropped batch."""
    batches = _copied_sampler(loader.batch_sampler)
    if type(batches) is BatchSampler:
        batches.sampler, batches.drop_last = _copied_sampler(batches.sampler), batches.drop_last and not is_whole
    while True:
        yield _checked(batches, loader)


def _copied_sampler(sampler: Any) -> Any:
    """A copy with its own counters and lists of indices. A deep copy would include the samples."""
    copied = copy.copy(sampler)
    if hasattr(copied, "__dict__"):
        vars(copied).update(_copied_state(vars(sampler)))
    return copied


def _copied_state(value: Any) -> Any:
    if type(value) is list:
        return list(map(_copied_state, value))
    if type(value) in (dict, defaultdict, OrderedDict):
        copied = value.copy()
        copied.update((key, _copied_state(one)) for key, one in value.items())
        return copied
    if isinstance(value, torch.Tensor | np.ndarray) and value.ndim == 1:
        return value.clone() if isinstance(value, torch.Tensor) else value.copy()
    return copy.copy(value) if isinstance(value, set | deque | Counter) else value


@contextmanager
def _preserved_generators(loader: DataLoader[Any]) -> Iterator[None]:
    """Seed the global generators for trial epochs, and restore them and the sampler's own afterwards."""
    owners = (loader.batch_sampler, _index_sampler(loader))
    generators = [own for owner in owners if isinstance(own := getattr(owner, "generator", None), torch.Generator)]
    with seeded(0), ExitStack() as restore:
        for generator in generators:
            restore.callback(generator.set_state, generator.get_state())
        yield


def _mean_draws(loader: DataLoader[Any], count: int) -> NDArray[np.float64]:
    """The draws of each index in trial epochs. No class becomes impossible."""
    drawn: list[int] = []
    epochs, trials = 0, _trial_epochs(loader, is_whole=True)
    with _preserved_generators(loader):
        while epochs < MAX_TRIAL_EPOCHS and len(drawn) < TRIAL_DRAWS:
            drawn += chain.from_iterable(next(trials))
            epochs += 1
    return np.asarray(np.maximum(np.bincount(drawn, minlength=count), 1 / count) / epochs, np.float64)


class _Keys(Dataset[Any]):
    def __getitem__(self, key: Any) -> Any:
        return key


def _indices(drawn: Iterable[Any], count: int) -> list[int]:
    try:
        indices = list(map(operator.index, drawn))
    except TypeError:
        raise DatasetError(f"the sampler draws keys that are not integers: give it indices, {_OWN_LOOP}") from None
    if indices and not 0 <= min(indices) <= max(indices) < count:
        raise DatasetError(
            f"the sampler draws indices outside the dataset's {count} samples: build it for that dataset"
        )
    return indices


def _checked(batches: Iterable[Iterable[Any]], loader: DataLoader[Any]) -> list[list[int]]:
    """One epoch's batches that are not empty."""
    found, count = [], len(cast(Sized, loader.dataset))
    draws_left = 2 * count + MAX_EXTRA_DRAWS
    for batch in batches:
        found.append(_indices(batch, count))
        if (draws_left := draws_left - max(1, len(found[-1]))) < 0:
            raise DatasetError(f"the sampler does not end: let it end after each epoch, {_OWN_LOOP}")
    return [batch for batch in found if batch]
