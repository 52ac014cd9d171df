"""Opens a site's model for prediction or export. An own model runs in the process of its approved recipe."""

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Self

from bflnode.consensus.codec.keys import parse_account
from bflnode.fl.data.class_rates import ClassRates
from bflnode.fl.data.manifest import ModuleSpec, Preprocessing
from bflnode.fl.data.samples import (
    DatasetError,
    Inputs,
    LabelledData,
    Shard,
    concatenated,
    load_shard,
    numbered_classes,
)
from bflnode.fl.data.stored_samples import read_samples
from bflnode.fl.images.labels import LabelOptions
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.recipes.learner import RecipeConfig, recipe_learner, stop_processes
from bflnode.fl.recipes.local_tensor_file import packed_tensors
from bflnode.fl.recipes.own_model import Measured, class_counts, evaluate_model
from bflnode.fl.recipes.state import baseline_state, is_current
from bflnode.fl.scoring.decision_rule import ModelFunction
from bflnode.fl.scoring.metrics import Metrics
from bflnode.fl.serving.export.about import RAW_IMAGES_KEY, RECORD_KEY
from bflnode.fl.serving.loop_model import LoopModel
from bflnode.fl.serving.own_model import OwnModel, RecipeRun
from bflnode.fl.tables.loading import TableOptions
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import parse
from bflnode.node.actions.errors import OperationError
from bflnode.node.actions.waiting import ignore
from bflnode.node.api.learning_types import Model
from bflnode.node.api.site_model_types import BEST_MODEL, GLOBAL, LOCAL_ONLY
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import Home
from bflnode.node.config.settings import load_configuration
from bflnode.node.ingest.datasets import read_data, recipe_input
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.models.class_sources import class_name_files
from bflnode.node.models.model_files import (
    assumes_equal_rates,
    complete_description,
    content_id,
    own_module,
    task_model_of,
    with_description,
)
from bflnode.node.models.model_identity import origin_text
from bflnode.node.models.site_additions import SITE_SCALING, table_about
from bflnode.node.models.site_inputs import site_inputs
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.queries.reader import open_reader
from bflnode.node.support.wait_notices import Notify

from .file_contents import global_description
from .local_dataset import approved_dataset
from .local_models import (
    chosen_kind,
    current_model,
    dataset_file,
    fixed_dataset,
    global_model,
    local_model,
    own_data,
    refuse_foreign_default,
    stored_path,
    task_records,
)
from .predictor import Predictor, choose_predictor, chosen_weights, last_model_options, require_fit, wanted_kind


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnPredictor(Predictor):
    """An own model in its recipe's process. `dataset` is None if the recipe reads the data itself."""

    own: OwnModel
    spec: ModuleSpec

    @property
    def class_counts(self) -> tuple[int, ...]:
        """The training samples of each class in the label prior; empty without one."""
        return self.own.counts

    @property
    def input_shape(self) -> tuple[int, int, int] | None:
        """That of the imported data; None if only the recipe can prepare inputs."""
        if self.dataset is not None:
            return self.dataset.input_shape
        shape = self.spec.input_shape
        return shape if len(shape) == 3 and not (self.spec.loads_data or self.has_own_loop) else None

    @property
    def has_own_loop(self) -> bool:
        """Whether the recipe's own loop trains the model, and so may prepare its inputs in any way."""
        return isinstance(self.own, LoopModel)

    @property
    def preprocessing(self) -> Preprocessing:
        """A recipe's task prescribes none, so this is the local dataset's."""
        return (self.dataset or self.model.manifest).preprocessing

    def with_rates(self, rates: ClassRates | None) -> Self:
        """The same shared weights for other class rates; None leaves them as they are."""
        return replace(self, rates=rates, own=replace(self.own, rates=rates))

    def test_metrics(self) -> tuple[Metrics, int]:
        """The metrics on the local dataset's test split, and its size."""
        data_path(self.own.run)
        found = self.own.assess()
        return found.metrics, found.samples

    def function(self) -> ModelFunction:
        """The function from inputs to logits."""
        return self.own.logits

    def require_inputs(self, inputs: Inputs) -> None:
        """Refuse another shape than a classifier was trained on. The recipe's process tries any other."""
        self.own.require_one_input()
        shape = (self.input_shape or self.spec.input_shape) if self.spec.classes else ()
        if not inputs.size or shape not in ((), inputs.shape[1:]):
            wanted = ", ".join(map(str, shape)) or "..."
            raise OperationError(f"inputs of shape {inputs.shape} don't fit the model: give (samples, {wanted})")

    def personalised_weights(self) -> bytes:
        """Canonical weights that include the personalisation."""
        return self.own.personalised_weights()

    def export(self, content: bytes, form: str, *, raw_images: bool = False) -> bytes:
        """The model in a format that needs no bflnode; `content` is the shared model's file."""
        rates = self._assumed_rates(content)
        about = {
            **self._about(content),
            "classes": self.spec.predicted_classes,
            "class_rates": None if rates is None else rates.to_json(),
            "input_shape": self.spec.input_shape,
        }
        if (record := self._export_record) is not None:
            about |= {RECORD_KEY: record.to_json(), RAW_IMAGES_KEY: raw_images}
        if (table := self._table()) is not None and self.is_personal:
            about |= {"schema": table.schema.decode(), **table_about(Schema.from_bytes(table.schema))}
        elif table is not None:
            about["scaling"] = SITE_SCALING
        return self.own.export(form, about)

    def _table(self) -> Shard | None:
        """An own loop's predictor has no `dataset`, but bflnode has scaled its table too."""
        path = self.own.run.path
        if self.has_own_loop and not self.spec.loads_data and path is not None and read_samples(path) is None:
            return dataset if (dataset := load_shard(path, exact=False)).schema else None
        return Predictor._table(self)

    def _local_tensors(self) -> bytes:
        is_kept = isinstance(self.own, LoopModel) and self.own.is_personal
        return packed_tensors(Path(self.own.run.learner.installation.state)) if is_kept else b""

    def read_labelled(self, home: Home, source: str, text: str, target: str) -> LabelledData:
        """All samples of a file, prepared as the local dataset is; of a home's own dataset, only the test split."""
        if self.input_shape is None or not self.spec.classes:
            raise OperationError("this recipe evaluates only on its approved dataset: leave out --on and --data")
        names, schema = (
            self.spec.class_names or numbered_classes(self.spec.classes),
            self.dataset and self.dataset.schema,
        )
        stored = self.dataset.answers if self.dataset else b""
        table = TableOptions(finds_unit=False, target=target, stored=stored)
        options = LoadOptions(
            class_names=names,
            input_shape=self.input_shape,
            table=replace(table, schema=Schema.from_bytes(schema) if schema else None),
            preprocessing=self.preprocessing,
            text=text,
            labels=LabelOptions(finds_unit=False, target=target, stored=stored),
        )
        if not Path(source).exists() and dataset_file(home, source).is_file():
            return read_data(str(dataset_file(home, source)), options).test
        found = read_data(source, options)
        return found.test if Path(source) == home.test_set else concatenated([found.train, found.test])

    def evaluate(self) -> Measured:
        """Evaluate on the dataset's test split, by the function that the node's reports come from."""
        own, run = self.own, self.own.run
        prior = {"has_prior": bool(own.counts), "smooths_rates": own.smooths_rates}
        return evaluate_model(run.learner, own.tensors, data_path(run), run.config, **prior)


