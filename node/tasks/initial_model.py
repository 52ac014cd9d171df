"""The model that a task with a built-in architecture starts from: the default network, and the weights in `initial`."""

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from bflnode.fl.data.samples import numbered_classes, printable
from bflnode.fl.models.architectures import CONVNET, SPLINES, Architecture, UnknownArchitecture, architecture
from bflnode.fl.models.dimensions import CONVNET_REDUCTION
from bflnode.fl.models.forest import TREES
from bflnode.fl.models.gam import GAM
from bflnode.fl.models.model_file import ModelDescription, ModelFileError, header_size, read_model, read_tensors
from bflnode.fl.models.pretrained import adopted
from bflnode.fl.models.roles import DECISION
from bflnode.fl.serving.warm_start import MismatchError, ModelInterface, input_warnings, with_classes
from bflnode.fl.tensors.weights import MAX_FILE_SIZE, InvalidWeights, parse, serialize
from bflnode.node.config.home import expanded

from .builder import TaskSettingsError
from .task_file import TaskSettings

LARGEST_START = 4
"""A published model's file has at most so many times the bytes of ours: more classes, and longer numbers."""

EXTRA_BYTES = 2**25
"""Room for a schema and a manifest in the header, and for a classifier head of 1,000 classes."""

UNCHECKED = (
    "has no metadata, so its classes, schema and encoder cannot be checked against this task: make sure that they "
    "match, or write the file again with `bflnode model get` on the network that trained it"
)

_REMEDY = (
    "use a model trained with this architecture (`bflnode task result`, `bflnode model get`), or for a resnet18 a "
    "published one"
)

_CNN = "cnn"

_FIRST_LAYERS = {"representation.first.weight": _CNN, "representation.convolutions.0.weight": CONVNET}
"""The tensors that tell the two convolutional networks apart, also in a file without metadata."""


@dataclass(frozen=True, slots=True)
class InitialModel:
    """Canonical weights, and warnings for the requester: how they were adapted, or what could not be checked."""

    weights: bytes
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class StoredModel:
    """The canonical weights in a file. `network` is the task's architecture with the file's number of classes."""

    weights: bytes
    network: Architecture
    description: ModelDescription | None = None
    is_published: bool = False


def initial_model(settings: TaskSettings, folder: Path, model: Architecture, task: ModelInterface) -> InitialModel:
    """The weights in `initial` fitted to the task, else zeros for Newton's method, else random ones.

    Raises:
        TaskSettingsError: the file cannot be read, or does not suit the task.
    """
    if not settings.initial:
        weights = model.initial_weights(settings.seed)
        if not settings.trains_locally:
            weights = weights[: header_size(weights)].ljust(len(weights), b"\0")
        return InitialModel(weights)
    path = folder / expanded(settings.initial)
    try:
        stored = read_stored(path, model, task, may_adapt=settings.has_model)
        if stored.is_published:
            return InitialModel(stored.weights)
        weights, warnings = _fitted(stored, model, task, is_evaluated=not settings.has_model)
    except MismatchError as error:
        raise TaskSettingsError(f"the model in {path.name} {error}") from error
    return InitialModel(weights, tuple(f"Warning: the model in {path.name} {text}." for text in warnings))


@dataclass(frozen=True, slots=True)
class ImageInputs:
    """The architecture of a trained image model, and its intensity range if it has one."""

    network: Architecture
    intensity: tuple[float, float] | None


def initial_image_inputs(settings: TaskSettings, folder: Path) -> ImageInputs | None:
    """The inputs that the file in `initial` describes, for a task that is drafted from images.

    None without such a description. `initial_model` reports a file that cannot be used.
    """
    if not settings.initial:
        return None
    path = folder / expanded(settings.initial)
    with suppress(OSError, ValueError, ModelFileError), path.open("rb") as file:
        _, description = read_model(file.read(min(path.stat().st_size, MAX_FILE_SIZE)))
        if description is not None and not description.schema:
            used = ModelInterface.described_by(description).preprocessing
            if bool(used.encoder) == bool(settings.encoder):
                return ImageInputs(architecture(description.architecture), used.intensity)
    return None


def default_model(fitting: str, *, initial: str = "", is_private: bool = False) -> str:
    """The architecture id of a new task or experiment that names none. Images get `convnet` where they can.

    Args:
        fitting: an id that fits the data. Only a `cnn` is replaced.
        initial: the name of the architecture whose weights the task starts from; see `initial_network`.
        is_private: whether sites train with DP-SGD, under which `convnet` has not been measured.
    """
    name, _, shape = fitting.partition("/")
    if name != _CNN or min(map(int, shape.partition("/")[0].split("x")[1:])) < CONVNET_REDUCTION:
        return fitting
    keeps_cnn = initial == _CNN or is_private
    return fitting if keeps_cnn and initial != CONVNET else f"{CONVNET}/{shape}"


