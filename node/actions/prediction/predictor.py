"""A model with this site's personalisation, as evaluations, predictions and exports apply it."""

from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Self

from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.data._input_record import InputRecord
from bflnode.fl.data.class_counts import pooled_rates
from bflnode.fl.data.class_rates import EQUAL, SITE, ClassRates
from bflnode.fl.data.manifest import FIRST_VERSION, Preprocessing
from bflnode.fl.data.samples import DatasetError, Inputs, LabelledData, Shard, load_shard
from bflnode.fl.models.model_file import ModelDescription
from bflnode.fl.models.task_model import BuiltInModel, TaskModel
from bflnode.fl.scoring.decision_rule import ModelFunction
from bflnode.fl.scoring.metrics import Metrics
from bflnode.fl.scoring.site_scores import Assessment, absent_labels
from bflnode.fl.serving.baseline import baseline_network
from bflnode.fl.serving.site_model import SiteModel
from bflnode.node.actions.errors import OperationError
from bflnode.node.api.learning_types import Model
from bflnode.node.api.site_model_types import GLOBAL, LOCAL_ONLY, PERSONALISED, SHARED, AppliedModel
from bflnode.node.config.home import Home
from bflnode.node.ingest.datasets import OTHER_SCHEMA, summary_of
from bflnode.node.models.model_files import (
    assumes_equal_rates,
    checked_model,
    content_id,
    export_program,
    task_model_of,
    with_description,
)
from bflnode.node.models.model_identity import origin_text
from bflnode.node.models.model_status import with_status
from bflnode.node.models.site_additions import file_record, with_table
from bflnode.node.models.site_inputs import SiteInputs, site_inputs
from bflnode.node.privacy.ledger import bound_dataset
from bflnode.node.reports.site_model_text import (
    choice_text,
    class_labels,
    classes_text,
    is_shared_model_unfit,
    rare_classes_text,
)
from bflnode.node.support.wait_notices import Notify
from bflnode.node.task_profile import Personalisation
from bflnode.node.workers.job_files import combined_model
from bflnode.node.workers.jobs import Memory

from .local_dataset import unbound_choice_note
from .local_models import chosen_kind, global_model, local_model, own_data, stored_memory, stored_path
from .results import site_weights


@dataclass(frozen=True, slots=True)
class Source:
    """Where a predictor's weights come from: the chain's model that was asked for, and the site's kind of model."""

    found: Model
    kind: str
    round: int | None

    @property
    def smooths_rates(self) -> bool:
        """Whether the label prior is smoothed. A local-only model has learned nothing about the classes it lacks."""
        return self.kind != LOCAL_ONLY and self.found.get("smooths_rates", False)


