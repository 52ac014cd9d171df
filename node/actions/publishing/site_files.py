"""Finds the files of a drafted task that come from this site's data, and has the gate decide on them.

A model is recognised by its metadata, by a recorded fingerprint, or by the models that the home holds. The last covers
exports without a record: those of earlier versions, and those since the backup of a restored home.
"""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from bflnode.consensus.chain.terms import INITIAL_MODEL, has_group_models
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import Hash
from bflnode.fl.data.class_rates import GIVEN
from bflnode.fl.tensors.fingerprints import contains_model, differs_only_in_bias
from bflnode.fl.tensors.weights import MAX_HEADER_SIZE, SIZE_PREFIX, InvalidWeights, read_table
from bflnode.node.actions.datasets import open_gate
from bflnode.node.actions.prediction.fingerprints import HeldModels, file_fingerprint, is_fitted_on_use
from bflnode.node.api.errors import InspectionError, RpcError
from bflnode.node.api.learning_types import Model
from bflnode.node.api.site_model_types import PERSONALISED
from bflnode.node.config.home import Home
from bflnode.node.models.model_records import ModelRecord, load_records
from bflnode.node.privacy.context import NO_TASK, GateContext, TaskView
from bflnode.node.privacy.disclosure.supplied_weights import starts_from_supplied_weights
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.outputs.sample_checks import SampleSets
from bflnode.node.privacy.outputs.supplied_files import SuppliedModel
from bflnode.node.privacy.outputs.task_files import (
    WITH_SITE_RATES,
    SiteFile,
    check_files,
    described_site_model,
    release_files,
    released_update,
    site_model,
    site_samples,
)
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.queries.reader import Reader
from bflnode.node.reports.site_model_text import model_name
from bflnode.node.support.clock import now_ms
from bflnode.node.tasks.publish import Draft
from bflnode.storage.errors import disk_errors

from .quote import PublicationReview

MAX_RECOMPUTED = 20
"""The latest tasks with the file's tensor shapes whose personalised model is computed again, which can take seconds."""


@dataclass(frozen=True, slots=True)
class FileReview:
    """The origin of a draft's supplied files.

    Attributes:
        site_files: those that come from this site's data.
        notes: tell the requester who gets which file.
        starts_without_noise: whether the initial model is a site's, or a file without known differential privacy.
    """

    reader: Reader
    home: Home
    order: Draft
    site_files: tuple[SiteFile, ...] = ()
    notes: tuple[str, ...] = ()
    starts_without_noise: bool = False

    def amend(self, plan: PublicationReview) -> None:
        """Add the files' warnings and the gate's refusal to a plan, and qualify its statements about noise."""
        plan["notes"] += self.notes
        if self.starts_without_noise:
            plan["unprotected_files"].insert(0, INITIAL_MODEL)
            plan["privacy"] += ". This does not cover the data behind the initial model" * bool(plan["privacy"])
        if self.starts_without_noise or self.site_files:
            files = "initial model" if self.starts_without_noise else "samples"
            plan["visibility"] = f"all members get the {files} without noise; apart from that, {plan['visibility']}"
        try:
            self.check()
        except PolicyError as refusal:
            plan["obstacle"] = str(refusal)

    def check(self) -> None:
        """Raise `PolicyError` if the gate would refuse a file. Records nothing."""
        if self.site_files:
            gate, context = open_gate(self.home, self.reader, is_writing=False)
            check_files(gate, context, self._task(NO_TASK), self.site_files)

    def release(self, task: Hash) -> None:
        """Pass the site's files through the gate, for the task with this id. Raises `PolicyError`."""
        if self.site_files:
            gate, context = open_gate(self.home, self.reader)
            release_files(gate, context, self._task(task), self.site_files)

    def _task(self, identifier: Hash) -> TaskView:
        return TaskView(identifier, self.order.body.specification, self.order.body.terms, self.home.load_account())


def review_files(reader: Reader, home: Home, order: Draft) -> FileReview:
    """Find out where the supplied models and samples of a draft come from."""
    if not (order.supplied.models or order.supplied.samples):
        return FileReview(reader, home, order)
    gate, context = open_gate(home, reader, is_writing=False)
    store, origins = gate.store, _ModelOrigins(reader, gate, context)
    files, notes, starts_without_noise = list(site_samples(store, order.supplied)), [], False
    for model in order.supplied.models:
        source = origins.chain_task(model) if model.is_initial_file else None
        own = released_update(store, model) or (None if source else origins.site_file(model))
        own = own or origins.cluster_model(model)
        if own is not None:
            files.append(own)
        elif model.is_initial_file and source is None:
            notes.append(
                f"Warning: all members get {model.label} as it is. This node cannot tell which data it was trained "
                "on, so make sure that you may share it."
            )
        has_noise = source is not None and source.is_private and not starts_from_supplied_weights(source)
        starts_without_noise |= own is not None or (model.is_initial_file and not has_noise)
    notes += [f"Warning: {file.warning}." for file in files]
    samples = SampleSets(store, order.supplied)
    renamed = samples.renamed()
    notes += [f"Warning: {text}." for text in (*(file.warning for file in renamed), *samples.warnings())]
    return FileReview(reader, home, order, (*renamed, *files), tuple(notes), starts_without_noise)


