"""The code of an own model's file: putting it in, and deciding which code may run when the file is loaded."""

import re
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from bflnode.fl.data.manifest import RecipeSpec
from bflnode.fl.models.model_file import ModelDescription, ModelFileError
from bflnode.fl.recipes.carried_code import MAX_CODE_BYTES, CodeError, carried_files, packed_code, temporary_folder
from bflnode.fl.recipes.installation import RecipeError
from bflnode.node.config.home import Home
from bflnode.node.ingest.recipes import Approval, RecipeStore
from bflnode.node.support.formatting import hex_digits
from bflnode.node.task_profile import defines_inputs

MIN_TRUST_DIGITS = 32
"""128 bits, as for `recipe add --hash`: nobody can write other code whose hash starts alike."""


@dataclass(frozen=True, slots=True)
class CodeChoice:
    """The caller's consent to run code: a recipe's folder, a home that may have approved it, or a `checked_trust`."""

    folder: Path | None
    home: Home | None
    trust: str


def checked_trust(trust: object) -> str:
    """A hash or its start in lower case, or an empty string; raises `ValueError` for anything else."""
    if not isinstance(trust, str) or not re.fullmatch(rf"([0-9a-f]{{{MIN_TRUST_DIGITS},64}})?", hex_digits(trust)):
        raise ValueError(
            f"trust must be the hash of the code that you have reviewed, with at least {MIN_TRUST_DIGITS} hexadecimal "
            "digits: `bflnode model code FILE` shows the code and its hash"
        )
    return hex_digits(trust)


def review_command(source: str | Path | bytes) -> str:
    """The command that shows a file's code."""
    is_file = not (isinstance(source, bytes) or "://" in str(source))
    name = str(source) if is_file and str(source).isprintable() else "FILE"
    return shlex.join(["bflnode", "model", "code", f"./{name}" if name.startswith("-") else name])


def described_recipe(description: ModelDescription) -> RecipeSpec:
    """The recipe of a model that is not built in; raises `ModelFileError` or `ManifestError` for a malformed file."""
    spec = description._manifest.recipe
    if spec is None:
        raise ModelFileError("does not describe its recipe: write it again with `bflnode model export`")
    return spec


def code_files(spec: RecipeSpec, carried: str) -> dict[str, bytes]:
    """The carried files, whose own hash is the recipe's; raises `ModelFileError`."""
    try:
        return carried_files(carried, spec.digest)
    except CodeError as error:
        raise ModelFileError(f"cannot be used: {error}") from error


@contextmanager
def chosen_code(spec: RecipeSpec, carried: str, choice: CodeChoice, source: str | Path | bytes) -> Iterator[Path]:
    """The folder of the code that may run. A file never decides that: the caller does, or a home's owner.

    Raises:
        ModelFileError: the choice allows no code of this recipe.
    """
    if not spec.digest.startswith(checked_trust(choice.trust)):
        raise ModelFileError(
            f"belongs to other code than the trusted {choice.trust[:12]}: review it with `{review_command(source)}`"
        )
    if choice.folder is None and choice.trust and carried:
        with temporary_folder(code_files(spec, carried)) as folder:
            yield folder
    elif named := choice.folder or _approved_folder(spec, choice.home):
        yield named
    else:
        needs = f"needs the code of recipe {spec.name} ({spec.digest[:12]}), which will run in this process"
        if not carried:
            raise ModelFileError(
                f"{needs}, and does not contain it: give its folder as `recipe`, or a `home` that has approved it"
            )
        code_files(spec, carried)  # the message must not show a hash that the file only claims
        raise ModelFileError(
            f'{needs}. The file contains it: review it with `{review_command(source)}`, then give trust="{spec.digest}"'
        )


def _approval(spec: RecipeSpec, home: Home) -> Approval | None:
    return next((one for one in RecipeStore(home).approvals() if one.digest == spec.digest), None)


def _approved_folder(spec: RecipeSpec, home: Home | None) -> Path | None:
    if home is None or (approval := _approval(spec, home)) is None:
        return None
    folder = RecipeStore(home).place(spec.architecture_id) / "code"
    if approval.sandbox or approval.python:
        raise ModelFileError(
            "has code that is approved only for a sandbox or another interpreter: to run it in this process, "
            f"give recipe={str(folder)!r}"
        )
    return folder


def with_code(description: ModelDescription, home: Home, folder: Path | None = None) -> tuple[ModelDescription, str]:
    """The description with its recipe's text, and a warning if that cannot be added.

    The text comes from the home's approved copy, or else from `folder`.
    """
    if defines_inputs(description.architecture):
        return description, ""
    spec = described_recipe(description)
    place = RecipeStore(home).place(spec.architecture_id) / "code"
    folder = place if place.is_dir() else folder
    lacks = f"The file does not contain the code of recipe {spec.name} ({spec.digest[:12]})"
    if folder is None:
        return description, f"{lacks}, which this home does not have: keep the recipe's folder with the file."
    try:
        code = packed_code(folder, spec.digest)
        RecipeStore(home).require_no_dataset(folder)  # it may have been registered after the recipe
    except RecipeError as error:
        return description, f"{lacks}, because {error}: keep the recipe's folder with the file."
    if not code:
        return description, (
            f"{lacks}, which has more than {MAX_CODE_BYTES >> 20} MiB: keep a copy of {folder}, and give it to "
            "load_model as `recipe`."
        )
    return replace(description, code=code), ""


def code_notice(description: ModelDescription, file: Path, option: str) -> str:
    """The statement that a written file contains code, with the `option` that leaves it out; otherwise empty."""
    if not description.code:
        return ""
    spec = described_recipe(description)
    notice = f"The file contains the code of recipe {spec.name}, which {option} omits: see `{review_command(file)}`."
    if spec.module or spec.loop:
        notice += f'\nIn Python: model = bflnode.load_model({str(file)!r}, trust="{spec.digest}")'
    return notice
