"""Model files that say how to use them: weights, and in their header what the numbers are for.

    u64 header size | header: JSON, with "__metadata__" before the tensors | data      a safetensors file

The network's own files are canonical (`weights`) and have no description, since their bytes are their name. Here
belongs getting from one to the other. What is made of them with torch is in `loaded_model`.
"""

import base64
import hashlib
import json
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, BinaryIO

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data._input_record import InputRecord
from bflnode.fl.data.class_rates import ClassRates
from bflnode.fl.data.manifest import FIRST_VERSION, TaskManifest
from bflnode.fl.support.text_file import parse_json
from bflnode.fl.tensors.fingerprints import Fingerprint, fingerprint
from bflnode.fl.tensors.weights import HEADER_ALIGNMENT, SIZE_PREFIX, serialize

IMAGES = "float32 (samples, channels, height, width), 0 to 1: bytes are divided by 255"
ROWS = "float32 (rows, 1, 1, features), made of a table by the schema"
"""The input descriptions of image and table models. Only files from before version 0.10.0 have the first text."""

_SAMPLES = "float32 (samples, channels, height, width), "
_AS_TRAINED = f"{_SAMPLES}on the scale of the training samples: bytes are divided by 255, floats are not scaled"

VALUES = "float32 (rows, 1): the predicted value of the target, in its original units"
"""The output of a regression model."""

_DTYPES = {"F64": "<f8", "F32": "<f4", "F16": "<f2", "BF16": "<u2", "BOOL": "?"} | {
    f"{kind}{8 * size}": f"<{kind.lower()}{size}" for kind in "IU" for size in (1, 2, 4, 8)
}
"""NumPy's types by their names in safetensors. It has no bfloat16, which is the upper half of a float32."""

_METADATA = "__metadata__"
"""Where safetensors has text by name."""

_MARKER = f'{{"{_METADATA}"'.encode()
"""The start of a header that `described_header` has written."""

_STATUS = ("differential_privacy", "unfinished")

_ADDED_KEYS = (*_STATUS, "text_column")
"""Metadata that files from before version 0.9.0 lack."""

_COMPLETING_KEYS = ("code", "input_record", "site_schema", "site_mapping", "local_tensors", "scaling")
"""Metadata that files from before version 0.10.0 lack."""

_OMISSION_NOTE = "# Rare cells, if any, are omitted for privacy.\n"
"""Starts a global model's `column_mapping` from version 0.10.0 on. `fl.tables`, a higher layer, writes it."""

_MAX_HEADER_BYTES = 10**8
"""The limit of the safetensors format."""


class ModelFileError(ValueError):
    """A file that can't be used as a model. The message goes on after the file's name."""


@dataclass(frozen=True, slots=True)
class ModelDescription:
    """What a program needs beside the weights.

    Attributes:
        id: of the canonical weights, in hexadecimal.
        architecture: its id, which has the input's shape and the number of classes.
        class_names: in the order of the logits.
        schema: canonical text of the schema by which rows of tables become inputs; empty for images.
        manifest: canonical text of the task's manifest (encoder, intensity range or recipe); empty if it has none.
        input_version: the version of the image readers that the model was trained with; see `Preprocessing`.
        class_rates: the rates of the file's predictions; None if the weights have learned those of their training data.
            They are in the weights, unless the file has class counts: its weights then assume equal rates.
        origin: which of a site's models this is, with its round and task; empty for a model of the chain.
        column_mapping: TOML text by which the exporting site reads its tables; empty if they follow the schema.
        differential_privacy: "yes" or "no", with details in brackets; empty in files from before version 0.9.0.
        unfinished: such as "round 2 of 8" if the task had not finished; otherwise empty.
        text_column: the column from which the exporting site's texts came; empty if unknown.
        code: the recipe's files, as `fl.recipes.carried_code` packs them; empty if the file does not carry them.
        input_record: the record that replaces the manifest's: a site's own, or one of the kind `prepared`.
        site_schema: in a site's own file, the schema of its table if `schema` is empty.
        site_mapping: in a site's own file, its column mapping if `column_mapping` is empty.
        local_tensors: in a site's own file, a safetensors file of the tensors that an own loop does not exchange.
            The id does not cover them.
        scaling: a sentence if the model's tables are scaled by each site's schema, which this file lacks.
    """

    id: str
    architecture: str
    class_names: tuple[str, ...]
    schema: str = ""
    manifest: str = ""
    input_version: int = FIRST_VERSION
    class_rates: ClassRates | None = None
    origin: str = ""
    column_mapping: str = ""
    differential_privacy: str = ""
    unfinished: str = ""
    text_column: str = ""
    code: str = field(default="", repr=False)
    input_record: InputRecord | None = None
    site_schema: str = ""
    site_mapping: str = ""
    local_tensors: bytes = field(default=b"", repr=False)
    scaling: str = ""

    @property
    def _manifest(self) -> TaskManifest:
        return TaskManifest.from_bytes(self.manifest.encode()) if self.manifest else TaskManifest()

    @property
    def _record(self) -> InputRecord | None:
        """The record by which the model's inputs are prepared."""
        return self.input_record or self._manifest.inputs

    @property
    def status(self) -> dict[str, str]:
        """The metadata on privacy and on an unfinished task."""
        return {key: getattr(self, key) for key in _STATUS if getattr(self, key)}


