"""Plans how images that the owner has imported before serve an encoder task: their folder is imported again."""

import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path

from bflnode.fl.data.manifest import EncoderSpec
from bflnode.fl.data.samples import DatasetError, read_npz
from bflnode.fl.images.listing import list_images
from bflnode.fl.tables.schemas.stored_mapping import StoredMapping, entry_names
from bflnode.node.config.dataset_names import NAME_PATTERN
from bflnode.node.config.home import Home
from bflnode.node.ingest.datasets import IMAGES
from bflnode.node.ingest.source import DataSource
from bflnode.node.privacy.context import TaskView
from bflnode.node.privacy.datasets.image_sources import ImageSource, has_lost_people, image_sources
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.policy import Policy, load_policies
from bflnode.node.privacy.preparation import manifest_model
from bflnode.node.support.formatting import listed


@dataclass(frozen=True, slots=True, kw_only=True)
class Embedding:
    """A planned import of a dataset's images with a task's encoder.

    Attributes:
        folder: the folder or archive of the images.
        dataset: the stored dataset that came from it.
        name: of the new dataset.
        policy: of the new dataset: the restrictions of `dataset`, without its consents.
        encoder: the task's; it may not be installed yet.
        source: the folder with the options of its first import.
        text: describes the import in the list of an approval.
        problems: the reasons why it cannot go ahead, each with the next step.
    """

    folder: Path
    dataset: str
    name: str
    policy: Policy
    encoder: EncoderSpec
    source: DataSource
    text: str
    problems: tuple[str, ...]


def plan_embedding(home: Home, task: TaskView, dataset: str = "") -> Embedding | None:
    """The import that would give a task its dataset; None unless it has an image encoder and the home knows a folder.

    This writes nothing, and needs neither the encoder nor the chain. The owner chooses among several sources.

    Args:
        home: has the task's manifest.
        task: published or drafted.
        dataset: the only dataset whose folder may be used; empty for any.
    """
    model = manifest_model(home, task)
    encoder = None if model is None else model.manifest.preprocessing.encoder
    if model is None or encoder is None or encoder.modality != "image":
        return None
    classes = model.manifest.class_names or (task.terms.class_names if task.terms else ())
    store = DatasetStore.of(home)
    records = image_sources(store)
    names = sorted(records, key=lambda name: not store.policy(name).unit)  # a unit protects people better
    plans = [_plan(store, name, records, task, encoder, classes) for name in names if dataset in ("", name)]
    usable = [plan for plan in plans if not plan.problems]
    if not usable:
        return next(iter(plans), None)
    # Another selection from the same folder may be the intended one, even if it has a problem at present.
    folders, choices = {plan.folder for plan in usable}, dict[object, str]()
    for plan in (*usable, *(one for one in plans if one.folder in folders)):
        choices.setdefault(_selection(plan), plan.dataset)
    if len(choices) > 1:
        problem = f"the images of datasets {listed(list(choices.values()))} could serve: choose one with --data NAME"
        return replace(usable[0], problems=(problem,))
    return usable[0]


def _selection(plan: Embedding) -> object:
    """Equal for two plans that read the same images with the same labels."""
    labels = plan.source.labels
    mapping = b"" if labels._stored_mapping is None else labels._stored_mapping.text
    return plan.folder, labels.table, labels.target, labels.image_column, mapping


def _plan(
    store: DatasetStore,
    dataset: str,
    records: Mapping[str, ImageSource],
    task: TaskView,
    encoder: EncoderSpec,
    classes: tuple[str, ...],
) -> Embedding:
    name, policy, record = _free_name(store, task), _restrictions(store.policy(dataset)), records[dataset]
    reduced = [one for one in records if records[one].path == record.path and has_lost_people(store, one)]
    labels = replace(record.label_options, unit=policy.unit, _stored_mapping=_stored_mapping(store, dataset))
    is_draft = task.status is None
    target = {"--encoder": encoder.name, "--classes": ",".join(classes)} if is_draft else {"--task": task.key[:12]}
    again = _command(name, record, policy, target)
    images, problems = "images", []
    if not record.path.exists():
        moved = _command(name, record.model_copy(update={"path": Path("FOLDER")}), policy, target)
        problems.append(
            f"the images of dataset {dataset} are no longer at {record.path}: put them back, or run {moved}"
        )
    elif not policy.unit and reduced:
        problems.append(
            f"people were withdrawn from dataset {reduced[0]}, and {record.path} has no identifiers by which to leave "
            f"them out: run {again} with --labels TABLE --unit COLUMN, where COLUMN identifies the person"
        )
    else:
        try:
            if changed := record.changed_files():
                files = f"{changed} new or modified {'image' if changed == 1 else 'images'}"
                change = f"has {files}" if record.path.is_dir() else "was modified"
                problems.append(
                    f"{record.path} {change} since dataset {dataset} was imported: to use it as it is now, run {again}"
                )
            images = f"{len(list_images(record.path, classes or None, labels).entries):,} images"
            if record.has_changed_labels():
                problems.append(
                    f"{record.labels or f'a table in {record.path}'} or its column mapping file has changed since "
                    f"dataset {dataset} was imported, so it may select other images or rename people who have "
                    f"withdrawn: restore it, or check it and run {again}"
                )
        except DatasetError as error:
            lacks_file = labels._stored_mapping is not None and labels._stored_mapping.is_used
            problems.append(f"{error}" + ": put the column mapping file back beside the labels table" * lacks_file)
    text = f"embed the {images} of {record.path} (dataset {dataset}) with {encoder.name}, as the new dataset {name}"
    return Embedding(
        folder=record.path,
        dataset=dataset,
        name=name,
        policy=policy,
        encoder=encoder,
        source=DataSource(data=(IMAGES, record.path), labels=labels),
        text=text,
        problems=tuple(problems),
    )


def _restrictions(policy: Policy) -> Policy:
    """A policy without the consents, which the owner gives for each dataset."""
    privacy = "required" if policy.privacy == "required" else "default"
    return policy.model_copy(update={"privacy": privacy, "exact": False, "asks_exact": False})


def _stored_mapping(store: DatasetStore, dataset: str) -> StoredMapping | None:
    """The column mapping of the labels table, which may leave rows out. It applies even if its file is gone."""
    stored = read_npz(store.path(dataset), ("answers",))
    text = stored["answers"].tobytes() if stored else b""
    return StoredMapping(text) if entry_names(text) else None


def _free_name(store: DatasetStore, task: TaskView) -> str:
    """The task's name if possible. A name that was ever used has a policy and a history of its own."""
    taken = {*store.names(), *store.former_names(), *load_policies(store.home)}
    wanted = task.specification.name
    stem = wanted if re.fullmatch(NAME_PATTERN, f"{wanted}-999") else "embeddings"
    names = (stem if number == 1 else f"{stem}-{number}" for number in count(1))
    return next(name for name in names if name not in taken)


def _command(name: str, record: ImageSource, policy: Policy, target: Mapping[str, str]) -> str:
    """The import by hand, with the options of the first one; `target` are those that stand for the task."""
    options = {
        **target,
        "--labels": record.labels,
        "--outcome": record.outcome,
        "--image-column": record.image_column,
        "--unit": policy.unit,
        "--budget": policy.budget,
    }
    words = [word for option, value in options.items() if value for word in (option, str(value))]
    return f"`{shlex.join(('bflnode', 'data', 'add', name, str(record.path), *words))}`"