@dataclass(frozen=True, slots=True)
class Predictor:
    """A classifier as this node applies it.

    Attributes:
        model: the task's model.
        weights: canonical weights; with `has_memory`, the stored personalised model, or the average with the last
            locally trained one.
        has_memory: see `weights`.
        dataset: the local dataset, which supplies the column mapping; None if there is none.
        prior: the data that supplies the label prior; None for no prior.
        is_fitted: whether the model is fine-tuned on `prior`, as for a differentially private task.
        is_newton: whether the task uses Newton's method, which has its own fine-tuning.
        is_blended: whether the model is a head from class means, which is blended with heads fitted to `prior`.
        rates: the class rates for shared weights that assume equal ones; `prior` overrides them.
        source: the task, kind and round of the weights.
        records: the input records of this home; None leaves the manifest's.
    """

    model: TaskModel
    weights: bytes
    has_memory: bool
    dataset: Shard | None
    prior: LabelledData | None
    is_fitted: bool
    is_newton: bool = False
    is_blended: bool = False
    rates: ClassRates | None = None
    source: Source = field(kw_only=True)
    records: SiteInputs | None = None
    _fitted: list[tuple[bytes, ModelFunction]] = field(default_factory=list, init=False, repr=False, compare=False)

    @property
    def is_personal(self) -> bool:
        """Whether the model holds more of the site's data than its class rates."""
        return any(self.to_json().values()) or self.source.kind == LOCAL_ONLY

    @property
    def _input_record(self) -> InputRecord | None:
        """The record by which this home prepares inputs."""
        return self.model.manifest.inputs if self.records is None else self.records.local

    @property
    def _export_record(self) -> InputRecord | None:
        """The record of an exported model. A global one never has the site's own."""
        return self._file_record or self.model.manifest.inputs

    @property
    def _file_record(self) -> InputRecord | None:
        records = self.records
        return None if records is None else file_record(self.model.manifest, records, is_personal=self.is_personal)

    def _local_tensors(self) -> bytes:
        """The packed tensors of a site's own model that its task does not exchange."""
        return b""

    @property
    def applied(self) -> AppliedModel:
        """The identity of the weights that predict."""
        is_tuned = self.prior is not None and self.site_model().is_fine_tuned
        identifier = content_id(self._fit()[0] if is_tuned else self.weights)
        kind, number = self.source.kind, self.source.round
        if self.class_counts or kind == LOCAL_ONLY:
            rates = SITE if self.model.classes > 1 else None
        elif self.rates is not None:
            rates = self.rates.source
        else:
            rates = EQUAL if assumes_equal_rates(self.source.found) else None
        return {"kind": kind, "id": identifier, "round": number, "class_rates": rates}

    @property
    def origin(self) -> str:
        """The task and `applied` in one line, for an exported file."""
        return origin_text({**self.source.found, "applied": self.applied})

    def with_rates(self, rates: ClassRates | None) -> Self:
        """The same shared weights for other class rates; None leaves them as they are."""
        return replace(self, rates=rates)

    def as_shared(self) -> Self:
        """Shared weights as every site gets them: with their file's pooled class rates, if it has any."""
        return self if self.is_personal else self.with_rates(pooled_rates(self.weights))

    def test_metrics(self) -> tuple[Metrics, int]:
        """The metrics on the local dataset's test split, and its size."""
        if self.dataset is None or not len(self.dataset.test):
            raise OperationError("this home has no test data for the task: see `bflnode data list`")
        self.require_inputs(self.dataset.test.inputs)
        found = Assessment.of(self.function()(self.dataset.test.inputs), self.dataset)
        return found.metrics, found.samples

    def _fit(self) -> tuple[bytes, ModelFunction]:
        """`SiteModel.applied`, computed once: fine-tuning on a large table takes seconds."""
        if not self._fitted:
            self._fitted.append(self.site_model().applied(self.weights, self.prior))
        return self._fitted[0]

    @property
    def input_shape(self) -> tuple[int, int, int] | None:
        """The shape to which files are converted."""
        return self.model.network.input_shape

    @property
    def preprocessing(self) -> Preprocessing:
        """The encoder and the intensity range with which files are read."""
        return self.model.manifest.preprocessing

    def site_model(self) -> SiteModel:
        """The architecture with its way of personalising."""
        network = self.model.network
        smooths_rates = self.source.smooths_rates
        return SiteModel(network, self.is_newton, self.is_fitted, self.is_blended, self.rates, smooths_rates)

    def function(self) -> ModelFunction:
        """Personalise the model, and return the function from inputs to its outputs."""
        return self._fit()[1]

    def require_inputs(self, inputs: Inputs) -> None:
        """Refuse inputs that are empty or have another shape than the model's."""
        network = self.model.network
        if not len(inputs) or inputs.shape[1:] != network.input_shape:
            raise OperationError(
                f"inputs of shape {inputs.shape} don't fit {network.id}: "
                f"give (samples, {', '.join(map(str, network.input_shape))}) with at least one sample"
            )

    def to_json(self) -> dict[str, bool]:
        """The personalisation, for `--json`."""
        return {"has_prior": self.prior is not None or bool(self.class_counts), "has_memory": self.has_memory}

    @property
    def class_counts(self) -> tuple[int, ...]:
        """The training samples of each class in the label prior; empty without one."""
        return () if self.prior is None else tuple(self.prior.histogram())

    def absent_classes_warning(self, shared: str) -> str:
        """Empty unless the model is adapted to training data that lacks classes.

        `shared` is the front end's way to a model without the site's class rates.
        """
        if self.model.classes < 2 or not (absent := absent_labels(self._adapted_counts)):
            return ""
        kind = self.source.kind
        names = class_labels(absent, self.source.found["class_names"])
        site = self.source.found.get("site")
        is_unfit = kind != GLOBAL and site is not None and is_shared_model_unfit(site)
        if self.is_fitted or self.source.smooths_rates or not self.class_counts:
            return rare_classes_text(kind, names, "" if is_unfit else f"`{shared}`")
        remedy = "" if is_unfit else f": the shared model ({shared}) considers all classes"
        return (
            f"the {LOCAL_ONLY if kind == LOCAL_ONLY else PERSONALISED} model never predicts {len(absent)} of "
            f"{self.model.classes} classes, as your training data lacks {classes_text(names)}{remedy}"
        )

    @property
    def _adapted_counts(self) -> tuple[int, ...]:
        """`class_counts`, also where the site's rates or its own weights stand in for the label prior."""
        has_site_rates = self.rates is not None and self.rates.source == SITE
        is_baseline = self.source.kind == LOCAL_ONLY
        if self.dataset is not None and (has_site_rates or is_baseline or self.has_memory):
            return self.dataset.train.histogram()
        return self.class_counts

    def personalised_weights(self) -> bytes:
        """Canonical weights that include the personalisation."""
        site = self.site_model()
        if self.prior is None:
            return site.with_rates(self.weights)
        return self._fit()[0] if site.is_fine_tuned else site.personalised(self.weights, self.prior)

    def personalised_file(self, content: bytes) -> bytes:
        """A described model file with the personalised weights, and their id, in place of its own."""
        is_shared = not self.is_personal and self.rates == pooled_rates(self.weights)
        return self._described(content, self.weights if is_shared else self.personalised_weights())

    def export(self, content: bytes, form: str, *, raw_images: bool = False) -> bytes:  # noqa: ARG002
        """The personalised model in a format that needs no bflnode; `content` is the described model file.

        `raw_images` puts an own model's recorded transform into the graph. A built-in model's graph always has it.
        """
        described = self._described(content, self.weights)
        return export_program(described, form, self.site_model(), prior=self.prior, about=self._about(content))

    def _about(self, content: bytes) -> dict[str, object]:
        """The metadata that identifies a program. Its `id` is that of the chain's model."""
        weights, description = checked_model(content)
        return {
            "id": content_id(weights),
            "is_personalised": self.is_personal,
            "applied": self.applied,
            "origin": self.origin,
            **(self._with_status(description).status if description else {}),
        }

    def _with_status(self, description: ModelDescription) -> ModelDescription:
        """The shared model's guarantee does not pass to the weights that a site has adapted."""
        return with_status(description, {**self.source.found, "applied": self.applied}, is_personal=self.is_personal)

    def _assumed_rates(self, content: bytes) -> ClassRates | None:
        description = checked_model(content)[1]
        return None if self.is_personal or description is None else self.rates or description.class_rates

    def _scaling_warning(self, form: str) -> str:
        """Empty unless an export in a format other than safetensors lacks the scaling of an own model's table."""
        if self.model.manifest.recipe is None or (self.is_personal and form != "state-dict") or not self._table():
            return ""
        return (
            "This file takes scaled features, not a table's values: the site's schema is only in a safetensors, ONNX "
            "or PyTorch file of its personalised or local-only model. `bflnode model predict` applies it too."
        )

    def _table(self) -> Shard | None:
        """The local dataset, if it is a table that the model takes."""
        dataset = self.dataset
        return dataset if dataset and dataset.schema and dataset.input_shape == self.input_shape else None

    def _described(self, content: bytes, weights: bytes) -> bytes:
        return with_description(weights, self._description(content, weights))

    def _description(self, content: bytes, weights: bytes) -> ModelDescription:
        description = checked_model(content)[1]
        assert description is not None, "a personalised export is described"
        description = self._with_status(description)
        if self.dataset is not None and self.dataset.text_column and self.preprocessing.encoder is not None:
            description = replace(description, text_column=self.dataset.text_column)
        description = replace(description, input_record=self._file_record, local_tensors=self._local_tensors())
        description = with_table(description, self._table(), is_personal=self.is_personal)
        description = replace(description, id=content_id(weights), architecture=self.model.id, origin=self.origin)
        return replace(description, class_rates=self._assumed_rates(content))


