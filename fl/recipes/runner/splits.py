"""Keeps a site's training and test data between calls, as a script keeps them between epochs.

A dataset is built with a fixed seed, so a rebuilt one would repeat its augmentation. The states of its own random
generators are therefore saved, and continue after a restart and in an experiment's next round.
"""

import hashlib
import json
import os
import random
import sys
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import chain, islice
from pathlib import Path
from types import FunctionType, MethodType, ModuleType
from typing import Any
from weakref import WeakKeyDictionary

import numpy as np

from .apps import replace_file
from .library import AfterImport
from .local_tensors import checksum, is_dense

GENERATORS_FILE = "bflnode-generators.json"

MAX_ITEMS = 64
"""Inspected in each container: more than a list of transforms has, while a list of samples may have millions."""

MAX_OBJECTS = 20_000
"""Inspected in a dataset, the nearest first. This takes milliseconds."""

MAX_DEPTH = 3
"""Levels of containers that are compared: enough for a loader with a list of (input, label)."""

COMMIT_DIGITS = 40
"""The length of a git commit hash, which names a hub dataset's cache folder. Local datasets' hashes have 16 or 64."""

_loaded: "WeakKeyDictionary[Split, list[Any]]" = WeakKeyDictionary()
"""The own generators of each split in this process."""


class Split:
    """The result of one call of `load_data`.

    Attributes:
        samples: that result.
        is_reusable: false for a stream that can be read only once, and after the recipe has changed it in place.
    """

    def __init__(self, samples: Any) -> None:
        self.samples = samples
        parts = list(_parts(samples))
        self.is_reusable = not any(isinstance(part, Iterator) for part in parts)
        self._content = _content(samples)
        # The key includes the first state, so a generator that the system has seeded is never rewound.
        self._generators = {
            hashlib.sha256(_json([index, _state(one)])).hexdigest(): one
            for index, one in enumerate(filter(_is_own_generator, parts))
        }
        _loaded[self] = list(self._generators.values())

    @contextmanager
    def training(self, state: Path) -> Iterator[Any]:
        """The samples, whose generators continue where the site's last training left them."""
        file = state / GENERATORS_FILE
        with suppress(FileNotFoundError, json.JSONDecodeError):
            self._set_states(json.loads(file.read_bytes()))
        yield self.samples
        if self._generators:
            replace_file(file, _json(self._states()))
        self._check_content()

    @contextmanager
    def evaluation(self) -> Iterator[Any]:
        """The samples, whose generators draw the same values for every model."""
        states = self._states()
        yield self.samples
        self._set_states(states)
        self._check_content()

    def _states(self) -> dict[str, Any]:
        return {key: _state(one) for key, one in self._generators.items()}

    def _set_states(self, states: dict[str, Any]) -> None:
        for key in states.keys() & self._generators.keys():
            _set_state(self._generators[key], states[key])

    def _check_content(self) -> None:
        self.is_reusable = self.is_reusable and _content(self.samples) == self._content


class GlobalGenerators:
    """The random generators in the global variables of a recipe that has just been imported, and of its modules.

    A script splits its data once, but `load_data` runs for each split. So every call finds them as they were at first.
    """

    def __init__(self, recipe: Any) -> None:
        file = getattr(recipe, "__file__", None)
        folder = f"{Path(file).parent}{os.sep}" if file else None
        files = ((module, getattr(module, "__dict__", {}).get("__file__")) for module in list(sys.modules.values()))
        modules = [module for module, path in files if folder and str(path).startswith(folder)]
        values = (value for module in (recipe, *modules) for name, value in vars(module).items() if name[:2] != "__")
        generators = {id(part): part for value in list(values) for part in _parts(value) if _is_own_generator(part)}
        self._first_states = [(generator, _state(generator)) for generator in generators.values()]

    @contextmanager
    def rewound(self) -> Iterator[None]:
        """Afterwards, a generator that had been used continues where it was, so that noise never repeats."""
        with ExitStack() as restore:
            for generator, first in self._first_states:
                if _json(present := _state(generator)) != _json(first):
                    restore.callback(_set_state, generator, present)
                    _set_state(generator, first)
            yield


class Splits:
    """The loaded splits of one site."""

    def __init__(self) -> None:
        self._kept: dict[str, Split] = {}

    def get(self, name: str, load: Callable[[], Split]) -> Split:
        """The kept split, or else a newly loaded one."""
        if name not in self._kept or not self._kept[name].is_reusable:
            self._kept.pop(name, None)  # frees its memory first
            self._kept[name] = load()
        return self._kept[name]


def reseed_generators(recipe: ModuleType) -> None:
    """In a loader worker: seed the datasets' and the recipe's own generators from the worker's global one.

    A worker has copies of them, so all workers would repeat the same augmentation in every round.
    """
    in_globals = (part for value in list(vars(recipe).values()) for part in _parts(value))
    for generator in (*chain.from_iterable(_loaded.values()), *filter(_is_own_generator, in_globals)):
        seed = random.getrandbits(32)
        if isinstance(generator, np.random.Generator):
            generator.bit_generator.state = type(generator.bit_generator)(seed).state
        elif isinstance(generator, random.Random | np.random.RandomState):
            generator.seed(seed)
        elif generator.device.type == "cpu":
            generator.manual_seed(seed)


