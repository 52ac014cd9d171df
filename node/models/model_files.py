"""Loads, verifies, describes and exports model files, whose format is defined in `fl.models.model_file`."""

import logging
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass
from functools import cache
from importlib import import_module
from mmap import ACCESS_READ, mmap
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from bflnode.consensus.codec.blob import MAX_BLOB_BYTES, manifest_of
from bflnode.consensus.codec.rejection import Rejection
from bflnode.fl.data._input_record import IMPORTED
from bflnode.fl.data.class_counts import pooled_rates
from bflnode.fl.data.class_rates import EQUAL, ClassRates, GivenRates, equal_rates_notice
from bflnode.fl.data.manifest import FIRST_VERSION, ManifestError, ModuleSpec, Preprocessing, TaskManifest
from bflnode.fl.data.samples import DatasetError, numbered_classes, printable
from bflnode.fl.models.architectures import Architecture, UnknownArchitecture
from bflnode.fl.models.model_file import (
    VALUES,
    ModelDescription,
    ModelFileError,
    described_header,
    header_size,
    read_model,
)
from bflnode.fl.models.task_model import TaskModel, head_bias, manifest_bytes, task_model
from bflnode.fl.recipes.local_tensor_file import unpacked_tensors
from bflnode.fl.support.dependencies import is_installed, missing_package, unmet_dependency
from bflnode.fl.tables.schemas.columns import SchemaError
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import InvalidWeights, parse, serialize
from bflnode.node.api.errors import InspectionError, missing_manifest
from bflnode.node.config.home import Home
from bflnode.node.ingest.datasets import summary
from bflnode.node.support.formatting import without_password
from bflnode.node.task_profile import defines_inputs

from .model_code import CodeChoice, chosen_code
from .model_status import unfinished_warning, with_status
from .site_additions import table_about

if TYPE_CHECKING:
    from bflnode.fl.data.samples import LabelledData
    from bflnode.fl.serving.loaded_model import LoadedModel
    from bflnode.fl.serving.site_model import SiteModel

_log = logging.getLogger(__name__)

RECIPE_USE = (
    "read the tensors with `safetensors.torch.load_file`, and give them to the recipe's model by `load_state_dict` or "
    "the recipe's `set_weights`; a Flower NumPyClient's are named by position"
)

MAX_FILE_BYTES = MAX_BLOB_BYTES + 10**8
"""The largest weights that a network stores, and the largest header that safetensors allows."""


def load_model(
    source: str | Path | bytes,
    architecture_id: str,
    code: Path | None = None,
    home: Home | None = None,
    class_rates: ClassRates | GivenRates | None = None,
    *,
    description: ModelDescription | None = None,
    trust: str = "",
    token_file: str | Path | None = None,
) -> "LoadedModel":
    """See `bflnode.load_model`. With a `description`, the source has only canonical weights, as a stored blob does."""
    name = "the model" if isinstance(source, bytes) else str(source)
    name = without_password(name) if name.startswith(("http://", "https://")) else name
    try:
        if description is None:
            weights, description = checked_model(_content(source, token_file))
        else:
            _require_described(weights := _content(source), description)
        chosen = architecture_id or (description.architecture if description else "")
        if not chosen:
            raise ModelFileError(
                "has no metadata: `bflnode model export` writes the model in service with it. For these same weights, "
                "repeat the `bflnode task result` or `bflnode model get` that wrote them, without --raw"
                + ", or give a built-in model's architecture"
                * (code is None)
            )
        if not defines_inputs(chosen):
            rated = _rated(weights, description, chosen, class_rates) if description else _RatedWeights(weights)
            own = _load_own_model(rated.weights, description, CodeChoice(code, home, trust), source)
            return _with_metadata(own, description, rated)
        if code is not None or trust:
            raise ModelFileError(f"is a built-in model: leave out `{'trust' if trust else 'recipe'}`")
        model = task_model(chosen, description.manifest.encode() if description else b"")
        found = model.network
        names = description.class_names if description else numbered_classes(found.classes)
        if len(names) != found.classes:
            raise ModelFileError(f"names {len(names)} classes, and {chosen} has {found.classes}")
        schema = _schema_of(description) if description else None
        version = description.input_version if description else FIRST_VERSION
        preprocessing = model.manifest.preprocessing.with_version(version)
        rated = _rated(weights, description, chosen, class_rates)
        loaded = _model_class(found, preprocessing, description)(
            found, rated.weights, names, description.id if description else content_id(weights), schema, preprocessing
        )
        return _with_metadata(loaded, description, rated)
    except (ModelFileError, ManifestError, UnknownArchitecture, InvalidWeights, SchemaError) as error:
        fault = str(error) if isinstance(error, ModelFileError) else f"cannot be loaded: {error}"
        if name.lower().endswith((".onnx", ".pt2")) and description is None:
            fault = "is for ONNX Runtime or torch.export: bflnode loads `bflnode model export -o model.safetensors`"
        raise ModelFileError(f"{name} {fault}") from error