def choose_predictor(
    home: Home,
    found: Model,
    prior: bool | None,
    memory: bool | None,
    notify: Notify,
    *,
    which: str = "",
    data: Path | None = None,
) -> Predictor:
    """A built-in model as the site applies it: the one that `which` names, and without options the one in service.

    Where only `prior` or `memory` is None, do as the task's clients do when they evaluate. Without the prior there is
    no memory by default, so that `--no-prior` gives the shared model itself. A caller that holds a reader gives the
    task's dataset in `data`, because a stopped home can have only one reader.
    """
    kind, model = wanted_kind(found, prior, memory, notify, which), trained_model(found)
    is_newton = found["personalisation"] == Personalisation.NEWTON_STEPS
    is_blended = found["personalisation"] == Personalisation.BLEND
    is_fitted = is_newton or is_blended or found["personalisation"] == Personalisation.FINE_TUNING
    prior, memory = last_model_options(found, kind, prior, memory)
    dataset, train = _local_data(home, found, prior, notify, is_needed=kind == LOCAL_ONLY, data=data)
    build = partial(Predictor, records=site_inputs(home, found["task"], model.manifest.inputs))
    if kind == LOCAL_ONLY and (found.get("schema") or is_newton or is_blended):
        stored, weights = local_model(home, found, notify)
        model = trained_model({**found, "architecture": baseline_network(model.network, weights).id})
        return build(model, weights, False, dataset, None, True, True, source=Source(found, kind, stored.round))
    source, weights, has_memory = chosen_weights(home, found, kind, memory, notify, has_prior=train is not None)
    if kind == LOCAL_ONLY:
        return build(model, weights, False, dataset, train, False, source=source)
    predictor = build(model, weights, has_memory, dataset, train, is_fitted, is_newton, is_blended, source=source)
    if kind != GLOBAL:
        return predictor.as_shared()
    shared = replace(predictor, prior=None).as_shared()
    if train is None or not assumes_equal_rates(found):
        return shared
    return shared.with_rates(ClassRates.of_counts(train.histogram()))