class _ModelOrigins:
    """Compares supplied models with those of the chain and of this site."""

    def __init__(self, reader: Reader, gate: Gate, context: GateContext) -> None:
        self._reader, self._store, self._context = reader, gate.store, context
        self._held = HeldModels(gate.store.home, reader, context)

    def chain_task(self, model: SuppliedModel) -> TaskView | None:
        """The task that produced a model, which members therefore have. One that started from it does not count."""
        for task in self._context.tasks if model.id else ():
            if task.profile.has_model and task.specification.initial_model.hex() != model.id:
                with suppress(InspectionError, RpcError):
                    self._reader.model(identifier=model.id, task=task.key)
                    return task
        return None

    def cluster_model(self, model: SuppliedModel) -> SiteFile | None:
        """The model, if it is that of a cluster with this site's update, and no result.

        It has only its members' weights, so today's policy and withdrawals apply to it as to an update.
        """
        for task in self._context.tasks if model.id else ():
            if not has_group_models(task.terms):
                continue
            keys = [self._store.home.load_account(), *([task.participant.account] if task.participant else [])]
            own = {account_text(key) for key in (*keys, *self._context.former_keys)}
            with suppress(InspectionError, RpcError):
                number = self._reader.model(identifier=model.id, task=task.key)["round"]
                for group in self._reader.result(task.key, number).get("groups", ()) if number else ():
                    is_member = not own.isdisjoint(set(group["sites"]) - set(group["absent"]))
                    if group["model"] == model.id and is_member and not group["is_result"]:
                        return site_model(self._store, model, "cluster model", task.key)
        return None

    def site_file(self, model: SuppliedModel) -> SiteFile | None:
        """The model as an output of this site; None if nothing shows that it is one."""
        for record in self._candidates(model):
            if self._matches(model, record):
                return site_model(self._store, model, record.kind, record.task, fitted_ms=record.fitted_ms)
        if described := described_site_model(self._store, model):
            return described
        rates = model.description and model.description.class_rates
        if rates and rates.source == GIVEN:
            return None
        for record in self._shared_models(model):
            if differs_only_in_bias(model.fingerprint, record.tensors):
                return site_model(self._store, model, record.kind, record.task)
        return None

    def _matches(self, model: SuppliedModel, record: ModelRecord) -> bool:
        if record.tensors.isdisjoint(model.fingerprint):
            return False
        return contains_model(model.fingerprint, record.tensors, self._held.public_of(record.task))

    def _candidates(self, model: SuppliedModel) -> Iterator[ModelRecord]:
        """The site's models. Those of the present data come first, since no earlier withdrawal concerns them."""
        for found in self._received_models(model)[:MAX_RECOMPUTED]:
            fitted_ms = now_ms() if is_fitted_on_use(found) else None
            own = self._held.personalised(found)
            yield ModelRecord(model_name(PERSONALISED), found["task"], own, fitted_ms=fitted_ms)
        yield from (record for record in self._records if not record.is_bias_only)
        for kind, task, path in self._held.stored:
            if _shares_shapes(path, model):
                yield ModelRecord(kind, task, file_fingerprint(path))

    def _shared_models(self, model: SuppliedModel) -> Iterator[ModelRecord]:
        """The models of the chain that this site may have exported with a bias of its own."""
        yield from (record for record in self._records if record.is_bias_only)
        for found in self._received_models(model):
            for shared in self._held.public(found):
                yield ModelRecord(WITH_SITE_RATES, found["task"], shared, is_bias_only=True)

    @cached_property
    def _records(self) -> list[ModelRecord]:
        return load_records(self._store.home)

    def _received_models(self, model: SuppliedModel) -> list[Model]:
        return [found for found in self._held.received.values() if _shares_shapes(Path(found["path"] or ""), model)]


def _shares_shapes(path: Path, model: SuppliedModel) -> bool:
    """Whether a canonical file has a tensor with one of the supplied shapes; reads only its header."""
    with disk_errors(path, "reading a model"), suppress(FileNotFoundError, InvalidWeights), path.open("rb") as file:
        shapes = {tensor.shape for tensor in read_table(file.read(SIZE_PREFIX + MAX_HEADER_SIZE)).tensors}
        return any(one.shape in shapes for one in model.fingerprint)
    return False