def _model_class(
    network: Architecture, preprocessing: Preprocessing, description: ModelDescription | None
) -> "type[LoadedModel]":
    """The torch module; in an installation without a working torch, its counterpart for tables."""
    subject = f"this {network.name} model" + " of images or texts" * (network.name == "linear")
    failure = _torch_import_error() if is_installed("torch") else None
    if failure is not None or not is_installed("torch"):
        from bflnode.fl.serving._table_model import TableModel, runs_without_torch

        if runs_without_torch(network, preprocessing, description._record if description else None):
            if failure is not None:
                _log.warning("the model is loaded without %s", unmet_dependency(failure))
            return cast("type[LoadedModel]", TableModel)  # users' programs are type-checked against `LoadedModel`
    if failure is not None:
        raise ImportError(f"{subject} needs {unmet_dependency(failure)}", name="torch") from failure
    _require_torch(subject)
    from bflnode.fl.serving.loaded_model import LoadedModel

    return LoadedModel


@cache
def _torch_import_error() -> Exception | None:
    """Import torch, and return its error. A second attempt would meet the half-initialised libraries of the first."""
    try:
        import_module("torch")
    except Exception as error:  # without its libraries, torch raises ImportError, OSError or ValueError
        if not unmet_dependency(error):
            raise
        return error
    return None


def _require_torch(subject: str) -> None:
    if not is_installed("torch"):
        raise ModuleNotFoundError(f"{subject} needs {missing_package('torch')}", name="torch")


@dataclass(frozen=True, slots=True)
class _RatedWeights:
    """Canonical weights, the class rates that they assume, and the rates that the loaded model is to have."""

    weights: bytes
    assumed: ClassRates | None = None
    rates: ClassRates | None = None


def _rated(
    weights: bytes, description: ModelDescription | None, architecture_id: str, wanted: ClassRates | GivenRates | None
) -> _RatedWeights:
    """The weights for the wanted rates, by default the file's.

    A file with class counts gets the rates in its head's bias, so that `classifier` has them. The model adds them to
    its logits if the head has no bias, and for any other file, which keeps its release's rounding.
    """
    pooled = pooled_rates(weights)
    stated = pooled or (description.class_rates if description else None)
    if stated is None:
        if wanted is not None:
            raise ModelFileError(
                "states no class rates to replace: leave out `class_rates`. If the file has no metadata, or is from "
                "before version 0.6.0, repeat the command that wrote it, without --raw"
            )
        return _RatedWeights(weights)
    if wanted is None and stated.source == EQUAL:
        _log.warning("%s", equal_rates_notice('give class_rates={CLASS: RATE, ...}, or "equal" to keep that'))
    if wanted is None or (isinstance(wanted, str) and wanted == stated.source):
        wanted = stated
    names = description.class_names if description else numbered_classes(len(stated.values))
    rates = wanted if isinstance(wanted, ClassRates) else ClassRates.given(wanted, names)
    if pooled is None:
        return _RatedWeights(weights, stated, rates)
    model = task_model(architecture_id, description.manifest.encode() if description else b"")
    if len(pooled.values) != model.classes:
        raise ModelFileError(f"has {len(pooled.values)} class counts for {model.classes} classes: get it again")
    assumed = ClassRates.equal(model.classes)
    if not (bias := head_bias(model)):
        return _RatedWeights(weights, assumed, rates)
    tensors = parse(weights, model.table)
    return _RatedWeights(serialize(tensors | {bias: tensors[bias] + rates.logit_offsets(assumed)}), rates, rates)


def _with_metadata(model: "LoadedModel", description: ModelDescription | None, rated: _RatedWeights) -> "LoadedModel":
    model.origin = description.origin if description else ""
    model.column_mapping = (description.column_mapping or description.site_mapping).encode() if description else b""
    if description is not None:
        model._input_record = description._record
        model.differential_privacy, model.unfinished = description.differential_privacy, description.unfinished
        model.text_column = description.text_column
    if model.unfinished:
        _log.warning("%s", unfinished_warning(printable(model.unfinished)))
    if rated.rates is not None and rated.assumed is not None:
        model.apply_class_rates(rated.rates, rated.assumed)
    return model


