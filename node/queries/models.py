"""Which models and sample files a task has, which of them are on this disk, and how they score at this site."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Literal

from bflnode.consensus.chain.task import Exclusion, LearningRound, SettledRound, Task, TaskStatus
from bflnode.consensus.chain.terms import (
    INITIAL_MODEL,
    NO_BLOB,
    compresses,
    has_group_models,
    input_version,
    manifest_id,
    optimiser_of,
    task_files,
)
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId, BlobId
from bflnode.consensus.rounds.sums import has_failed, state_among
from bflnode.consensus.state.tables import SETTLED, round_of, settled_key
from bflnode.consensus.state.tree import StateReader
from bflnode.fl.data.class_rates import SITE
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.scoring.site_scores import ModelMetrics, SiteScores
from bflnode.fl.train.interpolation import MEMORY
from bflnode.node.api import dataset_choice
from bflnode.node.api.learning_types import Memory, Model, ModelLine
from bflnode.node.api.site_model_types import (
    BEST_ROUND,
    GLOBAL,
    LOCAL_ONLY,
    PERSONALISED,
    SHARED,
    ModelScore,
    SiteModels,
    Verdict,
)
from bflnode.node.api.task_kinds import consequences
from bflnode.node.chain.task_result import has_stopped_training, result_cautions, was_cancelled
from bflnode.node.config.home import Home, HomeError
from bflnode.node.config.settings import load_configuration
from bflnode.node.findings.label_warnings import POLARITY_ADVICE, holds_images, label_warning
from bflnode.node.findings.open_findings import open_findings
from bflnode.node.journal import Journal
from bflnode.node.models.final_scores import FinalScores, Outcome, SiteFiles, SiteTask, load_scores, site_files
from bflnode.node.models.lost_records import unscored_reason
from bflnode.node.models.personal_models import personal_memory
from bflnode.node.models.postponement import is_postponed
from bflnode.node.models.step_counts import with_steps
from bflnode.node.models.verdicts import final_verdict, previous_score, running_verdict
from bflnode.node.privacy.dataset_choices import recorded_choice
from bflnode.node.privacy.datasets.confirmed_labels import are_labels_confirmed
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.datasets.used_data import UsedData
from bflnode.node.privacy.guarantee import epsilon_asked, is_of_table
from bflnode.node.reports.comparison_text import is_withheld
from bflnode.node.reports.site_model_text import (
    NEW_SPLIT_WARNING,
    POSTPONED_BASELINE,
    POSTPONED_PERSONALISATION,
    choice_text,
    class_labels,
    mean_warning,
    poor_fit,
    previous_warning,
)
from bflnode.node.task_profile import Personalisation, profile_of
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import StorageError

from .manifests import known_model, model_label, stored_manifest, task_class_names

NOT_MODELS = ("vector", "solver-state")
"""Kinds of files that only tasks on sums or with a server optimiser have."""

_DOUBTED_LABELS = "this site's dataset has an open finding, and wrong labels favour the wrong model"

_LOST_UPDATE = (
    "This site's last update is missing, so its personalised model is only the shared model with the site's class "
    "rates: restore data/own/ from a backup of the ended task."
)


def models_json(
    blobs: BlobStore, task: Task, rounds: Iterable[LearningRound | SettledRound], *, with_task: bool
) -> list[ModelLine]:
    """Every file of a task: its own (`with_task`), then those of the rounds; each says whether it is here."""
    rows: list[ModelLine] = []
    if with_task:
        for name, blob in task_files(task.specification, task.terms).items():
            kind = "initial" if name == INITIAL_MODEL else name.replace(" ", "-")
            rows.append(_row(blobs, kind, blob, f"{kind.replace('-', ' ')} of task {task.specification.name}"))
    for found in rounds:
        if profile_of(task).has_clusters:
            rows += _round_rows(blobs, without_moments(task, found))
            rows += [] if optimiser_of(task.terms) is None else _state_rows(blobs, found)
        else:
            rows += _sum_rows(blobs, task, found)
    return rows


def without_moments(task: Task, found: LearningRound | SettledRound) -> LearningRound | SettledRound:
    """A round whose outputs are all models, even if the task has a server optimiser."""
    aggregation = found.aggregation
    if aggregation is None or optimiser_of(task.terms) is None:
        return found
    return replace(found, aggregation=replace(aggregation, outputs=aggregation.outputs[::2]))


def choose(
    found: LearningRound | SettledRound, account: AccountId | None, cluster: int | None
) -> tuple[str, str] | None:
    """Id and origin of a client's or a cluster's model in a round, or None if there is none."""
    number = found.slot.number
    if account is not None:
        client = next((client for client in found.clients if client.account == account), None)
        if client is None or client.revealed is None:
            return None
        return client.revealed.model.hex(), f"model of client {account_text(account)} in round {number}"
    aggregation = found.aggregation
    if aggregation is None or cluster is None or not 0 <= cluster < len(aggregation.outputs):
        return None
    return aggregation.outputs[cluster].hex(), f"model of cluster {cluster} of round {number}"


def why_not(found: LearningRound | SettledRound, account: AccountId | None, cluster: int | None) -> str:
    """Why `choose` found nothing, and what there is."""
    number = found.slot.number
    if account is not None:
        if all(client.account != account for client in found.clients):
            return f"{account_text(account)} was not a client of learning round {number}: see `bflnode round {number}`"
        return f"{account_text(account)} revealed no model in learning round {number}"
    if found.aggregation is None:
        return f"learning round {number} has no cluster models: it was not aggregated (yet)"
    return f"learning round {number} has clusters 0 to {len(found.aggregation.outputs) - 1}, not {cluster}"


def output_round(state: StateReader, task: Task, model: BlobId) -> int:
    """The last learning round that has a model among its outputs; 0 for the initial model."""
    for number in range(task.round, 0, -1):
        settled = SETTLED.get(state, settled_key(task.id, number))
        if settled and settled.aggregation and not has_failed(settled) and model in settled.aggregation.outputs:
            return number
    return 0


def model_json(
    blobs: BlobStore,
    task: Task,
    identifier: str,
    origin: str,
    remembered: BlobId | None = None,
    *,
    number: int = 0,
    base: BlobId | None = None,
    memory_base: BlobId | None = None,
    home: Home | None = None,
) -> Model:
    """One model; `path` is its checked file, or None if it isn't here, and `schema_path` that of its tables' schema.

    `is_initial` says that it is what the task started from: no learning round has changed it.

    Args:
        blobs: where its file would be.
        task: that it is of; `class_names` are those that it states.
        identifier: its id, in hexadecimal.
        origin: who made it, and when.
        remembered: what the node's client trained before it received this one, if it has just received it. `memory`
            says what to predict with for that: clients of `prior-rows` do, others may.
        number: the learning round that produced the model; 0 for the initial model.
        base: the base model, if `identifier` is a compressed update.
        memory_base: the base model, if `remembered` is a compressed update.
        home: the node's, if this is its current model. A personalised model that it keeps is then the memory.
    """
    profile = profile_of(task)
    schema = NO_BLOB if task.terms is None else task.terms.schema
    blob = BlobId(bytes.fromhex(identifier))
    manifest, model = manifest_id(task.terms), known_model(blobs, task)
    memory: Memory | None = None
    is_averaged = profile.allows_memory and not profile.keeps_personal_model
    if remembered is not None and is_averaged and blobs.has(remembered):
        memory = {"path": str(blobs.path(remembered).absolute()), "share": MEMORY}
        if memory_base is not None:
            memory = {**memory, "base_path": path} if (path := _stored_path(blobs, memory_base)) else None
    if memory is None and home is not None and (personal := personal_memory(home, task.id)):
        memory = {"path": personal.path, "share": personal.share}
    found: Model = {
        "id": identifier,
        "task": task.id.hex(),
        "task_name": task.specification.name,
        "task_number": task.number,
        "round": number,
        "architecture": task.specification.architecture,
        "class_names": task_class_names(task, model),
        "schema": "" if schema == NO_BLOB else schema.hex(),
        "schema_path": None if schema == NO_BLOB else _stored_path(blobs, schema),
        "manifest": "" if manifest == NO_BLOB else manifest.hex(),
        "manifest_path": str(blobs.path(manifest).absolute()) if stored_manifest(blobs, task) else None,
        "input_version": input_version(task.terms),
        "model_label": model_label(task, model),
        "method": profile.method,
        **consequences(profile),  # type: ignore[typeddict-item]  # mypy asks for the optional `base_path` here
        "origin": origin,
        "cautions": result_cautions(task),
        "is_initial": blob == task.specification.initial_model,
        "personalisation": profile.personalisation.value,
        "has_prior": profile.personalisation is not Personalisation.NONE,
        "smooths_rates": profile.smooths_rates,
        "omits_class_rates": profile.omits_class_rates,
        "boosts_small_sites": profile.boosts_small_sites,
        "is_private": epsilon_asked(task.terms) > 0,
        "epsilon": epsilon_asked(task.terms),
        "planned_rounds": task.specification.rounds,
        "is_finished": has_stopped_training(task) and not was_cancelled(task),
        "memory": memory,
        "is_stored": False,
        "path": None,
        "size_bytes": None,
    }
    if memory is not None and remembered is None:
        found["has_missed_round"] = number > 0
    note_file(found, blobs)
    if base is not None:
        found["base_path"] = _stored_path(blobs, base)
    return found


def _stored_path(blobs: BlobStore, blob: BlobId) -> str | None:
    return str(blobs.path(blob).absolute()) if blobs.has(blob) else None


def update_base(state: StateReader, task: Task, number: int, model: str) -> BlobId | None:
    """The base model of a file, if it is a client's compressed update in this learning round."""
    if not compresses(task.terms):
        return None
    record = SETTLED.get(state, settled_key(task.id, number)) or round_of(state, task.id)
    clients = record.clients if record else ()
    return next((client.base for client in clients if client.revealed and client.revealed.model.hex() == model), None)