def wanted_kind(found: Model, prior: bool | None, memory: bool | None, notify: Notify, which: str) -> str:
    """`chosen_kind`, unless `prior` or `memory` says how to apply the received model."""
    if prior is None and memory is None:
        return chosen_kind(found, which, notify)
    if (site := found.get("site")) and prior is not False and memory is not False and site["best"] != site["default"]:
        notify(f"{choice_text(site)} `--which {site['best']}` selects it.")
    return ""


def keeps_last_update(found: Model) -> bool:
    """`TaskProfile.keeps_last_update` of a model's task."""
    return found["personalisation"] == Personalisation.LAST_MODEL and task_model_of(found).manifest.loop is None


def last_model_options(
    found: Model, kind: str, prior: bool | None, memory: bool | None
) -> tuple[bool | None, bool | None]:
    """`prior` and `memory`, decided for a task whose personalised model is the one that the site last trained.

    That model has learnt the site's class rates, so a label prior would count them twice.
    """
    if kind == LOCAL_ONLY or not keeps_last_update(found):
        return prior, memory
    if memory is None:
        memory = found["memory"] is not None and prior is not False
    return bool(prior) and not memory, memory


def chosen_weights(
    home: Home, found: Model, kind: str, memory: bool | None, notify: Notify, *, has_prior: bool
) -> tuple[Source, bytes, bool]:
    """The source and the weights of a kind of model, and whether they include the site's personalised weights.

    Args:
        home: the site's.
        found: the received model, or another that the user chose.
        kind: as from `chosen_kind`.
        memory: as for `choose_predictor`.
        notify: receives warnings.
        has_prior: whether the model will be adapted to the local dataset.
    """
    if kind in (PERSONALISED, LOCAL_ONLY) and not has_prior and memory is None:
        raise OperationError(f"the {kind} model needs the task's dataset, which this home lacks: choose {GLOBAL}")
    if kind == LOCAL_ONLY:
        stored, weights = local_model(home, found, notify)
        return Source(found, kind, stored.round), weights, False
    model, site = task_model_of(found), found.get("site")
    if kind == GLOBAL:
        result = global_model(home, found, notify)
        return Source(found, kind, result["round"]), remembered_weights(result, None, model, notify), False
    remembered = stored_memory(found, is_wanted=memory if has_prior else bool(memory))
    if remembered is not None and remembered.share == 1 and (personal := site_weights(home, found, PERSONALISED)):
        stored, weights = personal
        if not stored.id:  # a file of format 6, of which only the layout can be checked
            weights = remembered_weights(found, remembered, model, notify)
        elif not (site and site["cautions"]):
            _warn_of_missed_round(found, notify)
        return Source(found, PERSONALISED, stored.round), weights, True
    lacks_own_weights = found["memory"] is not None or (site is not None and site["default"] == SHARED)
    if remembered is not None or (has_prior and not lacks_own_weights):
        kind = PERSONALISED
    elif kind == PERSONALISED:
        raise OperationError(f"this home has no personalised model of the task: choose {GLOBAL} or best")
    else:
        is_result = "rounds" in found or (site is not None and site["result"] == found["id"])
        kind = GLOBAL if is_result and not has_prior else SHARED
    weights = remembered_weights(found, remembered, model, notify)
    return Source(found, kind, found.get("round")), weights, remembered is not None