def stored_rates(found: Mapping[str, Any]) -> ClassRates | None:
    """The pooled class rates of a node's model; None if its file has no class counts, or is not on this disk."""
    with suppress(OSError, ValueError), Path(found.get("path") or "").open("rb") as file:
        return pooled_rates(mmap(file.fileno(), 0, access=ACCESS_READ))
    return None


def assumes_equal_rates(found: Mapping[str, Any]) -> bool:
    """Whether a task's shared weights contain no class rates: its sites keep their label prior, or sum class means.

    Raises as `task_model_of`.
    """
    if not found["omits_class_rates"]:
        return False
    model = task_model_of(found)
    is_classifier = defines_inputs(model.id) or model.manifest.module is not None
    return is_classifier and model.classes > 1


def _schema_of(description: ModelDescription) -> Schema | None:
    text = description.schema or description.site_schema
    return Schema.from_bytes(text.encode()) if text else None


def _load_own_model(
    weights: bytes, description: ModelDescription | None, choice: CodeChoice, source: str | Path | bytes
) -> "LoadedModel":
    spec = description._manifest.recipe if description else None
    if description is None or spec is None or not (spec.module or spec.loop):
        raise ModelFileError(f"belongs to a recipe, whose code bflnode does not load here: {RECIPE_USE}")
    _require_torch("a recipe's model")
    schema = _schema_of(description)
    with chosen_code(spec, description.code, choice, source) as code:
        model: LoadedModel
        if spec.module is None:
            from bflnode.fl.serving.loaded_loop_model import LoadedLoopModel

            model = LoadedLoopModel(code, spec, weights, description.id, unpacked_tensors(description.local_tensors))
        else:
            from bflnode.fl.serving.loaded_own_model import LoadedOwnModel, imported_network

            model = LoadedOwnModel(imported_network(code, spec), spec.module, weights, description.id)
    record, shape = description._record, tuple(model.input_shape)
    has_rows = record is not None and record.kind == IMPORTED and shape[:2] == (1, 1)  # for an exporter without data
    model.schema, model._lacks_site_schema = schema, schema is None and bool(description.scaling or has_rows)
    return model


def own_module(found: Mapping[str, Any]) -> ModuleSpec | None:
    """The description of a recipe's torch module, if bflnode can apply it; raises as `task_model_of`."""
    manifest = TaskManifest() if found["defines_inputs"] else task_model_of(found).manifest
    return manifest.module or manifest.loop


def export_program(
    content: bytes,
    form: str,
    site: "SiteModel | None" = None,
    *,
    personalised: bytes | None = None,
    prior: "LabelledData | None" = None,
    about: Mapping[str, Any] | None = None,
) -> bytes:
    """The file of a program that runs without bflnode; see `fl.serving.export.graphs`.

    Args:
        content: a model file with its description.
        form: `torch` or `onnx`.
        site: the personalisation to apply with `prior`; by default logit adjustment.
        personalised: weights to use instead of those in the file.
        prior: the training data to personalise the model with.
        about: further metadata, which overrides that of the file.

    Raises:
        ValueError: the file is no such model, or a package is missing.
    """
    from bflnode.fl.encoders import load_encoder
    from bflnode.fl.serving.export.graphs import FromRows, FromTokens, program_file
    from bflnode.fl.serving.export.images import image_program
    from bflnode.fl.serving.site_model import SiteModel

    weights, description = checked_model(content)
    if description is None:
        raise ModelFileError("the model has no metadata: get it with `bflnode model get`")
    model = task_model(description.architecture, description.manifest.encode())
    chosen, preprocessing = model.network, model.manifest.preprocessing
    encoder = None if preprocessing.encoder is None else load_encoder(preprocessing.encoder)
    site = site or SiteModel(chosen, is_newton=False, is_fitted=False, rates=pooled_rates(weights))
    module = site.module(personalised or weights, prior)
    rates = description.class_rates if prior is None else None
    about = {
        "id": description.id,
        "classes": description.class_names,
        "is_personalised": prior is not None,
        "class_rates": None if rates is None else rates.to_json(),
        **({"origin": description.origin} if description.origin else {}),
        **description.status,
        **(about or {}),
    }
    if encoder is not None:
        about["encoder"] = asdict(encoder.spec)
    if encoder is not None and encoder.spec.modality == "text":
        about["input"] = "input_ids and attention_mask, int64 (texts, tokens), from the tokenizer in this file"
        return program_file(FromTokens(module, encoder), form, about)
    if (schema := _schema_of(description)) is None:
        return image_program(module, chosen.input_shape, preprocessing, encoder, description._record, form, about)
    about |= table_about(schema)
    if schema.numeric_target is not None:
        about |= {"classes": (), "target": schema.target, "output": VALUES}
    return program_file(FromRows(module, schema, is_exact=chosen._is_stepwise), form, about)