def note_file(found: Model, blobs: BlobStore) -> None:
    """Say where a model's file is, if it is here."""
    blob = BlobId(bytes.fromhex(found["id"]))
    if blobs.has(blob):
        path = blobs.path(blob).absolute()
        found["is_stored"], found["path"], found["size_bytes"] = True, str(path), path.stat().st_size


def _round_rows(blobs: BlobStore, found: LearningRound | SettledRound) -> list[ModelLine]:
    number = found.slot.number
    rows: list[ModelLine] = []
    for client in found.clients:
        if client.revealed is not None:
            origin = f"client {account_text(client.account)} in round {number}"
            row = _row(blobs, "client", client.revealed.model, origin)
            rows.append({**row, "round": number, "client": account_text(client.account)})
    if found.aggregation is None:
        return rows
    for label, output in enumerate(found.aggregation.outputs):
        is_global = label == len(found.aggregation.centroids)  # it follows the clusters' models
        row = _row(blobs, "cluster", output, f"cluster {label} of round {number}{' (global model)' * is_global}")
        rows.append({**row, "round": number, "cluster": label})
    if found.aggregation.opening is not None:
        samples = found.aggregation.opening.samples
        rows.append({**_row(blobs, "probe", samples, f"aggregator's probe of round {number}"), "round": number})
    return rows