def described_header(header: bytes, description: ModelDescription) -> bytes:
    """The header, with its size prefix, that adds a description to a canonical file's header.

    An earlier description in the header is replaced.
    """
    metadata = {
        "id": description.id,
        "architecture": description.architecture,
        "class_names": json.dumps(description.class_names),
        "inputs": _inputs(description),
        **({"outputs": VALUES} if description.schema and len(description.class_names) == 1 else {}),
        **({"schema": description.schema} if description.schema else {}),
        **({"manifest": description.manifest} if description.manifest else {}),
        **({"input_version": str(description.input_version)} if description.input_version > FIRST_VERSION else {}),
        **({"class_rates": json.dumps(description.class_rates.to_json())} if description.class_rates else {}),
        **({"origin": description.origin} if description.origin else {}),
        **({"column_mapping": description.column_mapping} if description.column_mapping else {}),
        **description.status,
        **({"text_column": description.text_column} if description.text_column else {}),
        **_completing_metadata(description),
    }
    tensors = {name: entry for name, entry in parse_json(header[SIZE_PREFIX:]).items() if name != _METADATA}
    return _header({_METADATA: metadata, **tensors})


def storable(content: bytes) -> bytes:
    """A described file as it is; raises `ModelFileError` if a site's local tensors make its header too large."""
    if header_size(content) > _MAX_HEADER_BYTES:
        raise ModelFileError(
            "the site's personal layers are too large for a file's metadata: write all tensors with "
            "`bflnode model export --format state-dict`"
        )
    return content


def _completing_metadata(description: ModelDescription) -> dict[str, str]:
    texts = {key: getattr(description, key) for key in _COMPLETING_KEYS}
    texts["input_record"] = description.input_record and description.input_record.to_text()
    texts["local_tensors"] = base64.b64encode(description.local_tensors).decode()
    return {key: text for key, text in texts.items() if text}


def without_description(content: bytes | memoryview) -> bytes | memoryview:
    """The canonical file that `described_header` has changed; any other content is returned as it is."""
    if content[SIZE_PREFIX : SIZE_PREFIX + len(_MARKER)] != _MARKER:
        return content
    size = header_size(bytes(content[:SIZE_PREFIX]))
    try:
        entries = parse_json(bytes(content[SIZE_PREFIX:size]))
    except ValueError:
        return content
    del entries[_METADATA]
    return b"".join([_header(entries), content[size:]])


def description_in(content: bytes) -> ModelDescription:
    """The description in a header that `described_header` has just written. The weights are not read."""
    return _description(parse_json(content[SIZE_PREFIX : header_size(content)])[_METADATA])


def read_written(content: bytes) -> tuple[bytes, ModelDescription | None]:
    """`read_model` for a file that this process has just made, whose header need not be `storable`."""
    if content[SIZE_PREFIX : SIZE_PREFIX + len(_MARKER)] != _MARKER or header_size(content) <= _MAX_HEADER_BYTES:
        return read_model(content)
    return bytes(without_description(content)), description_in(content)


def digest_without_status(file: BinaryIO) -> str:
    """The SHA-256 of any file; for a model, without the metadata that an earlier version's file lacks."""
    start = file.read(SIZE_PREFIX + len(_MARKER))
    if start[SIZE_PREFIX:] == _MARKER and len(start) < header_size(start) <= _MAX_HEADER_BYTES:
        start += file.read(header_size(start) - len(start))
        with suppress(ValueError, AttributeError):
            entries = parse_json(start[SIZE_PREFIX:])
            added = (*_ADDED_KEYS, *_COMPLETING_KEYS)
            kept = {key: text for key, text in entries[_METADATA].items() if key not in added}
            if kept.get("inputs", "").startswith(_SAMPLES):
                kept["inputs"] = IMAGES
            if mapping := kept.get("column_mapping", "").removeprefix(_OMISSION_NOTE):
                kept["column_mapping"] = mapping
            else:
                kept.pop("column_mapping", None)
            if kept != entries[_METADATA]:
                start = _header(entries | {_METADATA: kept})
    digest = hashlib.sha256(start)
    while piece := file.read(2**20):
        digest.update(piece)
    return digest.hexdigest()


