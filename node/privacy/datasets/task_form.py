"""The class numbers and the image size that a task needs, and whether a dataset can be prepared to have them.

The prepared copy is a view of the dataset: it has the same records, persons and split, and no name or budget.
"""

from dataclasses import dataclass, replace

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import FOURTH_TRAINING_VERSION, NO_BLOB, Terms, training_version
from bflnode.fl.data.class_matching import class_numbers
from bflnode.fl.data.class_names import unknown
from bflnode.fl.data.manifest import ModuleSpec
from bflnode.fl.data.samples import Shard, numbered_classes, relabelled
from bflnode.fl.images.pixels import MODES
from bflnode.fl.models.architectures import MAX_SIDE, architecture
from bflnode.node.config.home import Home
from bflnode.node.ingest.datasets import Summary, shown
from bflnode.node.privacy.preparation import stored_model
from bflnode.node.task_profile import defines_inputs


@dataclass(frozen=True, slots=True)
class TaskForm:
    """The form in which a model takes a site's samples.

    Attributes:
        class_names: in label order; empty if the model names none, so that no dataset is prepared for it.
        input_shape: channels, height and width; None if the model states none, or its `load_data` makes the inputs.
    """

    class_names: tuple[str, ...] = ()
    input_shape: tuple[int, int, int] | None = None

    def prepared(self, known: Summary) -> Summary | None:
        """The summary of a dataset with these class numbers and this size; None if its classes do not match by name."""
        if not (self.class_names and _has_names(known)) or unknown(known.class_names, self.class_names):
            return None
        histogram = [0] * len(self.class_names)
        for number, count in zip(class_numbers(known.class_names, self.class_names), known.histogram, strict=True):
            histogram[number] += count
        has_pixels = known.has_digests and known.preprocessing.encoder is None
        shape = self.input_shape if self.input_shape and has_pixels else known.input_shape
        return replace(known, class_names=self.class_names, histogram=tuple(histogram), input_shape=shape)

    def class_misfit(self, known: Summary, *, is_named: bool) -> str:
        """Why a dataset's labels cannot get these class numbers; empty if they can, or if it has only numbers.

        If no name matches, as in another language, an owner who names the dataset answers for its labels.
        """
        own = known.class_names
        if not (self.class_names and _has_names(known)) or not (extra := unknown(own, self.class_names)):
            return ""
        if len(extra) == len(own) and (is_named or own == numbered_classes(len(own))):
            return ""
        return (
            f"has the classes {shown(own)}, but the task has {shown(self.class_names)}: ask the requester for a task "
            f"with the classes of all sites, or rename or remove {shown(tuple(extra))} and repeat `bflnode data add` "
            "with --force"
        )


def task_form(home: Home, specification: TaskSpecification, terms: Terms | None) -> TaskForm:
    """The form of a task, as far as its manifest has arrived. Raises `UnknownArchitecture`."""
    if terms is None or terms.schema != NO_BLOB:
        return TaskForm()
    model = stored_model(home, specification, terms)
    if defines_inputs(specification.architecture):
        names = terms.class_names or (model.manifest.class_names if model else ())
        return TaskForm(names, architecture(specification.architecture).input_shape)
    module = model and (model.manifest.module or model.manifest.loop)
    form = module_form(module) if module else TaskForm(terms.class_names)
    # A running task of an earlier version may have a model that takes each site's own size, and keeps its inputs.
    return form if training_version(terms) >= FOURTH_TRAINING_VERSION else TaskForm(form.class_names)


def module_form(module: ModuleSpec) -> TaskForm:
    """The form of a recipe's model."""
    names, shape = module.class_names or module.labels, module.input_shape
    if module.loads_data or len(shape) != 3 or shape[0] not in MODES or max(shape) > MAX_SIDE:
        return TaskForm(names)
    return TaskForm(names, shape)


def with_class_numbers(shard: Shard, class_names: tuple[str, ...]) -> Shard:
    """The same samples with labels that index `class_names`, which must have all their classes."""
    return relabelled(shard, dict(enumerate(class_numbers(shard.train.class_names, class_names).tolist())), class_names)


def _has_names(known: Summary) -> bool:
    """Whether a dataset's classes have names. Folders named by numbers do; arrays with only label numbers do not."""
    if known.folder or known.schema != NO_BLOB or known.needs_own_model or known.label_names or not known.has_classes:
        return False
    return known.has_digests or known.class_names != numbered_classes(len(known.class_names))
