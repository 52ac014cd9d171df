"""Reads the description of an exported model's input and output from its `about` metadata, without torch."""

import io
import zipfile

from bflnode.fl.support.text_file import parse_json

RECORD_KEY = "input_record"
"""The key of the input record in an export's `about`."""

RAW_IMAGES_KEY = "raw_images"
"""Asks a recipe's process for a graph that contains the transform. Released programs give own models' graphs floats."""

_MAX_ABOUT_BYTES = 2**24
"""Far above a table's columns and 1,000 class names. A recipe's process writes the file, so its size is not trusted."""

_MAX_STATEMENT = 1000
"""Characters; room for all steps of a transform."""


def input_statement(content: bytes, form: str) -> str:
    """The `input` and any `output` of a file's `about`; empty if it has none that can be read here."""
    try:
        about = parse_json(_about(content, form)) if form in ("onnx", "torch") else {}
        text = f"{about['input']}. It returns {about['output']}" if "output" in about else about["input"]
    except (ValueError, LookupError, TypeError, zipfile.BadZipFile):
        return ""
    shown = str(text)[:_MAX_STATEMENT]
    return f"The file takes {shown if shown.isprintable() else ascii(shown)}." if text else ""


def _about(content: bytes, form: str) -> str | bytes:
    if form == "torch":
        with zipfile.ZipFile(io.BytesIO(content)) as archive:
            names = [name for name in archive.namelist() if name.endswith("/about.json")]
            with archive.open(names[0]) as file:
                return file.read(_MAX_ABOUT_BYTES)
    try:
        from google.protobuf.message import DecodeError
        from onnx import ModelProto
    except ImportError:  # only the recipe's environment has it
        return ""
    try:
        return {one.key: str(one.value) for one in ModelProto.FromString(content).metadata_props}["about"]
    except DecodeError:
        return ""