def _state_rows(blobs: BlobStore, found: LearningRound | SettledRound) -> list[ModelLine]:
    state = NO_BLOB if found.aggregation is None else state_among(found.aggregation.outputs)
    if state == NO_BLOB:
        return []
    number = found.slot.number
    return [{**_row(blobs, "solver-state", state, f"solver state of round {number}"), "round": number}]


def _sum_rows(blobs: BlobStore, task: Task, found: LearningRound | SettledRound) -> list[ModelLine]:
    number = found.slot.number
    rows: list[ModelLine] = []
    for client in found.clients:
        if client.revealed is not None:
            account = account_text(client.account)
            row = _row(blobs, "vector", client.revealed.model, f"vector of client {account} in round {number}")
            rows.append({**row, "round": number, "client": account})
    outputs = () if found.aggregation is None else found.aggregation.outputs
    rows += _state_rows(blobs, found)
    if outputs and profile_of(task).has_model:
        row = _row(blobs, "cluster", outputs[0], f"global model of round {number}")
        rows.append({**row, "round": number, "cluster": 0})
    return rows


def _row(blobs: BlobStore, kind: str, blob: BlobId, origin: str) -> ModelLine:
    is_stored = blobs.has(blob)
    return {
        "kind": kind,
        "id": blob.hex(),
        "origin": origin,
        "round": None,
        "client": None,
        "cluster": None,
        "is_stored": is_stored,
        "size_bytes": blobs.size(blob) if is_stored else None,
    }


