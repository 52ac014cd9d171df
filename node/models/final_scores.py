"""The models that a site has of a task, and the file `data/own/TASK.scores` with their final scores.

The file names the models and the dataset version that were scored, and counts only while all of them are unchanged.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Literal

from pydantic import TypeAdapter, ValidationError

from bflnode.consensus.chain.task import SettledClient, Task
from bflnode.consensus.chain.terms import NO_BLOB, selection_of
from bflnode.consensus.codec.types import AccountId, BlobId, Hash
from bflnode.consensus.economy.reputation import settled_rounds
from bflnode.consensus.rounds.duties import last_part
from bflnode.consensus.rounds.registration import newcomers_base
from bflnode.consensus.state.archive import SUMMARIES
from bflnode.consensus.state.membership import lineage
from bflnode.consensus.state.tables import PARTICIPANTS, participant_key
from bflnode.consensus.state.tree import StateReader
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.scoring.site_scores import ModelMetrics, SiteScores
from bflnode.node.api.site_model_types import GLOBAL, LOCAL_ONLY, PERSONALISED, SHARED
from bflnode.node.chain.task_result import final_outputs, has_stopped_training, last_successful_round
from bflnode.node.config.home import KEY_MODE, Home
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.datasets.used_data import UsedData
from bflnode.node.privacy.datasets.withdrawal_list import load_withdrawals
from bflnode.node.privacy.held import ensure_folder
from bflnode.node.task_profile import Personalisation, profile_of
from bflnode.storage.durable import write_durably
from bflnode.storage.errors import disk_errors

from .pending_baselines import pending_rounds
from .pending_personalisation import load_pending
from .personal_models import copy_model
from .postponement import is_postponed
from .result_groups import final_groups, own_group
from .stored_models import StoredModel, latest_model, stored_models


@dataclass(frozen=True, slots=True)
class SiteTask:
    """A site's part in a task, according to the chain.

    Attributes:
        round: the last round with a result.
        received: the last model that the site was given.
        result: the global model, or that of the site's group; `NO_BLOB` for a task without terms, which has none.
        last: the site's part in the last settled round.
        is_client: whether the site has registered for a task that trains, under any of its keys.
        has_trained: whether any of its updates was aggregated.
        commitment: the data commitment of its registration for a task that trains, also under a removed key.
        has_groups: whether the sites hold different models after that round.
        cluster: the number of the site's `own_group`.
        task_result: the global model of those outside all groups.
    """

    task: Task
    round: int
    received: BlobId
    result: BlobId
    last: SettledClient | None
    is_client: bool
    has_trained: bool
    commitment: Hash | None = None
    has_groups: bool = False
    cluster: int | None = None
    task_result: BlobId = NO_BLOB

    @property
    def averages_last_update(self) -> bool:
        """Whether the personalised weights are the average of `received` and that update, as after plain training."""
        profile = profile_of(self.task)
        is_plain = profile.personalisation is Personalisation.LABEL_PRIOR and not profile.keeps_personal_model
        return is_plain and profile.allows_memory and self.last is not None and self.last.revealed is not None


def site_task(state: StateReader, task: Task, account: AccountId, former_keys: Sequence[AccountId] = ()) -> SiteTask:
    """Read a site's part in a task. `former_keys` are those of a member that was removed and has returned."""
    parts = {key: PARTICIPANTS.get(state, participant_key(task.id, key)) for key in lineage(state, account)}
    reached = replace(task, round=settled_rounds(state, task) + 1)  # also where there is no next round
    own, selection = parts.get(account), selection_of(task.terms)
    outputs = () if task.terms is None else final_outputs(state, task)
    trains = profile_of(task).has_model and (selection is None or selection.trains)
    groups, result = final_groups(state, task, {}), outputs[-1] if outputs else NO_BLOB
    group = own_group(state, task, groups, account)
    return SiteTask(
        task,
        last_successful_round(state, task),
        received=newcomers_base(state, reached) if own is None else own.base,
        result=BlobId(bytes.fromhex(group["model"])) if group and outputs else result,
        last=last_part(state, task, account),
        is_client=trains and any(parts.values()),
        has_trained=trains and any(part.included for part in parts.values() if part),
        commitment=registered_commitment(state, task, (*former_keys, *parts)) if trains else None,
        has_groups=bool(groups),
        cluster=None if group is None else group["cluster"],
        task_result=result,
    )