@contextmanager
def open_predictor(
    home: Home, found: Model, prior: bool | None, memory: bool | None, notify: Notify, *, which: str = ""
) -> Iterator[Predictor]:
    """`choose_predictor` for a built-in or an own model. The latter's process ends with the block."""
    spec = own_module(found)
    if spec is None:
        yield choose_predictor(home, found, prior, memory, notify, which=which)
        return
    kind, model = wanted_kind(found, prior, memory, notify, which), task_model_of(found)
    with open_recipe(home, found, is_baseline=kind == LOCAL_ONLY, notify=notify) as run:
        prior, memory = last_model_options(found, kind, prior, memory)
        is_adapted = found["has_prior"] or kind == LOCAL_ONLY
        is_personal = (is_adapted and run.path is not None) if prior is None else prior
        has_prior = is_personal and spec.classes > 0
        counts = class_counts(run.learner.installation, data_path(run), run.config) if has_prior else ()
        source, weights, has_memory = chosen_weights(home, found, kind, memory, notify, has_prior=is_personal)
        records = site_inputs(home, found["task"], model.manifest.inputs)
        build = partial(OwnPredictor, model, weights, has_memory, source=source, records=records, spec=spec)
        if run.learner.spec.loop is not None:
            loop = LoopModel(run, parse(weights, model.table), is_personal=has_memory or kind == LOCAL_ONLY)
            yield build(None, None, False, own=loop)
            return
        is_imported = not spec.loads_data and run.path is not None and read_samples(run.path) is None
        dataset = load_shard(data_path(run), exact=False) if is_imported else None
        rates = ClassRates.of_counts(counts) if kind == GLOBAL and counts and assumes_equal_rates(found) else None
        own = OwnModel(run, parse(weights, model.table), () if kind == GLOBAL else counts, rates, source.smooths_rates)
        predictor = build(dataset, None, False, rates=rates, own=own)
        yield predictor if rates else predictor.as_shared()


def training_counts(home: Home, found: Model) -> tuple[int, ...]:
    """The training samples of each class in this home's dataset for a classifier; empty if it has none that fits."""
    spec = own_module(found)
    try:
        if spec is None:
            path = own_data(home, found)
            return require_fit(load_shard(path, exact=False), path, found).train.histogram()
        with open_recipe(home, found) as run:
            if run.path is None:
                return ()
            if not spec.loads_data:  # saves starting the recipe
                train = load_shard(run.path, exact=False).train
                if train.class_names == (spec.class_names or numbered_classes(spec.classes)):
                    return train.histogram()
            return class_counts(run.learner.installation, run.path, run.config)
    except DatasetError:
        return ()