@dataclass(frozen=True, slots=True)
class SiteScoring:
    """The state of a task's final scores at this site. `stored` has only scores of the present files."""

    files: SiteFiles
    stored: FinalScores | None
    used: UsedData
    has_new_split: bool

    @classmethod
    def read(cls, store: DatasetStore, part: SiteTask) -> "SiteScoring":
        """Read it from the home, which other processes may have changed."""
        files, used = site_files(store, part), UsedData(store, part.task.id, part.commitment)
        has_new_split = part.commitment is not None and used.may_have_new_split(is_table=is_of_table(part.task.terms))
        return cls(files, load_scores(store.home, files), used, has_new_split)

    @property
    def status(self) -> Literal["training", "pending", "scored", "failed", "none"]:
        """The `status` of `SiteModels`."""
        files = self.files
        outcome: Outcome = "none" if self.stored is None else self.stored.outcome
        is_provisional = files.is_personalising or (files.baseline_rounds_left > 0 and outcome == "scored")
        if files.version and not has_stopped_training(files.part.task):
            return "training"
        if files.version and files.part.round and (self.stored is None or is_provisional):
            return "pending"
        return outcome

    def final_verdict(self) -> Verdict | None:
        """The verdict of the final scores, unless the models may have been trained on the test data."""
        if self.stored is None or self.has_new_split:
            return None
        return final_verdict(self.stored.scores, self.files.default, is_table=is_of_table(self.files.part.task.terms))

    def verdict(self, home: Home, journal: Journal) -> Verdict | None:
        """The final verdict, or until the task is scored that of its latest round."""
        task, found = self.files.part.task, self.final_verdict()
        if found is None and self.status != "scored":
            found = running_verdict(journal.entries(task=task.id), is_table=is_of_table(task.terms))
        return with_steps(found, home, task.id)