def use_dataset_cache(folder: Path) -> None:
    """Let Hugging Face's `datasets` write its caches into a new folder, which is deleted with this process.

    Its own places are beside the data, which a sandbox mounts read-only, and in the user's cache. Copies there would
    outlast a withdrawal, and `from_generator` would return them again, since it does not look at the files.
    """
    AfterImport("datasets").set(partial(_move_dataset_cache, folder))


def _move_dataset_cache(folder: Path, datasets: Any) -> None:
    if "datasets.arrow_dataset" not in sys.modules:  # the recipe's own module of that name
        return
    folder.mkdir(exist_ok=True)
    # Downloaded versions of hub datasets stay available offline: [OWNER___]NAME/CONFIG/VERSION/COMMIT. A link to NAME
    # would also receive the rows of a local folder of that name.
    cache = Path(datasets.config.HF_DATASETS_CACHE).absolute()
    with suppress(OSError):
        for cached in {*cache.glob("*___*/*/*/*/"), *cache.glob("*/*/*/" + "[0-9a-f]" * COMMIT_DIGITS)}:
            link = folder / cached.relative_to(cache)
            if cached.is_dir() and not link.is_relative_to(folder / "downloads"):
                link.parent.mkdir(parents=True, exist_ok=True)
                link.symlink_to(cached)
    datasets.config.HF_DATASETS_CACHE = folder
    datasets.config.DOWNLOADED_DATASETS_PATH = folder / "downloads"
    datasets.config.EXTRACTED_DATASETS_PATH = folder / "downloads" / "extracted"
    beside_data = datasets.Dataset._get_cache_file_path

    def in_folder(dataset: Any, fingerprint: str) -> str:
        return str(folder / f"cache-{hashlib.sha256(os.fsencode(beside_data(dataset, fingerprint))).hexdigest()}.arrow")

    datasets.Dataset._get_cache_file_path = in_folder


def _parts(samples: Any) -> Iterator[Any]:
    """The objects of a dataset, breadth first."""
    seen, waiting = {id(samples): samples}, deque([samples])
    while waiting:
        yield (part := waiting.popleft())
        for child in islice(_children(part), MAX_ITEMS):
            if id(child) not in seen and len(seen) < MAX_OBJECTS and not isinstance(child, str | int | float):
                seen[id(child)] = child
                waiting.append(child)


def _children(part: Any) -> Iterator[Any]:
    if isinstance(part, type | ModuleType) or type(part).__module__ == "logging":
        return
    yield from getattr(part, "__dict__", {}).values()
    if isinstance(part, dict):
        yield from dict.values(part)
    elif type(part) is list or isinstance(part, tuple):
        yield from part
    elif isinstance(part, partial):
        yield from (part.func, part.args, part.keywords)
    elif isinstance(part, MethodType):
        yield part.__self__
    elif isinstance(part, FunctionType):
        for cell in part.__closure__ or ():
            with suppress(ValueError):  # the cell is empty
                yield cell.cell_contents


def _content(samples: Any, depth: int = 0) -> object:
    """A summary of plain data that shows a change such as `x /= 255`. Other objects may fill caches as they like."""
    if is_dense(samples) and not isinstance(samples, np.memmap):
        return tuple(samples.shape), checksum(samples)
    if isinstance(samples, str | int | float):
        return repr(samples)
    package = type(samples).__module__.partition(".")[0]
    if package == "pandas" and hasattr(samples, "head"):
        return samples.shape, samples.head(MAX_ITEMS).to_csv()
    if package == "torch" and (inner := getattr(samples, "tensors", getattr(samples, "dataset", None))) is not None:
        return _content(inner, depth)
    if depth < MAX_DEPTH and (type(samples) in (list, dict) or isinstance(samples, tuple)):
        return len(samples), [_content(one, depth + 1) for one in islice(_children(samples), MAX_ITEMS)]
    return None


def _is_own_generator(part: Any) -> bool:
    """The global generators are excluded: their state is secret, and must not be stored."""
    torch = sys.modules.get("torch")
    if torch is not None and isinstance(part, torch.Generator):
        return all(part is not one for one in (torch.default_generator, *torch.cuda.default_generators))
    is_global = part is vars(random)["_inst"] or part is vars(np.random.mtrand)["_rand"]
    return type(part) in (random.Random, np.random.RandomState, np.random.Generator) and not is_global


def _state(generator: Any) -> Any:
    if isinstance(generator, random.Random):
        return generator.getstate()
    if isinstance(generator, np.random.RandomState):
        return generator.get_state(legacy=False)
    if isinstance(generator, np.random.Generator):
        return generator.bit_generator.state
    return generator.get_state().tolist()


def _set_state(generator: Any, state: Any) -> None:
    if isinstance(generator, random.Random):
        version, words, gaussian = state
        generator.setstate((version, tuple(words), gaussian))
    elif isinstance(generator, np.random.RandomState):
        generator.set_state(state)
    elif isinstance(generator, np.random.Generator):
        generator.bit_generator.state = state
    else:
        generator.set_state(sys.modules["torch"].ByteTensor(state))


def _json(value: object) -> bytes:
    return json.dumps(value, default=lambda array: array.tolist()).encode()