def data_path(run: RecipeRun) -> Path:
    """The dataset of a run; raises `OperationError` if it has none."""
    if run.path is None:
        raise OperationError("this needs a local dataset: approve one with `bflnode recipe add FOLDER --data NAME`")
    return run.path


@contextmanager
def open_recipe(home: Home, found: Model, *, is_baseline: bool = False, notify: Notify = ignore) -> Iterator[RecipeRun]:
    """A model's recipe as the owner has approved it, with the task's dataset; raises `DatasetError` if it is not.

    An own loop keeps its local tensors in its state, and those of the local-only baseline in another.
    `notify` learns the dataset if the task has none, and several are approved.
    """
    recipe, store = task_model_of(found).manifest.recipe, RecipeStore(home)
    assert recipe is not None, "callers check the architecture id"
    with open_reader(home) as reader:
        task = reader.task(found["task"])
    approvals = [one for one in store.approvals() if one.digest == recipe.digest]
    default = FIRST if not approvals and dataset_file(home, FIRST).is_file() else ""  # for the refusal's advice
    if not (name := fixed_dataset(home, found)):
        name, note = approved_dataset(task, [name for one in approvals for name in one.datasets])
        name = name or default
        if note:
            notify(note)
    requester = None if task["number"] < len(home.load_genesis().tasks) else parse_account(task["requester"])
    installation = store.installation(
        recipe.architecture_id, bytes.fromhex(task["id"]), requester, name or None, recipe.settings
    )
    training, settings = load_configuration(home).training, task["specification"]
    config = RecipeConfig(
        round=max(1, found["round"]),
        epochs=settings["epochs"],
        batch_size=settings["batch_size"],
        learning_rate=settings["learning_rate_micro"] / 1e6,
        device=training.device,
        threads=training.threads,
        loader_workers=training.loader_workers,
        rounds=settings["rounds"],
    )
    has_data = name and dataset_file(home, name).is_file()
    path = recipe_input(DatasetStore.of(home).for_task(name, *task_records(task))) if has_data else None
    if recipe.loop is not None and is_baseline:
        installation = replace(installation, state=baseline_state(installation))
    is_outdated = recipe.loop is not None and not is_current(installation)  # as after a withdrawal
    state, log = Path(installation.state), str(Path(installation.log).with_suffix(".eval.log"))
    state.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    # The node may be training with the same state, which an evaluation must not change.
    with tempfile.TemporaryDirectory(prefix="eval-", dir=state.parent) as copy:
        if state.is_dir() and not is_outdated:
            shutil.copytree(state, copy, symlinks=True, dirs_exist_ok=True)
        try:
            yield RecipeRun(recipe_learner(replace(installation, state=copy, log=log), recipe), config, name, path)
        finally:
            stop_processes(log)


def site_model_file(home: Home, task: str, which: str, notify: Notify) -> bytes:
    """The described file of a model exactly as the site predicts with it, so with the site's class rates."""
    with open_reader(home) as reader:
        found = current_model(reader, notify, which=which, task=task)
    if not (which or task):
        refuse_foreign_default(home, found)
    for caution in found.get("cautions", ()):
        notify(caution)
    if not found["defines_inputs"] and own_module(found) is None:
        return recipe_file(home, found, which, notify)[1]
    description = complete_description(found, class_name_files(home, DatasetStore.of(home).sets, found))
    content = with_description(Path(stored_path(found)).read_bytes(), global_description(home, found, description))
    with open_predictor(home, found, None, None, notify, which=which) as predictor:
        rates = ', class_rates="equal"' if assumes_equal_rates(found) else ""
        remedy = f'load_model(HOME, which="{GLOBAL}"{rates})'
        if "site" in found and found["site"].get("has_group_model"):
            remedy = f"bflnode model get --task {found['task'][:12]} --described -o FILE"
        if which != GLOBAL and (warning := predictor.absent_classes_warning(remedy)):  # the caller may set other rates
            notify(warning)
        return predictor.personalised_file(content)


def exported_kind(found: Model, which: str) -> str:
    """The kind of model that `which` writes to a file. The local-only model must be asked for by name."""
    kind = chosen_kind(found, which, ignore)
    if which == BEST_MODEL and kind == LOCAL_ONLY:
        raise OperationError(
            "this site's best model is the local-only one, which was trained on its data alone and has no privacy "
            f"noise: to export it, give --which {LOCAL_ONLY}"
        )
    return kind


def recipe_file(home: Home, found: Model, which: str, notify: Notify) -> tuple[Model, bytes]:
    """A model that only its app or recipe can apply, which has no personalisation, and its described file."""
    kind = chosen_kind(found, which, notify)
    if kind == LOCAL_ONLY:
        stored, weights = local_model(home, found, notify)
        found = {**found, "applied": {"kind": kind, "id": stored.id, "round": stored.round, "class_rates": None}}
    else:
        found = global_model(home, found, notify) if kind == GLOBAL else found
        weights = Path(stored_path(found)).read_bytes()
    description = global_description(home, found, complete_description(found, ()))
    description = replace(description, id=content_id(weights), origin=origin_text(found))
    return found, with_description(weights, description)
