"""The predictor that `model eval`, `model predict` and `model get --prior` share: a model and its personalisation."""

from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING

import click

from bflnode.node.commands.console.options import CommandError

from .chosen_model import memory_of, own_data, path_of

if TYPE_CHECKING:
    from bflnode.fl.data.samples import Inputs, LabelledData, Shard
    from bflnode.fl.models.task_model import TaskModel
    from bflnode.fl.scoring.decision_rule import ModelFunction
    from bflnode.fl.serving.site_model import SiteModel
    from bflnode.node.api import learning_types
    from bflnode.node.config.home import Home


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

    model: "TaskModel"
    weights: bytes
    has_memory: bool
    dataset: "Shard | None"
    prior: "LabelledData | None"
    is_fitted: bool
    is_newton: bool = False
    is_blended: bool = False

    def site_model(self) -> "SiteModel":
        """The architecture with its way of personalising."""
        from bflnode.fl.serving.site_model import SiteModel

        return SiteModel(self.model.network, self.is_newton, self.is_fitted, self.is_blended)

    def function(self) -> "ModelFunction":
        """Personalise the model, and return the function from inputs to its outputs."""
        return self.site_model().function(self.weights, self.prior)

    def require_inputs(self, inputs: "Inputs") -> None:
        """Refuse inputs that are empty or have another shape than the model's."""
        network = self.model.network
        if not len(inputs) or inputs.shape[1:] != network.input_shape:
            raise CommandError(
                f"inputs of shape {inputs.shape} don't fit {network.id}: "
                f"give (samples, {', '.join(map(str, network.input_shape))}) with at least one sample"
            )

    def to_json(self) -> dict[str, bool]:
        """The personalisation, for `--json`."""
        return {"has_prior": self.prior is not None, "has_memory": self.has_memory}

    def warn_of_absent_classes(self) -> None:
        """Say so if the prior rules classes out."""
        if self.prior is not None and not self.is_fitted and (absent := self.prior.histogram().count(0)):
            click.echo(
                f"? the personalised model never predicts {absent} of {self.model.classes} classes, which your "
                "training data lacks: the shared model (--no-prior) considers all classes",
                err=True,
            )


def choose_predictor(home: "Home", found: "learning_types.Model", prior: bool | None, memory: bool | None) -> Predictor:
    """Personalise a built-in classifier. Where an option is None, do as the task's clients do when they evaluate.

    Without the prior there is no memory by default, so that `--no-prior` gives the shared model itself.
    """
    from bflnode.fl.data.samples import DatasetError, load_shard
    from bflnode.node.state.privacy_ledger import bound_dataset
    from bflnode.node.task_profile import Personalisation
    from bflnode.node.workers.job_files import combined_model

    model, path = trained_model(found), own_data(home, found)
    dataset, local = None, None
    try:
        dataset = load_shard(path, exact=False)
        if found["has_prior"] if prior is None else prior:
            local = require_fit(dataset, path, found).train
    except DatasetError as error:
        if prior:
            raise CommandError(
                f"this home has no local dataset to take a prior from: {error}; leave out --prior"
            ) from error
        if name := bound_dataset(home, found["task"]):
            fault = (
                "is gone: predicting without its column mapping and" if dataset is None else "does not fit: using no"
            )
            click.echo(f"? the task's dataset {name} {fault} prior", err=True)
    remembered = memory_of(found, is_wanted=bool(memory) if local is None else memory)
    if found["personalisation"] == Personalisation.NEWTON_STEPS:
        return Predictor(model, Path(path_of(found)).read_bytes(), False, dataset, local, True, is_newton=True)
    if found["personalisation"] == Personalisation.BLEND:
        return Predictor(model, Path(path_of(found)).read_bytes(), False, dataset, local, True, is_blended=True)
    if remembered is not None and found.get("has_missed_round"):
        click.echo(
            "? this node's update of the last round is missing or was rejected, so its personalised model may be poor: "
            "compare `bflnode model eval` with and without --no-memory",
            err=True,
        )
    try:
        with combined_model(path_of(found), remembered, model) as weights:
            is_fitted = found["personalisation"] == Personalisation.FINE_TUNING
            return Predictor(model, bytes(weights), remembered is not None, dataset, local, is_fitted)
    except (OSError, ValueError) as error:
        remedy = "try again" if remembered is None else "--no-memory uses the shared model"
        raise CommandError(f"cannot read the model: {error}; {remedy}") from error


def trained_model(found: "learning_types.Model") -> "TaskModel":
    """The task's model, whose preprocessing has the input version that it was trained with."""
    from bflnode.fl.data.manifest import FIRST_VERSION
    from bflnode.fl.models.task_model import BuiltInModel
    from bflnode.node.data.model_files import task_model_of

    model = task_model_of(found)
    if not isinstance(model, BuiltInModel):
        return model
    preprocessing = model.manifest.preprocessing.with_version(found.get("input_version", FIRST_VERSION))
    return replace(model, manifest=replace(model.manifest, preprocessing=preprocessing))


def require_fit(dataset: "Shard", path: Path, found: "learning_types.Model") -> "Shard":
    """Return a dataset if it was prepared for a model. Its shape alone does not show that.

    Raises:
        DatasetError: it has another shape, schema, encoder, intensity range or input version.
    """
    from bflnode.consensus.chain.terms import NO_BLOB
    from bflnode.consensus.codec.types import BlobId
    from bflnode.fl.data.samples import DatasetError
    from bflnode.node.data.datasets import OTHER_SCHEMA, summary_of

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


def switch(name: str, is_on: bool, is_off: bool) -> bool | None:
    """The value of the flags `--NAME` and `--no-NAME`; None if neither is given."""
    if is_on and is_off:
        raise click.UsageError(f"--{name} and --no-{name} contradict each other: give one of them.")
    return is_on if is_on or is_off else None