def with_site_models(found: Model, store: DatasetStore, part: SiteTask, journal: Journal) -> Model:
    """The node's current model of a task, with the key `site` and the cautions about the personalised model."""
    scoring, task = SiteScoring.read(store, part), part.task
    files, used, has_new_split = scoring.files, scoring.used, scoring.has_new_split
    if files.has_withdrawn_update:
        found = {**found, "memory": None}
    elif files.personal is not None and profile_of(task).keeps_personal_model:  # it may have been stored just now
        found = {**found, "memory": {"path": str(files.personal.path), "share": 1.0}}
    scores = SiteScores() if scoring.stored is None else scoring.stored.scores
    best = scores.best if scores.best and not has_new_split else files.default  # an overfitted model would win
    can_predict = not scores.models or _can_predict(store.home, task)
    site: SiteModels = {
        "status": scoring.status,
        "scores": [_score_json(one, files, can_predict, found["class_names"]) for one in scores.models],
        "result": part.result.hex() if any(part.result) else "",
        "default": files.default,
        "best": best,
        "served": best if task.terms is not None and task.terms.serves_best_model else files.default,
        "is_uninformative": scores.is_uninformative,
        "cautions": _cautions(used, files, found),
        "warnings": [],
        "dataset": files.dataset,
        "has_new_split": has_new_split,
        "prefers_boosting": scores.prefers_boosting or (scores.is_boosted and best == LOCAL_ONLY),
        "verdict": scoring.verdict(store.home, journal),
    }
    of_global = _global_verdict(scores, scoring.final_verdict(), is_table=is_of_table(task.terms))
    if of_global := with_steps(of_global, store.home, task.id):
        site["global_verdict"] = of_global
    if part.has_groups:
        site["cluster"] = part.cluster
    if (part.has_groups or has_group_models(task.terms)) and part.has_trained and any(part.result):
        site["has_group_model"] = part.received != part.result
    if scores.is_uninformative:
        site["has_noise"] = task.terms is not None and task.terms.epsilon_milli > 0
    if scores.is_uninformative and scores.has_informative_own_model is not None:
        site["has_informative_own_model"] = scores.has_informative_own_model
    if scores.models and not has_new_split and (previous := previous_score(scores)):
        is_doubted = _label_finding(store, files, scores) or _has_open_finding(store, files.dataset)
        site["previous"] = (
            {**previous, "verdict": None, "served_verdict": None, "reason": _DOUBTED_LABELS} if is_doubted else previous
        )
    if scores.absent_classes:
        site["absent_classes"] = class_labels(scores.absent_classes, found["class_names"])
        site["untested_classes"] = class_labels(scores.untested_classes, found["class_names"])
    if files.baseline_rounds_left:
        site["baseline_rounds_left"] = files.baseline_rounds_left
    if files.is_personalising:
        site["is_personalising"] = True
    if files.postponed:
        site["postponed"] = list(files.postponed)
    if not files.dataset and used.is_from_lost_home:
        site["unscored_reason"] = unscored_reason(task)
    if site["status"] == "scored" and files.local is None and profile_of(task).has_baseline:
        site["no_baseline_reason"] = _no_baseline_reason(store.home, journal, used, task)
    if finding := _label_finding(store, files, scores):
        ways_out = "correct the data, or confirm the labels: `bflnode data labels` explains both"
        is_unpaid = part.last is not None and part.last.exclusion is Exclusion.LABELS
        effect = f", so its update was left out unpaid in round {part.round}" * is_unpaid
        if has_images := holds_images(store, files.dataset):
            site["image_advice"] = POLARITY_ADVICE
        subject = "the labels and the images' polarity" if has_images else "the labels"
        site["label_warning"] = f"Check {subject}: {finding}{effect}. Then {ways_out}."
        if part.has_groups:
            site["label_warning"] += " The sites have formed groups, so the other groups may just differ."
    _add_means(site, scores, task)
    site["warnings"] = [*_warnings(site, task), *filter(None, [site.get("mean_warning"), site.get("label_warning")])]
    if has_new_split and scores.models:
        site["warnings"].append(NEW_SPLIT_WARNING)
    if files.dataset and (choice := recorded_choice(store.ledger, task.id.hex(), files.dataset)):
        site["dataset_choice"] = choice
        if choice["reason"] == dataset_choice.FIRST_ALLOWED:
            site["warnings"].append(dataset_choice.choice_text(choice))
    return {**found, "cautions": [*found["cautions"], *site["cautions"]], "site": site}


def _global_verdict(scores: SiteScores, verdict: Verdict | None, *, is_table: bool) -> Verdict | None:
    """Scores without a stored test of the global model get one from their totals."""
    if verdict is None or is_withheld(verdict):
        return None
    if verdict["model"] == GLOBAL:
        return verdict
    return final_verdict(replace(scores, best=GLOBAL, verdict=scores.global_verdict), GLOBAL, is_table=is_table)


def with_site_caution(found: Model, text: str) -> Model:
    """The node's current model with a further caution, which only the owner gets."""
    if (site := found.get("site")) is None:
        return found
    return {**found, "cautions": [*found["cautions"], text], "site": {**site, "cautions": [*site["cautions"], text]}}