def initial_network(initial: str, folder: Path) -> str:
    """`cnn` or `convnet` if the file `initial` has its tensors, else empty. `initial_model` reports unusable files."""
    if not initial:
        return ""
    with suppress(OSError, ValueError, ModelFileError), (path := folder / expanded(initial)).open("rb") as file:
        tensors = read_tensors(read_model(file.read(min(path.stat().st_size, MAX_FILE_SIZE)))[0])
        return next((name for tensor, name in _FIRST_LAYERS.items() if tensor in tensors), "")
    return ""


def _fitted(
    stored: StoredModel, model: Architecture, task: ModelInterface, *, is_evaluated: bool
) -> tuple[bytes, list[str]]:
    description, count = stored.description, stored.network.classes
    if description is None:
        if count == model.classes:
            return stored.weights, [UNCHECKED]
        if model.name == "linear" and task.class_names != numbered_classes(model.classes):
            raise MismatchError(f"has {count} classes instead of {model.classes}, and {UNCHECKED}")
        earlier, warnings = ModelInterface(numbered_classes(count)), [UNCHECKED]
    else:
        earlier = _interface(description)
        if len(earlier.class_names) != count:
            raise MismatchError(f"names {len(earlier.class_names)} classes, but has {count}: get the file again")
        warnings = input_warnings(earlier, task)
        if description.architecture != stored.network.id:
            warnings.append(f"was trained as {printable(description.architecture)}, and this task has {model.id}")
        if is_evaluated:
            _require_same_meaning(earlier, task)
            return stored.weights, warnings
    given = parse(stored.weights, stored.network.table)
    tensors, change = with_classes(given, earlier.class_names, task.class_names, model)
    # An unchanged model keeps its class counts, and so the id by which sites recognise an earlier task's result.
    return stored.weights if tensors is given else serialize(tensors), [*warnings, *filter(None, [change])]


def _interface(description: ModelDescription) -> ModelInterface:
    try:
        return ModelInterface.described_by(description)
    except ValueError as error:
        raise MismatchError(f"has metadata that cannot be read ({error}): get the file again") from error


def _require_same_meaning(earlier: ModelInterface, task: ModelInterface) -> None:
    """An evaluation scores the model as it is, so nothing may be adapted."""
    unnamed = numbered_classes(len(earlier.class_names))
    if earlier.schema != task.schema or task.class_names not in (unnamed, earlier.class_names):
        raise MismatchError("has another schema or other classes than this task: use its own")


def _first_bytes(path: Path, max_bytes: int) -> bytes:
    try:
        with path.open("rb") as file:
            return file.read(max_bytes)
    except OSError as error:
        remedy = "put the file there, or name another one in `initial`; only `bflnode task publish` also takes a task"
        raise TaskSettingsError(f"cannot read the initial model {path}: {error.strerror}: {remedy}") from error


def read_stored(
    path: Path, model: Architecture, task: ModelInterface | None = None, *, may_adapt: bool = True
) -> StoredModel:
    """Read a model of this architecture.

    Args:
        path: a safetensors file.
        model: the task's architecture.
        task: None unless the caller goes on to fit the model to the task's classes.
        may_adapt: whether a published ResNet-18 is converted and, with `task`, another number of classes is accepted.

    Raises:
        TaskSettingsError: the file cannot be read, or has other tensors.
        MismatchError: its tensors differ because of its schema or encoder.
    """
    most = LARGEST_START * model.size_bytes + EXTRA_BYTES
    content = _first_bytes(path, most + 1)
    if len(content) > most:
        size = f"more than {most} bytes, the architecture's weights have {model.size_bytes}"
        raise TaskSettingsError(f"{path.name} is not a model of {model.id} ({size}): {_REMEDY}")
    weights, description, network = content, None, model
    with suppress(ModelFileError, UnknownArchitecture, KeyError, TypeError):  # `parse` says what is wrong
        weights, description = read_model(content)
        if may_adapt and task is not None:
            classes = len(read_tensors(weights)[f"{DECISION}bias"])
            resized = architecture(f"{model.id.rpartition('/')[0]}/{classes}")
            network = resized if resized.code_length == model.code_length else model
    try:
        parse(weights, network.table)
    except InvalidWeights as error:
        published = adopted(content, model) if may_adapt else None
        if published is None:
            if description is not None and task is not None:
                input_warnings(_interface(description), task)  # names the cause, if it is the inputs
            detail, remedy = str(error), _REMEDY
            if description is not None and description.architecture != model.id:
                detail = f"it is a {printable(description.architecture)}, whose tensors differ"
                remedy = "give the task that architecture and input size, or leave out initial"
                if (kind := description.architecture.partition("/")[0]) in (SPLINES, TREES, GAM):
                    remedy = f"training cannot continue from {kind}, so leave out initial"
            # Only the name: a task's result is exported to a temporary folder.
            raise TaskSettingsError(f"{path.name} is not a model of {model.id} ({detail}): {remedy}") from error
        return StoredModel(published, model, is_published=True)
    return StoredModel(weights, network, description)
