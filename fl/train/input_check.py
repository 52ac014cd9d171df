"""Determines a task's `InputRecord` in the recipe's process, for the requester and for each site. Imports torch.

The user's `step`, `collate` or `evaluate` runs only until it first calls the model, so no weight or statistic changes.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.utils.data import DataLoader, IterableDataset, StackDataset

from bflnode.fl.data._input_record import IMPORTED, PREPARED, InputRecord
from bflnode.fl.data.dataset_inputs import CHECKED_SAMPLES, array_record, checked_indices, dataset_record, with_scaling
from bflnode.fl.data.sample_trees import is_graph
from bflnode.fl.data.samples import stored_form
from bflnode.fl.data.user_loaders import UserLoader
from bflnode.fl.models.batches import load_batches
from bflnode.fl.models.own_scores import ends_in_probabilities, scores_in
from bflnode.fl.support.seeding import seeded
from bflnode.fl.tensors.weights import Tensors

from .own_data import LazyInputs

Response = tuple[dict[str, Any], Tensors]

Call = tuple[tuple[Any, ...], dict[str, Any]]
"""The positional and named arguments of `forward`."""


class _Called(BaseException):
    """Ends the user's code before the model runs. That code may catch any `Exception`."""


def record_module(site: Any, _: Tensors, *, loads_data: bool, is_public: bool) -> Response:
    """The record of a recipe whose model bflnode trains; `site` is its `ModuleRecipe`.

    For a record that `is_public`, the response has the number of training samples that `load_data` gives.
    """
    data, response = site.data("test"), _counted(len(site.data("train")) if is_public and loads_data else None)
    record = _given_record(site._given_samples("test")) if loads_data else _stored_record(site.path)
    if record is None:
        return {}, {}
    network, lazy = site.network, data.inputs if isinstance(data.inputs, LazyInputs) else None
    form = network.hooks.form if lazy is None else lazy.form
    chosen = np.array(checked_indices(len(data))[:2])
    with seeded(0):
        samples = [lazy.sample(index) if lazy else data.inputs[index] for index in chosen.tolist()]
    leaves = list(_tensors(samples))
    keeps_bytes = lazy is not None and not lazy.has_pairs and any(one.dtype == torch.uint8 for one in leaves)
    record = with_scaling(record, scales_bytes=not keeps_bytes)
    if form.is_whole or form.collate is not None:
        module = network.build().eval()

        def run() -> object:
            ((inputs, targets),) = load_batches(data, [chosen], torch.device("cpu"))
            return module(inputs) if network.head is not None else network.hooks.objective(module, inputs, targets)

        leaves = [one / 255 if one.dtype == torch.uint8 and not keeps_bytes else one for one in leaves]
        if lazy is None and network.sample_shape:
            leaves = [one.reshape(network.sample_shape) for one in leaves]
        record = _with_call(record, _first_call(module.model, run), leaves, is_complete=True)
    return response | {"record": record.to_json()}, {}


def record_loop(site: Any, _: Tensors, *, loads_data: bool, is_public: bool) -> Response:
    """Likewise for a recipe with its own `train`; `site` is its `NativeSite`. Also finds `has_probabilities`."""
    site.samples("test")
    response = _counted(site._count() if is_public and loads_data else None)
    model, call, leaves, limit = site._held_model(), None, list[torch.Tensor](), 0
    with site._test_samples(0) as samples:
        record = _given_record(samples) if loads_data else _stored_record(site.path)
        if record is not None and record.kind == IMPORTED:
            record = replace(record, shape=tuple(samples[0][0].shape))
    if record is None:
        return {}, {}
    for limit in (CHECKED_SAMPLES, 0) if hasattr(site.code, "evaluate") else ():
        with suppress(Exception), site._test_samples(limit) as samples:  # the code may need its whole dataset
            leaves = [one.clone() for one in _tensors(_first_samples(samples))]
            call = _first_call(model, lambda: site.code.evaluate(model, samples, site.config))
        if call is not None:
            break
    if is_public and call is not None:
        response["has_probabilities"] = _returns_probabilities(model, call)
    record = _with_call(with_scaling(record, scales_bytes=False), call, leaves, is_complete=limit > 0)
    return response | {"record": record.to_json()}, {}


def _counted(samples: int | None) -> dict[str, Any]:
    return {} if samples is None else {"samples": samples}


def _stored_record(path: Path) -> InputRecord | None:
    """None for a program's data that an earlier version has stored."""
    form = stored_form(path)
    return InputRecord(kind=IMPORTED) if form is None else form.inputs