def _local_data(
    home: Home, found: Model, prior: bool | None, notify: Notify, *, is_needed: bool, data: Path | None
) -> tuple[Shard | None, LabelledData | None]:
    """The task's dataset, and its training split if the model is to be adapted to it."""
    path = data or own_data(home, found)
    dataset, local = None, None
    try:
        dataset = load_shard(path, exact=False)
        if is_needed or (found["has_prior"] if prior is None else prior):
            local = require_fit(dataset, path, found).train
    except DatasetError as error:
        if prior:
            raise OperationError(
                f"this home has no local dataset to take a prior from: {error}; leave out --prior"
            ) from error
        if name := bound_dataset(home, found["task"]):
            fault = (
                "is gone: predicting without its column mapping and" if dataset is None else "does not fit: using no"
            )
            notify(f"the task's dataset {name} {fault} prior")
    is_used = local is not None or (dataset is not None and bool(dataset.answers or dataset.text_column))
    if is_used and data is None and (note := unbound_choice_note(home, found)):
        notify(note)
    return dataset, local


def _warn_of_missed_round(found: Model, notify: Notify) -> None:
    if found.get("has_missed_round"):
        notify(
            "this node's update of the last round is missing or was rejected, so its personalised model may be poor: "
            "compare `bflnode model eval` with and without --no-memory"
        )


def remembered_weights(found: Model, remembered: Memory | None, model: TaskModel, notify: Notify) -> bytes:
    """The canonical weights of a model, combined with the site's own if these are given."""
    if remembered is not None:
        _warn_of_missed_round(found, notify)
    try:
        with combined_model(stored_path(found), remembered, model) as weights:
            return bytes(weights)
    except (OSError, ValueError) as error:
        remedy = "try again" if remembered is None else "--no-memory uses the shared model"
        raise OperationError(f"cannot read the model: {error}; {remedy}") from error


def trained_model(found: Model) -> TaskModel:
    """The task's model, whose preprocessing has the input version that it was trained with."""
    model = task_model_of(found)
    if not isinstance(model, BuiltInModel):
        return model
    preprocessing = model.manifest.preprocessing.with_version(found.get("input_version", FIRST_VERSION))
    return replace(model, manifest=replace(model.manifest, preprocessing=preprocessing))


def require_fit(dataset: Shard, path: Path, found: Model) -> Shard:
    """Return a dataset if it was prepared for a model. Its shape alone does not show that.

    Raises:
        DatasetError: it has another shape, schema, encoder, intensity range or input version.
    """
    model = trained_model(found)
    known, manifest = summary_of(dataset), BlobId(bytes.fromhex(found.get("manifest", ""))) or NO_BLOB
    if model.manifest.inputs is not None and not model.manifest.preprocessing:
        manifest = NO_BLOB  # such a manifest asks nothing of a dataset's preprocessing
    if dataset.is_table or not len(dataset.train):
        raise DatasetError(f"{path} has no rows for this model: see `bflnode task show` for what its task needs")
    if misfit := known.manifest_misfit(manifest) or known.shape_misfit(model.network):
        raise DatasetError(f"{path} {misfit}")
    if misfit := known.version_misfit(model.manifest.preprocessing.version):
        raise DatasetError(f"{path} {misfit}")
    if len(known.class_names) != model.classes:
        raise DatasetError(f"{path} has {len(known.class_names)} classes, but the model has {model.classes}")
    if dataset.schema and found.get("schema", "") not in ("", known.schema.hex()):
        raise DatasetError(f"{path} {OTHER_SCHEMA}")
    return dataset
