"""Retired names that passed training settings one by one, before `bflnode.fl.train.settings`."""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from math import ceil
from pathlib import Path
from typing import TYPE_CHECKING

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.models.architectures import Architecture
from bflnode.fl.recipes.learner import RecipeConfig, RecipeLearner
from bflnode.fl.recipes.own_model import TrainedRound, request_round
from bflnode.fl.tensors.weights import Tensors
from bflnode.fl.train.settings import RESNET_WARM_UP_STEPS, WARM_UP_STEPS, SiteTraining
from bflnode.node.data.datasets import summary
from bflnode.node.experiments.file import Experiment, MethodEntry
from bflnode.node.experiments.run_task import entry_options
from bflnode.node.tasks.task_file import DEFAULTS
from bflnode.node.workers.worker_protocol import PersonalFiles, TrainJob

if TYPE_CHECKING:
    from bflnode.fl.train.fitting import TrainingConfig


@dataclass(frozen=True, slots=True, kw_only=True)
class RoundOptions:
    """The settings of `train_round`; `age` is that of the moving average."""

    has_prior: bool = False
    share: float = 1.0
    personalises: bool = False
    age: int = 1
    image_shifts: str = "off"
    min_steps: int = 0


def train_round(
    learner: RecipeLearner,
    models: Mapping[str, Tensors | None],
    data: Path,
    config: RecipeConfig,
    options: RoundOptions,
) -> TrainedRound:
    """`request_round` with `RoundOptions`."""
    settings = asdict(options)
    share, age = settings.pop("share"), settings.pop("age")
    training = SiteTraining(smooths_labels=options.personalises, **settings)
    return request_round(learner, models, data, config, training, share=share, age=age)


def regularised(
    config: "TrainingConfig",
    architecture: Architecture,
    data: LabelledData,
    *,
    image_shifts: str,
    smooths_labels: bool,
    min_steps: int = 0,
) -> "TrainingConfig":
    """`SiteTraining.configured` with separate arguments."""
    training = SiteTraining(image_shifts=image_shifts, smooths_labels=smooths_labels, min_steps=min_steps)
    return training.configured(config, architecture, len(data))


def min_steps(experiment: Experiment, entry: MethodEntry) -> int:
    """The `min_steps` of the default strategy: its entry's, or that of a task with the experiment's settings."""
    return entry_options(experiment, entry, is_tabular=False).min_steps


def regularised_job(job: TrainJob, *, image_shifts: str = "auto", is_private: bool = False) -> TrainJob:
    """A baseline's job with the local techniques of the default method."""
    model = Path(job.output_path)
    average = model.with_suffix(".average")
    files = PersonalFiles(str(model.with_suffix(".personal")), str(average), str(average) if average.exists() else "")
    if is_private:
        job = replace(job, learning_rate=DEFAULTS.training.learning_rate)
    return replace(job, has_prior=True, personal=files, image_shifts=image_shifts)


def first_job(job: TrainJob, initial: Path) -> TrainJob:
    """A baseline's first job, with the epochs of its warm-up."""
    if job.noise is None:
        batches = ceil(sum(summary(Path(job.shard_path)).histogram) / job.batch_size)
        steps = RESNET_WARM_UP_STEPS if job.architecture_id.startswith("resnet") else WARM_UP_STEPS
        job = replace(job, epochs=max(job.epochs, ceil(steps / batches)))
    return replace(job, base_path=str(initial))