def checked_model(content: bytes) -> tuple[bytes, ModelDescription | None]:
    """The canonical weights in a model file, and its description, whose id they must have.

    Raises:
        ModelFileError: it is no model, or not the one that it says.
    """
    weights, description = read_model(content)
    if description is not None:
        _require_described(weights, description)
    return weights, description


def _require_described(weights: bytes, description: ModelDescription) -> None:
    if content_id(weights) != description.id:
        raise ModelFileError(f"is damaged: its weights are not those of {description.id[:16]}: get it again")


def content_id(weights: bytes) -> str:
    """What the network calls canonical weights, in hexadecimal.

    Raises:
        ModelFileError: they are larger than any model of a network.
    """
    try:
        return manifest_of([weights]).id.hex()
    except Rejection as rejection:
        raise ModelFileError(f"is not a bflnode model: {rejection}") from rejection


def description_of(found: Mapping[str, Any], data: Iterable[Path]) -> ModelDescription:
    """What a program needs to use a model.

    Args:
        found: a node's answer to `model`.
        data: files that may know what the classes are called where the task doesn't say so.
    """
    return with_status(_task_description(found, data), found)


def _task_description(found: Mapping[str, Any], data: Iterable[Path]) -> ModelDescription:
    model, version = task_model_of(found), found["input_version"]
    rates = stored_rates(found) or (ClassRates.equal(model.classes) if assumes_equal_rates(found) else None)
    if found.get("manifest"):
        schema, module = _schema_text(found), model.manifest.module
        return ModelDescription(
            found["id"],
            model.id,
            model.manifest.class_names if module is None else module.class_names or numbered_classes(module.classes),
            schema,
            manifest_bytes(model).decode(),
            input_version=version,
            class_rates=rates,
        )
    chosen = model.network
    names = tuple(found.get("class_names", ())) or numbered_classes(chosen.classes)
    for path in () if found.get("class_names") else data:
        try:
            known = summary(path)
        except DatasetError:
            continue
        if (known.input_shape, len(known.class_names)) == (chosen.input_shape, chosen.classes):
            names = known.class_names
            break
    return ModelDescription(
        found["id"], chosen.id, names, _schema_text(found), input_version=version, class_rates=rates
    )


def complete_description(found: Mapping[str, Any], data: Iterable[Path]) -> ModelDescription:
    """Like `description_of`, for a file that outlives the command: it must not lack the task's schema.

    Raises:
        InspectionError: the schema or the manifest has not arrived, or this version cannot use the model.
    """
    if found.get("schema") and not found.get("schema_path"):
        raise InspectionError(
            f"the schema of task {found['task_name']} is not on this disk: start the node, which will fetch it"
        )
    return description_of(found, data)


def task_model_of(found: Mapping[str, Any]) -> TaskModel:
    """The `TaskModel` for a local node's answer to `model`.

    Raises:
        InspectionError: the manifest has not arrived, or this version cannot use the model.
    """
    path = found.get("manifest_path")
    if found.get("manifest") and not path:
        raise missing_manifest(found["task_name"])
    try:
        return task_model(found["architecture"], Path(path).read_bytes() if path else b"")
    except UnknownArchitecture as error:
        raise InspectionError(f"the model of task {found['task_name']} cannot be used: {error}") from error


def _schema_text(found: Mapping[str, Any]) -> str:
    return Path(found["schema_path"]).read_text("utf-8") if found.get("schema_path") else ""


def with_description(weights: bytes, description: ModelDescription) -> bytes:
    """The file that says how to use its weights."""
    start = header_size(weights)
    return described_header(weights[:start], description) + weights[start:]


def _content(source: str | Path | bytes, token_file: str | Path | None = None) -> bytes:
    if isinstance(source, bytes):
        return source
    if isinstance(source, str) and source.startswith(("http://", "https://")):
        from bflnode.node.api.client import fetch_model
        from bflnode.node.api.token import token_for_url

        return fetch_model(source, token_for_url(token_file))
    return read_model_file(Path(source))


def read_model_file(path: Path) -> bytes:
    """Read a model file, unless its size shows that it cannot be a model.

    Raises:
        OSError: it cannot be read.
        ModelFileError: it is too large.
    """
    if (size_bytes := path.stat().st_size) > MAX_FILE_BYTES:
        raise ModelFileError(
            f"has {size_bytes / 2**30:.1f} GiB, but a model has at most {MAX_BLOB_BYTES >> 30} GiB: give a file from "
            "`bflnode model export`"
        )
    return path.read_bytes()
