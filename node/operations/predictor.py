"""A model with this site's personalisation, as evaluations, predictions and exports apply it."""

from dataclasses import dataclass, replace
from pathlib import Path

from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.data.manifest import FIRST_VERSION, Preprocessing
from bflnode.fl.data.samples import DatasetError, Inputs, LabelledData, Shard, load_shard
from bflnode.fl.models.task_model import BuiltInModel, TaskModel
from bflnode.fl.scoring.decision_rule import ModelFunction
from bflnode.fl.serving.site_model import SiteModel
from bflnode.node.api.learning_types import Model
from bflnode.node.config.home import Home
from bflnode.node.data.datasets import OTHER_SCHEMA, summary_of
from bflnode.node.data.model_files import checked_model, content_id, export_program, task_model_of, with_description
from bflnode.node.state.privacy_ledger import bound_dataset
from bflnode.node.task_profile import Personalisation
from bflnode.node.workers.job_files import combined_model
from bflnode.node.workers.worker_protocol import Memory

from .errors import OperationError
from .local_models import own_data, stored_memory, stored_path
from .waiting import Notify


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
    """

    model: TaskModel
    weights: bytes
    has_memory: bool
    dataset: Shard | None
    prior: LabelledData | None
    is_fitted: bool
    is_newton: bool = False
    is_blended: bool = False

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
        return SiteModel(self.model.network, self.is_newton, self.is_fitted, self.is_blended)

    def function(self) -> ModelFunction:
        """Personalise the model, and return the function from inputs to its outputs."""
        return self.site_model().function(self.weights, self.prior)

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
        """Empty unless the prior rules classes out. `shared` is the front end's way to the shared model."""
        if self.is_fitted or not (absent := self.class_counts.count(0)):
            return ""
        return (
            f"the personalised model never predicts {absent} of {self.model.classes} classes, which your "
            f"training data lacks: the shared model ({shared}) considers all classes"
        )

    def personalised_weights(self) -> bytes:
        """Canonical weights that include the personalisation."""
        return self.weights if self.prior is None else self.site_model().personalised(self.weights, self.prior)

    def personalised_file(self, content: bytes) -> bytes:
        """A described model file with the personalised weights, and their id, in place of its own."""
        weights, description = self.personalised_weights(), checked_model(content)[1]
        assert description is not None, "a personalised export is described"
        return with_description(weights, replace(description, id=content_id(weights)))

    def export(self, content: bytes, form: str) -> bytes:
        """The personalised model in a format that needs no bflnode; `content` is the described model file."""
        return export_program(content, form, self.site_model(), personalised=self.weights, prior=self.prior)


def choose_predictor(home: Home, found: Model, prior: bool | None, memory: bool | None, notify: Notify) -> Predictor:
    """Personalise a built-in classifier. Where an option is None, do as the task's clients do when they evaluate.

    Without the prior there is no memory by default, so that `--no-prior` gives the shared model itself.
    """
    model, path = trained_model(found), own_data(home, found)
    dataset, local = None, None
    try:
        dataset = load_shard(path, exact=False)
        if found["has_prior"] if prior is None else prior:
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
    remembered = stored_memory(found, is_wanted=bool(memory) if local is None else memory)
    if found["personalisation"] == Personalisation.NEWTON_STEPS:
        return Predictor(model, Path(stored_path(found)).read_bytes(), False, dataset, local, True, is_newton=True)
    if found["personalisation"] == Personalisation.BLEND:
        return Predictor(model, Path(stored_path(found)).read_bytes(), False, dataset, local, True, is_blended=True)
    weights = remembered_weights(found, remembered, model, notify)
    is_fitted = found["personalisation"] == Personalisation.FINE_TUNING
    return Predictor(model, weights, remembered is not None, dataset, local, is_fitted)


def remembered_weights(found: Model, remembered: Memory | None, model: TaskModel, notify: Notify) -> bytes:
    """The canonical weights of a model, combined with the site's own if these are given."""
    if remembered is not None and found.get("has_missed_round"):
        notify(
            "this node's update of the last round is missing or was rejected, so its personalised model may be poor: "
            "compare `bflnode model eval` with and without --no-memory"
        )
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