def registered_commitment(state: StateReader, task: Task, keys: Sequence[AccountId]) -> Hash | None:
    """The data commitment of a site's registration, given its keys; None without one. This needs no archive."""
    if (summary := SUMMARIES.get(state, task.id)) is not None:
        return next((client.data_commitment for client in summary.clients_among(keys)), None)
    records = (PARTICIPANTS.get(state, participant_key(task.id, key)) for key in keys)
    return next((record.data_commitment for record in records if record is not None), None)


@dataclass(frozen=True, slots=True)
class SiteFiles:
    """The same task on the site's disk. `version` is that of the dataset, and empty if the dataset is gone."""

    part: SiteTask
    dataset: str
    version: str
    personal: StoredModel | None
    local: StoredModel | None
    """None while the baseline has rounds left, so that an early round is never scored as the final one."""
    baseline_rounds_left: int = field(default=0, compare=False)
    has_withdrawn_update: bool = False
    """Whether the personalised model would have to be made from an update that precedes a withdrawal."""
    is_personalising: bool = False
    """Whether the personalised model of a settled round is still to come."""
    postponed: tuple[str, ...] = field(default=(), compare=False)
    """The kinds of model whose last try has failed. Nobody waits for them, so they do not count as unfinished."""

    @property
    def default(self) -> str:
        """The kind of model that the site predicts with unless another scores higher."""
        profile = profile_of(self.part.task)
        is_missing = profile.keeps_personal_model and self.personal is None
        if profile.personalisation is Personalisation.NONE or (is_missing and profile.keeps_last_update):
            return GLOBAL if self.part.received == self.part.result else SHARED
        is_deleted = self.part.averages_last_update and self.has_withdrawn_update
        return SHARED if is_missing or is_deleted else PERSONALISED

    @property
    def basis(self) -> tuple[str, ...]:
        """Everything that the scores depend on."""
        names = ("" if one is None else one.path.name for one in (self.personal, self.local))
        return (self.version, self.part.received.hex(), self.part.task_result.hex(), *names)


def site_files(store: DatasetStore, part: SiteTask) -> SiteFiles:
    """Look for a task's dataset and models."""
    key, version = part.task.id.hex(), ""
    binding = store.ledger.binding(key) if part.is_client else None
    dataset = "" if binding is None else binding.dataset
    if part.is_client and not store.ledger.entries(key):  # after a restore
        dataset = UsedData(store, part.task.id, part.commitment).dataset
    if dataset:
        with suppress(DatasetError):
            version = store.recipe_version(dataset)
    rounds_left = len(pending_rounds(store.home, key))
    postponed: tuple[str, ...] = (LOCAL_ONLY,) if is_postponed(store.home, part.task.id, LOCAL_ONLY) else ()
    local = None if rounds_left or postponed else latest_model(store.home, LOCAL_ONLY, key)
    pending = load_pending(store.home, part.task.id)  # first, because the model is stored before this is removed
    personal = latest_model(store.home, PERSONALISED, key)
    is_withdrawn = personal is None and is_update_withdrawn(store, part.task, part.last, part.commitment)
    is_personalising = pending is not None and (pending.number <= part.round or has_stopped_training(part.task))
    if is_personalising and is_postponed(store.home, part.task.id, PERSONALISED):
        is_personalising, postponed = False, (PERSONALISED, *postponed)
    return SiteFiles(part, dataset, version, personal, local, rounds_left, is_withdrawn, is_personalising, postponed)