def _can_predict(home: Home, task: Task) -> bool:
    """`model predict` needs one input and one output tensor. A model with its own step or loop may return anything."""
    model = None if profile_of(task).defines_inputs else known_model(BlobStore(home.blobs, is_shared=True), task)
    if model is not None and (loop := model.manifest.loop) is not None:
        return bool(loop.scores) and not loop.has_several_inputs
    if model is None or (module := model.manifest.module) is None:
        return True
    has_step = not {"step", "training_step"}.isdisjoint(module.hooks)
    return not module.has_several_inputs and (bool(module.scores) or not has_step)


def _score_json(score: ModelMetrics, files: SiteFiles, can_predict: bool, names: Sequence[str] | None) -> ModelScore:
    found: ModelScore = {
        "kind": score.kind,
        "id": score.id,
        "round": score.round,
        "class_rates": score.class_rates,
        "metrics": dict(score.metrics),
        "samples": score.samples,
        "command": f"bflnode {_command(score, files, can_predict)}",
    }
    if counts := score.class_counts:
        tested = [label for label, (samples, _) in enumerate(counts) if samples]
        named = dict(zip(class_labels(tested, names), tested, strict=True))
        found["class_samples"] = {name: counts[label][0] for name, label in named.items()}
        found["class_correct"] = {name: counts[label][1] for name, label in named.items()}
    return found


def _command(score: ModelMetrics, files: SiteFiles, can_predict: bool) -> str:
    task, profile = files.part.task, profile_of(files.part.task)
    if score.kind == BEST_ROUND:
        return f"task result {task.number} --best -o FILE"
    if score.kind == GLOBAL and score.class_rates not in (None, SITE):
        return f"task result {task.number} -o FILE"
    if score.kind == SHARED and score.id == files.part.task_result.hex() != files.part.received.hex():
        return f"model get -o FILE --task {task.number} --id {score.id[:12]}"
    option = f" --which {score.kind}"
    if not profile.can_apply_model:
        return f"model get -o FILE --task {task.number}{'' if score.kind == SHARED else option}"
    if score.kind == SHARED:
        is_unadapted = profile.personalisation is Personalisation.NONE or profile.keeps_last_update
        option = " --no-prior" if is_unadapted else " --prior"
    if not can_predict:
        rates = " --class-rates site" if (score.kind, score.class_rates) == (GLOBAL, SITE) else ""
        return f"model get -o FILE --task {task.number}{option.removesuffix(' --no-prior')}{rates}"
    output = "" if profile.has_classes else " -o OUTPUT.npz"
    return f"model predict FILE{output} --task {task.number}{option}"


def _label_finding(store: DatasetStore, files: SiteFiles, scores: SiteScores) -> str:
    """The label check's finding on the task's result or in its latest round, unless the labels are confirmed."""
    if scores.label_finding:
        return "" if are_labels_confirmed(store, files.dataset, files.version) else scores.label_finding
    warning = label_warning(store.home, files.part.task.id)
    return warning.finding if warning is not None and warning.is_confirmed and warning.is_current(store) else ""


def _has_open_finding(store: DatasetStore, name: str) -> bool:
    with suppress(DatasetError, HomeError, StorageError):  # `doctor` reports a damaged dataset
        return bool(name and open_findings(store, name))
    return False


def _add_means(site: SiteModels, scores: SiteScores, task: Task) -> None:
    if (check := scores.mean_check) is None:
        return
    site["means"] = {
        "predicted": check.predicted,
        "observed": check.observed,
        "samples": check.samples,
        "is_missed": check.is_missed,
    }
    if warning := mean_warning(site, is_private=task.terms is not None and task.terms.epsilon_milli > 0):
        site["mean_warning"] = warning