def _indexed(samples: Any) -> Any:
    """The result of `load_data` as a map-style dataset; None if it has no such form."""
    if isinstance(samples, DataLoader):
        try:
            samples = UserLoader(samples).dataset
        except ValueError:  # an own loop may have any loader
            samples = samples.dataset
    columns = list(samples.values()) if isinstance(samples, Mapping) else samples
    if isinstance(samples, tuple | Mapping) and columns and all(hasattr(one, "shape") for one in columns):
        arrays: list[Any] = [np.asarray(one) if hasattr(one, "iloc") else one for one in columns]
        if len({len(one) for one in arrays}) == 1:
            is_named = isinstance(samples, Mapping)
            return StackDataset(**dict(zip(samples, arrays, strict=True))) if is_named else StackDataset(*arrays)
    is_stream = isinstance(samples, IterableDataset | Mapping) or is_graph(samples) or hasattr(samples, "iloc")
    return samples if hasattr(samples, "__getitem__") and hasattr(samples, "__len__") and not is_stream else None


def _given_record(samples: Any) -> InputRecord:
    with seeded(0):
        if (dataset := _indexed(samples)) is None or not len(dataset):
            return InputRecord(kind=PREPARED, reason="load_data returns no dataset with a length and an index")
        return dataset_record(dataset, {index: dataset[index] for index in checked_indices(len(dataset))})


def _first_samples(samples: Any) -> list[Any]:
    with seeded(0):
        dataset = _indexed(samples)
        return [] if dataset is None else [dataset[index] for index in range(min(len(dataset), CHECKED_SAMPLES))]


def _first_call(model: nn.Module, run: Callable[[], object]) -> Call | None:
    """The arguments with which `run` first calls the model; None if it fails or ends before that."""
    calls: list[Call] = []

    def interrupt(_: nn.Module, positional: tuple[Any, ...], named: dict[str, Any]) -> None:
        calls.append((positional, named))
        raise _Called

    # A scripted module takes no hook, and the user's code may raise anything.
    hook = partial(model.register_forward_pre_hook, interrupt, with_kwargs=True)
    with suppress(_Called, Exception), hook(), seeded(0), torch.no_grad():
        run()
    return calls[0] if calls else None


def _with_call(
    record: InputRecord, call: Call | None, leaves: Sequence[torch.Tensor], *, is_complete: bool
) -> InputRecord:
    """The record, given a call of `forward` and the samples' tensors. If those are not complete, it may have others.

    The first argument, and each other one of floats with several axes, must be or start with one of the tensors.
    """
    arguments = [one.cpu() for one in _tensors(call) if one.ndim]
    given = [*arguments[:1], *(one for one in arguments[1:] if one.is_floating_point() and one.ndim > 1)]
    if given and all(any(_is_sample(row, leaf) for row in (one, *one[:1]) for leaf in leaves) for one in given):
        return record
    is_shown = bool(given) and is_complete and record.kind != PREPARED  # whose samples may differ between reads
    is_outside = bool(given) and array_record(list(given[0][:CHECKED_SAMPLES])).refuses_raw
    return replace(record, changed_before_forward=True, refuses_raw=record.refuses_raw or is_shown or is_outside)


def _is_sample(row: torch.Tensor, leaf: torch.Tensor) -> bool:
    """Token numbers may be padded, and floats may have another precision."""
    if row.is_floating_point() != leaf.is_floating_point() or (row.dtype == torch.uint8) != (leaf.dtype == torch.uint8):
        return False
    leaf = leaf.cpu().to(row.dtype)
    if row.ndim == leaf.ndim == 1 and not row.is_floating_point() and len(leaf) > 0:
        return torch.equal(row[: len(leaf)], leaf) or torch.equal(row[-len(leaf) :], leaf)
    return row.shape == leaf.shape and bool(((row == leaf) | (row.isnan() & leaf.isnan())).all())


def _tensors(tree: Any) -> Iterator[torch.Tensor]:
    """The dense arrays of a sample or a call. A list of numbers is one array."""
    is_numbers = isinstance(tree, list) and bool(tree) and all(isinstance(one, int | float) for one in tree)
    if isinstance(tree, torch.Tensor):
        yield from [tree.detach()] if tree.layout == torch.strided else []
    elif is_numbers or (isinstance(tree, np.ndarray) and tree.dtype.kind in "biuf"):
        yield torch.from_numpy(np.array(tree))
    elif is_graph(tree):
        yield from _tensors(tree.to_dict())
    elif isinstance(tree, Mapping | tuple | list):
        for inner in tree.values() if isinstance(tree, Mapping) else tree:
            yield from _tensors(inner)


def _returns_probabilities(model: nn.Module, call: Call) -> bool:
    """By the autograd graph, or by the values if `forward` leaves none."""
    with suppress(Exception), seeded(0), torch.enable_grad():  # the arguments may be inference tensors
        scores = scores_in(model.eval()(*call[0], **call[1]))
        if scores is not None and scores.grad_fn is None:
            return scores.shape[-1] > 1 and bool((scores >= 0).all() and ((scores.sum(-1) - 1).abs() < 1e-4).all())
        return ends_in_probabilities(scores)
    return False
