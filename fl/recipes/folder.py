"""A recipe's files: which belong to it, their hash, and copies of exactly the hashed bytes.

A recipe always runs from such a copy. So a file outside the hash, such as cached bytecode, is never imported, and a
file that the recipe writes does not change the approved folder.
"""

import hashlib
import os
import re
from collections.abc import Collection, Iterable, Iterator
from itertools import islice
from pathlib import Path

from bflnode.fl.data.samples import printable
from bflnode.fl.support.text_file import TextFileError, decode, parse_toml_text

from .installation import RecipeError

MAX_FILES = 2000
"""A person has to review a recipe; more files are a dataset or an environment."""

MAX_BYTES = 256 * 2**20
"""All files together, since they are copied at each start. Leaves room for a small checkpoint."""

MAX_DEPTH = 64
"""Levels of folders; far more than code has, and far below Python's recursion limit."""

MAX_NAMED_FILES = 20
"""Files that a message lists, and that are tried one by one as the cause of another hash."""

_IGNORED = re.compile(r"__pycache__|\.(git|hg|DS_Store|idea|vscode|ipynb_checkpoints|\w+_cache)|.*\.(egg-info|pyc)")
"""Files and folders that tools create, and that differ between two copies of the same code."""

_ENTRY_FILES = ("recipe.py", "pyproject.toml", "client_app.py", "client.py", "job.py")

_CONFIGURED_JOB = (
    "is an NVFlare job with a config_fed_server file, which bflnode does not read: give the folder of the job.py that "
    "exported it. If there is none, give the job's `custom` folder, after adding a job.py with your model, Client API "
    "script and rounds. For FedAvg without filters: `from net import Net; from nvflare.app_opt.pt.recipes import "
    "FedAvgRecipe; FedAvgRecipe(model=Net(), train_script='train.py', num_rounds=5, min_clients=2).export('job')`"
)


def recipe_files(folder: Path) -> list[str]:
    """The sorted relative paths of a recipe's files.

    Raises:
        RecipeError: the folder is not a recipe, is too large, or contains a link or a special file.
    """
    try:
        paths = list(islice(_walk(folder), MAX_FILES + 1))
        size_bytes = sum(path.stat().st_size for path in paths)
    except OSError as error:
        raise RecipeError(f"cannot read {error.filename}: {error.strerror}: give the folder of a recipe") from error
    if len(paths) > MAX_FILES or size_bytes > MAX_BYTES:
        raise RecipeError(
            f"{folder} has more than {MAX_FILES} files or {MAX_BYTES >> 20} MiB: move data and large models out of it"
        )
    names = sorted((path.relative_to(folder).as_posix() for path in paths), key=os.fsencode)
    if set(names).isdisjoint(_ENTRY_FILES):
        if any(path.stem == "config_fed_server" for path in paths):
            raise RecipeError(f"{folder} {_CONFIGURED_JOB}")
        raise RecipeError(
            f"{folder} has neither a recipe.py nor a Flower app or NVFlare job: create one with `bflnode recipe new`"
        )
    return names


def recipe_digest(folder: Path, copy_to: Path | None = None) -> str:
    """SHA-256 over the names and contents of a recipe's files; raises `RecipeError`.

    Args:
        folder: the recipe.
        copy_to: a new folder that receives the bytes that were hashed.
    """
    return _digest(_contents(folder, copy_to))


def hash_mismatch(folder: Path, expected: str) -> str:
    """Why a folder may not have the hash that starts with `expected`, and the next step; raises `RecipeError`.

    A task has only the hash of all files. So this tries the usual accidents of a copy: other line ends, and one more
    file. Otherwise it lists each file's hash, for the owner to compare with the requester's.
    """
    files = dict(_contents(folder))
    texts = {name: content.replace(b"\r\n", b"\n") for name, content in files.items() if b"\0" not in content}
    for found, wanted, ending in (("CRLF", "LF", b"\n"), ("LF", "CRLF", b"\r\n")):
        converted = {name: new for name, text in texts.items() if (new := text.replace(b"\n", ending)) != files[name]}
        for changed in (converted, *({name: converted[name]} for name in list(converted)[:MAX_NAMED_FILES])):
            if changed and _digest((files | changed).items()).startswith(expected):
                return (
                    f"the line ends of {_names(changed)} are {found}, and the requester's are {wanted}. Convert them, "
                    "or copy the files again in an archive"
                )
    for name in list(files)[:MAX_NAMED_FILES]:
        if _digest(one for one in files.items() if one[0] != name).startswith(expected):
            return f"the requester's folder has no {_names([name])}. Move it out"
    hashes = [f"{name} {hashlib.sha256(content).hexdigest()[:8]}" for name, content in files.items()]
    return f"get the requester's exact files. To find those that differ, compare their sha256sum with {_names(hashes)}"


def _names(names: Collection[str]) -> str:
    return ", ".join(map(printable, list(names)[:MAX_NAMED_FILES])) + ", …" * (len(names) > MAX_NAMED_FILES)


def _digest(files: Iterable[tuple[str, bytes]]) -> str:
    digest = hashlib.sha256(b"bflnode recipe\0")
    for name, content in files:
        digest.update(os.fsencode(name) + b"\0" + hashlib.sha256(content).digest())
    return digest.hexdigest()


def _contents(folder: Path, copy_to: Path | None = None) -> Iterator[tuple[str, bytes]]:
    for name in recipe_files(folder):
        try:
            content = (folder / name).read_bytes()
            if copy_to is not None:
                (copy_to / name).parent.mkdir(parents=True, exist_ok=True)
                (copy_to / name).write_bytes(content)
        except OSError as error:
            raise RecipeError(
                f"cannot copy {folder / name}: {error.strerror}: check permissions and free space"
            ) from error
        yield name, content


def recipe_name(folder: Path) -> str:
    """The project's name in pyproject.toml, or else the folder's, reduced to the characters that a manifest allows."""
    try:
        name = str(parse_toml_text(decode((folder / "pyproject.toml").read_bytes()))["project"]["name"])
    except TextFileError as error:
        raise RecipeError(f"{folder / 'pyproject.toml'} {error}") from error
    except (OSError, ValueError, KeyError, TypeError):
        name = folder.resolve().name
    return re.sub(r"[^\w.-]+", "-", name, flags=re.ASCII).strip(".-")[:64] or "recipe"


def is_flower(folder: Path) -> bool:
    """Whether a recipe is another framework's app, for Flower or NVFlare, as opposed to a recipe.py."""
    return not (folder / "recipe.py").is_file()


def _walk(folder: Path, depth: int = 0) -> Iterator[Path]:
    if depth > MAX_DEPTH:
        top = folder.parents[depth - 2]
        raise RecipeError(f"{top} has folders more than {MAX_DEPTH} levels deep: move it out of the recipe")
    for path in folder.iterdir():
        if _IGNORED.fullmatch(path.name) or (path / "pyvenv.cfg").is_file():
            continue
        if path.is_symlink() or not (path.is_dir() or path.is_file()):
            raise RecipeError(f"{path} is a link or a special file, which the hash cannot cover: replace it by a copy")
        if path.is_dir():
            yield from _walk(path, depth + 1)
        else:
            yield path
