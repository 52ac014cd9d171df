"""Records fingerprints of a site's models: at each export, and for all held models before a deletion or new data.

The latter covers the exports of earlier versions, which recorded nothing.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from hashlib import sha256
from pathlib import Path

from bflnode.consensus.codec.types import Hash
from bflnode.fl.models.model_file import content_fingerprint, read_written
from bflnode.fl.tensors.fingerprints import Fingerprint
from bflnode.node.actions.errors import OperationError
from bflnode.node.actions.waiting import ignore
from bflnode.node.api.errors import InspectionError, RpcError
from bflnode.node.api.learning_types import Model
from bflnode.node.api.methods import NodeApi
from bflnode.node.api.site_model_types import LOCAL_ONLY, PERSONALISED
from bflnode.node.config.home import Home
from bflnode.node.models.model_records import ModelRecord, has_records, save_records
from bflnode.node.models.pending_baselines import pending_rounds
from bflnode.node.models.pending_personalisation import load_pending
from bflnode.node.models.postponement import is_postponed
from bflnode.node.models.stored_models import stored_models
from bflnode.node.privacy.context import GateContext
from bflnode.node.privacy.ledger import bound_dataset
from bflnode.node.privacy.outputs.task_files import WITH_SITE_RATES, described_kind
from bflnode.node.queries.reader import open_reader
from bflnode.node.reports.site_model_text import model_name
from bflnode.node.support.clock import now_ms
from bflnode.node.support.wait_notices import Notify
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import StorageError, disk_errors

from .local_models import task_dataset


def record_export(home: Home, task: str, file: bytes, notify: Notify, shared: bytes = b"") -> None:
    """Keep the fingerprint of a described model file, if it holds a model of this site.

    Args:
        home: the site's. The caller holds no reader of it.
        task: the number, name or id of the model's task.
        file: the export.
        notify: receives a warning if the home cannot be written.
        shared: the model of the chain that the file was made from, if the user chose one.
    """
    weights, description = read_written(file)
    if not (kind := described_kind(description)):
        return
    with open_reader(home) as reader:
        found = reader.model(task=task)
        public = HeldModels(home, reader, GateContext.from_json(reader.privacy_context())).public(found)
    fitted_ms = now_ms() if kind == model_name(PERSONALISED) and is_fitted_on_use(found) else None
    public.append(content_fingerprint(shared))
    record = ModelRecord.of(kind, found["task"], content_fingerprint(weights), public, fitted_ms)
    try:
        save_records(home, f"{found['task']}.{sha256(weights).hexdigest()}", [record])
    except StorageError as error:
        notify(f"this node may not recognise the model if you publish it with a task: {error}")


def record_held_models(home: Home, reader: NodeApi | None, context: GateContext) -> None:
    """Keep the fingerprints of all models that the site could export now. Without a reader, of the stored ones."""
    held = HeldModels(home, reader, context)
    for kind, task, path in held.stored:
        with suppress(FileNotFoundError):  # a running task has replaced it
            if not has_records(home, key := f"{path.name}.{path.stat().st_mtime_ns}"):
                save_records(home, key, [ModelRecord.of(kind, task, file_fingerprint(path), held.public_of(task))])
    for found in held.received.values():
        task, key = found["task"], f"{found['task']}.{found['id']}"
        if not has_records(home, f"{key}.shared"):
            bases = [ModelRecord(WITH_SITE_RATES, task, one, is_bias_only=True) for one in held.public(found)]
            save_records(home, f"{key}.shared", bases)
        if not has_records(home, f"{key}.personalised") and (own := held.personalised(found)):
            fitted_ms = now_ms() if is_fitted_on_use(found) else None
            record = ModelRecord.of(model_name(PERSONALISED), task, own, held.public(found), fitted_ms)
            save_records(home, f"{key}.personalised", [record])


def remove_own_models(home: Home, tasks: Sequence[str], *, is_dry_run: bool = False) -> dict[Path, int]:
    """Delete a stopped site's own models of ended tasks, and return each file's size in bytes.

    Their fingerprints stay, so that the node still recognises an exported copy in a task's files.

    Raises:
        OperationError: a task is open, or has unfinished models. Nothing is deleted then.
    """
    from bflnode.node.chain.stored import stopped

    with open_reader(home) as reader:
        context = GateContext.from_json(reader.privacy_context())
        keys = {reader.task(reference)["id"]: reference for reference in tasks}
        for key, reference in keys.items():
            if (task := context.task(key)) is not None and task.is_open:
                raise OperationError(f"task {reference} still needs its models: remove them once it has ended")
            has_baseline_left = pending_rounds(home, key) or is_postponed(home, bytes.fromhex(key), LOCAL_ONLY)
            if has_baseline_left or load_pending(home, Hash(bytes.fromhex(key))):
                raise OperationError(f"task {reference} has unfinished models: start the node, and let it finish them")
        if not is_dry_run:
            record_held_models(home, reader, context)
    with stopped(home), disk_errors(home.own_models, "removing a task's own models"):
        sizes = {path: path.stat().st_size for _, key, path in HeldModels(home, None, context).stored if key in keys}
        if not is_dry_run:
            for path in sizes:
                path.unlink()
    return sizes


def is_fitted_on_use(found: Model) -> bool:
    """Whether a task's personalised model comes from the present dataset alone, and from no stored weights."""
    return found["memory"] is None