def _header(entries: dict[str, Any]) -> bytes:
    text = json.dumps(entries, separators=(",", ":")).encode("ascii")
    text += b" " * (-len(text) % HEADER_ALIGNMENT)
    return len(text).to_bytes(SIZE_PREFIX, "little") + text


def header_size(beginning: bytes) -> int:
    """Bytes before the data of a file that begins so, the header's size included."""
    return SIZE_PREFIX + int.from_bytes(beginning[:SIZE_PREFIX], "little")


def read_model(content: bytes) -> tuple[bytes, ModelDescription | None]:
    """The canonical weights in a safetensors file, whatever program saved it, and its description if it has ours.

    Raises:
        ModelFileError: it is no safetensors file, or has what no model of a network has.
    """
    import safetensors  # a recipe's environment, which runs this module too, may lack it

    try:
        weights = serialize(read_tensors(content))
        metadata = parse_json(content[SIZE_PREFIX : header_size(content)]).get(_METADATA, {})
        return weights, _description(metadata) if "architecture" in metadata else None
    except safetensors.SafetensorError as error:
        raise ModelFileError(f"is not a complete safetensors file ({error}): get it again") from error
    except (ValueError, KeyError, TypeError) as error:
        raise ModelFileError(f"is not a bflnode model: {error}") from error


def read_tensors(content: bytes) -> dict[str, NDArray[Any]]:
    """The tensors of a safetensors file. Float16 and bfloat16 become float32, which holds them exactly.

    Raises:
        safetensors.SafetensorError: the file is malformed.
        ModelFileError: a tensor has an unsupported type.
    """
    import safetensors

    tensors = {}
    for name, stored in safetensors.deserialize(content):  # type: ignore[no-untyped-call]
        dtype = stored["dtype"]
        if dtype not in _DTYPES:
            raise ModelFileError(f"tensor {name!r} has the type {dtype}: save the model in float32")
        values = np.frombuffer(stored["data"], _DTYPES[dtype])
        if dtype == "BF16":
            values = (values.astype(np.uint32) << 16).view(np.float32)
        tensors[name] = (values.astype(np.float32) if dtype == "F16" else values).reshape(stored["shape"])
    return tensors


def content_fingerprint(content: bytes) -> Fingerprint:
    """The fingerprint of a safetensors file; empty for any other content."""
    import safetensors

    try:
        return fingerprint(read_tensors(content))
    except (safetensors.SafetensorError, ModelFileError):
        return frozenset()


def _description(metadata: dict[str, Any]) -> ModelDescription:
    names = tuple(map(str, parse_json(metadata["class_names"])))
    schema, manifest = str(metadata.get("schema", "")), str(metadata.get("manifest", ""))
    version = max(FIRST_VERSION, int(metadata.get("input_version", FIRST_VERSION)))
    rates = ClassRates.from_json(parse_json(metadata["class_rates"]), names) if "class_rates" in metadata else None
    origin, mapping = str(metadata.get("origin", "")), str(metadata.get("column_mapping", ""))
    added: dict[str, Any] = {key: str(metadata.get(key, "")) for key in (*_ADDED_KEYS, *_COMPLETING_KEYS)}
    added["input_record"] = InputRecord.from_text(added["input_record"]) if added["input_record"] else None
    added["local_tensors"] = base64.b64decode(added["local_tensors"], validate=True)
    return ModelDescription(
        metadata["id"], metadata["architecture"], names, schema, manifest, version, rates, origin, mapping, **added
    )


def _inputs(description: ModelDescription) -> str:
    manifest, record = description._manifest, description._record
    if manifest.recipe is not None:
        return f"defined by the recipe {manifest.recipe.name}"
    if (encoder := manifest.preprocessing.encoder) is not None:
        return f"float32 (samples, 1, 1, {encoder.dimension}): embeddings of {encoder.name}, of length {encoder.norm}"
    if description.schema:
        return ROWS
    if record is not None and record.transform is not None:
        return f"{_SAMPLES}images after these steps: {record.transform.describe()}"
    return _AS_TRAINED