def is_update_withdrawn(
    store: DatasetStore, task: Task, last: SettledClient | None, commitment: Hash | None = None
) -> bool:
    """Whether predictions would average with the site's update in `last`, although people have withdrawn since.

    The update is published, so a withdrawal cannot delete it. It must not restore the deleted personalised model.
    """
    profile = profile_of(task)
    if last is None or last.revealed is None or profile.keeps_personal_model or not profile.allows_memory:
        return False
    return UsedData(store, task.id, commitment).update_precedes_withdrawal(last.revealed.model)


def discard_rebuilt_model(store: DatasetStore, part: SiteTask) -> None:
    """Delete a personalised model that version 0.7.0 or earlier has made again after a withdrawal had deleted it."""
    key = part.task.id.hex()
    if not (part.averages_last_update and stored_models(store.home, PERSONALISED, key)):
        return
    with store.ledger.locked(), disk_errors(store.home.own_models, "deleting a personalised model"):
        is_certain = UsedData(store, part.task.id, part.commitment).has_withdrawn_people
        if is_certain and is_update_withdrawn(store, part.task, part.last, part.commitment):
            for stored in stored_models(store.home, PERSONALISED, key):
                stored.path.unlink(missing_ok=True)


Outcome = Literal["scored", "failed", "none"]
"""`none` if the dataset no longer fits the task, or its recipe is no longer approved."""


@dataclass(frozen=True, slots=True)
class FinalScores:
    """The content of the file."""

    basis: tuple[str, ...]
    outcome: Outcome
    scores: SiteScores


_FINAL_SCORES = TypeAdapter(FinalScores)


def load_scores(home: Home, files: SiteFiles) -> FinalScores | None:
    """The scores of exactly these files; None if they are missing, damaged or out of date."""
    found = last_scores(home, files)
    if found is None or found.basis != files.basis:
        return None
    part = files.part
    if part.result != part.task_result and any(one.id == part.task_result.hex() for one in _global_rows(found.scores)):
        return replace(found, scores=_with_todays_kinds(found.scores, files.default))
    return found


def _global_rows(scores: SiteScores) -> list[ModelMetrics]:
    return [one for one in scores.models if one.kind == GLOBAL]


def _with_todays_kinds(scores: SiteScores, default: str) -> SiteScores:
    """Up to version 0.13.0, a site in a group scored the task's result as global, and its group's model as shared."""
    kinds = {GLOBAL: SHARED, SHARED: default}
    models = tuple(replace(one, kind=kinds.get(one.kind, one.kind)) for one in scores.models)
    verdict = scores.verdict if scores.verdict and scores.verdict.model != GLOBAL else None
    return replace(
        scores,
        models=models,
        best=LOCAL_ONLY if scores.best == LOCAL_ONLY else default,
        verdict=verdict and replace(verdict, model=default),
        is_uninformative=False,
        global_verdict=None,
        previous_task=None,
        mean_check=None,
    )


def last_scores(home: Home, files: SiteFiles) -> FinalScores | None:
    """The task's stored scores, also if they are of earlier files; None if they are missing or damaged."""
    path = _scores_path(home, files)
    with disk_errors(path, "reading the final scores"), suppress(FileNotFoundError, ValidationError):
        return _FINAL_SCORES.validate_json(path.read_bytes())
    return None


def keep_scores(store: DatasetStore, files: SiteFiles, outcome: Outcome, scores: SiteScores, fitted: Path) -> bool:
    """Store the scores, and any local-only model in the file `fitted`; False if the files have changed meanwhile."""
    home, part = store.home, files.part
    with store.ledger.locked():
        if site_files(store, part) != files:
            return False
        if load_withdrawals(home).forbids(files.version):
            outcome, scores = "none", SiteScores()
        if outcome == "scored" and fitted.is_file():
            copy_model(home, LOCAL_ONLY, part.task.id.hex(), part.round, fitted)
        content = _FINAL_SCORES.dump_json(FinalScores(site_files(store, part).basis, outcome, scores))
        ensure_folder(home.own_models)
        with disk_errors(home.own_models, "storing the final scores"):
            write_durably(_scores_path(home, files), content, mode=KEY_MODE)
    return True


def _scores_path(home: Home, files: SiteFiles) -> Path:
    return home.own_models / f"{files.part.task.id.hex()}.scores"