def _warnings(site: SiteModels, task: Task) -> list[str]:
    warnings, best = [], site["best"]
    if site["is_uninformative"]:
        name = "The task's result" if site.get("cluster") is None else f"The model of cluster {site['cluster']}"
        warnings.append(f"{name} is no better than a constant prediction on this site's test data.")
        warnings[0] += f" {poor_fit(site).cause}".rstrip()
    warnings += filter(None, [previous_warning(site)])
    if task.status is TaskStatus.CANCELLED and "baseline_rounds_left" in site:
        warnings.append(
            "The task was cancelled, so a deferred baseline trains only if you ask for it within an hour: "
            f"`bflnode model get --task {task.number} --which local-only -o FILE`."
        )
    if best != site["served"]:
        warnings.append(f"{choice_text(site)} Predict with `--which {best}`.")
    return warnings


def _cautions(used: UsedData, files: SiteFiles, found: Model) -> list[str]:
    """Sentences if the stored personalised model is not the one that the task's last round made."""
    part, personal = files.part, files.personal
    if files.is_personalising:
        return ["The latest personalised model is not finished yet: a running node finishes it, also after a restart."]
    if PERSONALISED in files.postponed:
        return [POSTPONED_PERSONALISATION]
    if files.has_withdrawn_update:
        return [_deleted_model_caution(used), *_cluster_cautions(part)]
    if personal is not None and has_stopped_training(part.task) and used.precedes_withdrawal:
        file = f"data/own/{personal.task[:12]}*"
        return [f"The personalised model may be from before a withdrawal: if it came from a backup, delete {file}."]
    if not profile_of(part.task).keeps_personal_model:
        return [_LOST_UPDATE] if part.averages_last_update and found["memory"] is None else []
    compare = f"Compare the models with `bflnode model list --task {part.task.number}`."
    if personal is not None and personal.round is None:
        return [f"This home does not record the round of its personalised model, which may be an early one. {compare}"]
    if personal is not None and (personal.round or 0) < part.round:
        return [
            f"The personalised model is from round {personal.round}, but the task has reached round {part.round}: this "
            f"site missed the later rounds, or was restored from an earlier backup. {compare}"
        ]
    if personal is not None or not part.has_trained:
        return []
    if used.precedes_withdrawal:
        return [_deleted_model_caution(used), *_cluster_cautions(part)]
    return ["This site's personalised model is missing or was pruned: restore data/own/ from a backup."]


def _no_baseline_reason(home: Home, journal: Journal, used: UsedData, task: Task) -> str:
    """Why a scored task has no local-only model, although no round of its baseline is left."""
    if not load_configuration(home).training.control:
        return "`training.control` is off"
    if is_postponed(home, task.id, LOCAL_ONLY):
        return POSTPONED_BASELINE
    if used.precedes_withdrawal:
        return "a withdrawal has deleted the baseline"
    rounds = journal.entries(task=task.id)
    if any("control" in entry.metrics for entry in rounds):
        return "the baseline's file is missing or was pruned; restore data/own/ from a backup"
    if not rounds:
        return "this home has no record of a baseline in the task, as after a restore"
    if task.status is TaskStatus.CANCELLED:
        return "the task was cancelled before its baseline had trained"
    return (
        "the baseline has failed (see the log), or `training.control` was off, or a version before 0.7 was stopped "
        "before it had finished; only a new task trains one"
    )


def _cluster_cautions(part: SiteTask) -> list[str]:
    """After a withdrawal, a site falls back on its received model, which may have no weights but its own."""
    if not has_group_models(part.task.terms) or part.received == part.result:
        return []
    return [
        "The shared model is the mean of this site's cluster only, so it can reflect the withdrawn people as much as "
        "the deleted model did: `--which global` uses the task's result instead."
    ]


def _deleted_model_caution(used: UsedData) -> str:
    """For a missing personalised model, whose backup would bring withdrawn people back."""
    if used.is_recorded:
        return "A withdrawal has deleted this site's personalised model: only further training makes a new one."
    return (
        "This site's personalised model is missing, and a backup of it may be from before a withdrawal: only further "
        "training makes a new one."
    )