class HeldModels:
    """The models that a home stores, or can compute from its present data."""

    def __init__(self, home: Home, reader: NodeApi | None, context: GateContext) -> None:
        self._home, self._reader, self._context = home, reader, context

    @cached_property
    def stored(self) -> list[tuple[str, str, Path]]:
        """The kind, task and file of each of the site's stored models."""
        kept = (one for kind in (LOCAL_ONLY, PERSONALISED) for one in stored_models(self._home, kind))
        updates = sorted(self._home.own_models.glob("*.safetensors"))  # of masked tasks
        return [
            *((model_name(one.kind), one.task, one.path) for one in kept),
            *(("model update", path.stem, path) for path in updates),
        ]

    @cached_property
    def received(self) -> dict[str, Model]:
        """The stored model that this site has last received in each task, newest first."""
        return {found["task"]: found for found in self._last_received() if found["path"]}

    def _last_received(self) -> Iterator[Model]:
        for task in reversed(self._context.tasks):
            if self._reader is not None and task.profile.has_model:
                with suppress(InspectionError, RpcError):
                    yield self._reader.model(task=task.key)

    def personalised(self, found: Model) -> Fingerprint:
        """The fingerprint of a task's personalised model; empty if the site could not export one."""
        if found["has_prior"]:
            with suppress(OperationError, InspectionError, ValueError, ImportError):  # torch is optional
                return content_fingerprint(self._personalised_weights(found))
        return frozenset()

    def _personalised_weights(self, found: Model) -> bytes:
        """A label prior is left out: it changes only the bias, and would need torch or the recipe's code."""
        from .predictor import choose_predictor, chosen_weights

        if not found["defines_inputs"]:
            return chosen_weights(self._home, found, "", None, ignore, has_prior=True)[1]
        assert self._reader is not None, "it has named the model"
        task = self._reader.task(reference=found["task"])
        data = task_dataset(self._home, task, bound_dataset(self._home, found["task"]))
        predictor = choose_predictor(self._home, found, True, None, ignore, data=data)
        return predictor.personalised_weights() if predictor.site_model().is_fine_tuned else predictor.weights

    def public(self, found: Model) -> list[Fingerprint]:
        """The stored models of a task that all members have: its last received, its global and its initial model."""
        return self._public(found["task"], found["path"])

    def public_of(self, task: str) -> list[Fingerprint]:
        """`public` for a task's id."""
        return self._public(task, self.received[task]["path"] if task in self.received else None)

    def _public(self, key: str, received: str | None) -> list[Fingerprint]:
        paths = [received]
        if self._reader is not None and (task := self._context.task(key)) is not None:
            with suppress(InspectionError, RpcError):
                paths.append(self._reader.result(task=key)["path"])
            with suppress(StorageError):
                paths.append(str(BlobStore(self._home.blobs, is_shared=True).path(task.specification.initial_model)))
        return [file_fingerprint(Path(path)) for path in dict.fromkeys(paths) if path]


def file_fingerprint(path: Path) -> Fingerprint:
    """The fingerprint of a stored model; empty if a running task has just replaced the file."""
    with disk_errors(path, "reading a model"):
        try:
            return content_fingerprint(path.read_bytes())
        except FileNotFoundError:
            return frozenset()
