"""A recipe's files: which belong to it, their hash, and copies of exactly the hashed bytes.

A recipe is its source and settings, and the further files that it names. Up to release 0.13.0 it was its whole folder,
and a hash from then still stands for that.

A recipe always runs from such a copy. So a file outside the hash, such as cached bytecode, is never imported, and a
file that the recipe writes does not change the approved folder.
"""

import hashlib
import os
import re
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from fnmatch import fnmatchcase
from functools import cache, partial
from itertools import chain, islice, repeat
from pathlib import Path
from typing import Any

from bflnode.fl.data.samples import printable
from bflnode.fl.support.text_file import TextFileError, decode, parse_toml_text

from .installation import RecipeError
from .settings import SETTINGS_FILE, named_files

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

_SOURCE = re.compile(r".*\.(py|toml)|requirements.*\.txt|(meta|config_fed_(client|server))\.(json|conf|ya?ml)")
"""The file names that a recipe need not name: code, settings, requirements, and the configuration of an NVFlare job."""

_HOME_MARKER = "config/account.key"
"""Marks a node's home, whose settings and installed recipes belong to no recipe around it."""

_ENTRY_FILES = ("recipe.py", "pyproject.toml", "client_app.py", "client.py", "job.py")

_CONFIGURED_JOB = (
    "is an NVFlare job with a config_fed_server file, which bflnode does not read: give the folder of the job.py that "
    "exported it. If there is none, give the job's `custom` folder, after adding a job.py with your model, Client API "
    "script and rounds. For FedAvg without filters: `from net import Net; from nvflare.app_opt.pt.recipes import "
    "FedAvgRecipe; FedAvgRecipe(model=Net(), train_script='train.py', num_rounds=5, min_clients=2).export('job')`"
)


def recipe_files(folder: Path, expected: str = "") -> list[str]:
    """Select a recipe's files, as sorted relative paths. Everything that hashes, copies or embeds a recipe uses this.

    Args:
        folder: the recipe.
        expected: the start of its hash, if that is known. If only the whole folder has it, all files are selected.

    Raises:
        RecipeError: the folder is not a recipe, is too large, or has a link or a special file among these files.
    """
    if expected:
        with suppress(RecipeError):
            whole = stored_files(folder)
            with suppress(RecipeError):
                selected = recipe_files(folder)
                if selected == whole or _digest(_contents(folder, selected)).startswith(expected):
                    return selected
            if _digest(_contents(folder, whole)).startswith(expected):
                return whole
    patterns = named_files(folder)
    names = _listed(folder, partial(_is_selected, folder, patterns, cache(_ignore_rules)))
    for pattern in patterns:
        if not any(_is_named(Path(name), pattern) for name in names):
            raise RecipeError(f"{folder / SETTINGS_FILE} names {pattern!r}, which matches no file: correct that")
    return names


def stored_files(folder: Path) -> list[str]:
    """All files in a copy of a recipe, which has had its selection; raises as `recipe_files`."""
    return _listed(folder, lambda _: True)


def is_source(name: str) -> bool:
    """Whether a relative path is of a kind that a recipe need not name."""
    return bool(_SOURCE.fullmatch(name.rpartition("/")[2]))


def recipe_digest(folder: Path, copy_to: Path | None = None, expected: str = "") -> str:
    """SHA-256 over the names and contents of a recipe's files; raises `RecipeError`.

    Args:
        folder: the recipe.
        copy_to: a new folder that receives the bytes that were hashed.
        expected: as for `recipe_files`.
    """
    return _digest(_contents(folder, recipe_files(folder, expected), copy_to))


def stored_digest(folder: Path) -> str:
    """The hash of `stored_files`; raises `RecipeError`."""
    return _digest(_contents(folder, stored_files(folder)))


def unselected_files(copy: Path) -> str:
    """The `file_list` of an old recipe's files that a new recipe would leave out; empty for none."""
    return file_list(sorted(set(stored_files(copy)) - set(recipe_files(copy))))


def possible_data(copy: Path) -> str:
    """The `file_list` of the files that keep a recipe's copy out of model files and pickles; empty for none.

    These are its `unselected_files`, and named files in a format for samples. The format decides because the source of
    a dataset is often unknown, as for a program's arrays or an import before release 0.14.0.
    """
    from bflnode.fl.images.data_files import is_data_file, is_text_table  # only exports need these readers

    named = (name for name in stored_files(copy) if not is_source(name))
    return unselected_files(copy) or file_list(
        [name for name in named if is_data_file(copy / name) or is_text_table(copy / name)]
    )


def left_out_note(folder: Path, output: str | None = None, expected: str = "") -> str:
    """Advice on the files and folders that are not in the recipe, although a text has their names; otherwise empty.

    Args:
        folder: the recipe.
        output: what a failed call has printed; by default the text is the recipe's Python source.
        expected: as for `recipe_files`.
    """
    names = recipe_files(folder, expected)
    kept = {Path(), *(part for name in names for part in (Path(name), *Path(name).parents))}
    if output is None:
        output = "\n".join((folder / name).read_text("utf-8", "replace") for name in names if name.endswith(".py"))
    words = set(re.findall(r"""(?<=['"/.])(?=([^'"/\s]+)['"/])""", output))
    entries = (path.relative_to(folder) for parent in kept for path in (folder / parent).glob("*"))
    needed = [str(path) for path in entries if path not in kept and path.name.removesuffix(".py") in words]
    needed = sorted(name for name in needed if not _IGNORED.fullmatch(Path(name).name))
    if not needed:
        return ""
    return (
        f"the recipe does not include {file_list(needed)}. List what its code needs under `files` in "
        f"{SETTINGS_FILE}, but never a site's data"
    )


def hash_mismatch(folder: Path, expected: str) -> str:
    """Why a folder may not have the hash that starts with `expected`, and the next step; raises `RecipeError`.

    A task has only the hash of all files. So this tries the usual accidents of a copy: other line ends, and one more
    file. Otherwise it lists each file's hash, for the owner to compare with the requester's.
    """
    files = dict(_contents(folder, recipe_files(folder)))
    texts = {name: content.replace(b"\r\n", b"\n") for name, content in files.items() if b"\0" not in content}
    for found, wanted, ending in (("CRLF", "LF", b"\n"), ("LF", "CRLF", b"\r\n")):
        converted = {name: new for name, text in texts.items() if (new := text.replace(b"\n", ending)) != files[name]}
        for changed in (converted, *({name: converted[name]} for name in list(converted)[:MAX_NAMED_FILES])):
            if changed and _digest((files | changed).items()).startswith(expected):
                return (
                    f"the line ends of {file_list(changed)} are {found}, and the requester's are {wanted}. "
                    "Convert them, or copy the files again in an archive"
                )
    for name in list(files)[:MAX_NAMED_FILES]:
        if _digest(one for one in files.items() if one[0] != name).startswith(expected):
            return f"the requester's folder has no {file_list([name])}. Move it out"
    hashes = [f"{name} {hashlib.sha256(content).hexdigest()[:8]}" for name, content in files.items()]
    return (
        f"get the requester's exact files. To find those that differ, compare their sha256sum with {file_list(hashes)}"
    )


def file_list(names: Collection[str]) -> str:
    """The first names, for a message."""
    return ", ".join(map(printable, list(names)[:MAX_NAMED_FILES])) + ", …" * (len(names) > MAX_NAMED_FILES)


def _digest(files: Iterable[tuple[str, bytes]]) -> str:
    digest = hashlib.sha256(b"bflnode recipe\0")
    for name, content in files:
        digest.update(os.fsencode(name) + b"\0" + hashlib.sha256(content).digest())
    return digest.hexdigest()


def _contents(folder: Path, names: Iterable[str], copy_to: Path | None = None) -> Iterator[tuple[str, bytes]]:
    for name in names:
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


def _listed(folder: Path, is_wanted: Callable[[Path], bool]) -> list[str]:
    try:
        paths = list(islice(_walk(folder, is_wanted), MAX_FILES + 1))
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


def _walk(folder: Path, is_wanted: Callable[[Path], bool], depth: int = 0) -> Iterator[Path]:
    if depth > MAX_DEPTH:
        top = folder.parents[depth - 2]
        raise RecipeError(f"{top} has folders more than {MAX_DEPTH} levels deep: move it out of the recipe")
    for path in folder.iterdir():
        if _IGNORED.fullmatch(path.name) or (path / "pyvenv.cfg").is_file() or not is_wanted(path):
            continue
        if path.is_symlink() or not (path.is_dir() or path.is_file()):
            raise RecipeError(f"{path} is a link or a special file, which the hash cannot cover: replace it by a copy")
        if path.is_dir():
            yield from _walk(path, is_wanted, depth + 1)
        else:
            yield path


def _is_selected(folder: Path, patterns: tuple[str, ...], rules_of: Callable[[Path], Any], path: Path) -> bool:
    """Whether a file belongs to a new recipe, or a folder may contain such a file."""
    name = path.relative_to(folder)
    is_folder = path.is_dir()
    if is_folder and os.path.lexists(path / _HOME_MARKER):
        return False
    if str(name) in (*_ENTRY_FILES, SETTINGS_FILE) or any(_is_named(name, one, is_folder) for one in patterns):
        return True
    if any(part.startswith(".") for part in name.parts):
        return False
    if not (is_source(path.name) or (is_folder and not path.is_symlink())):
        return False
    for parent in name.parents:  # the nearest .gitignore that has a rule decides
        if (rules := rules_of(folder / parent)) is not None:
            relative = name.relative_to(parent).as_posix()
            if (is_ignored := rules.check_file(f"{relative}/" if is_folder else relative).include) is not None:
                return not is_ignored
    return True


def _is_named(name: Path, pattern: str, may_lead_there: bool = False) -> bool:
    """Whether a shell pattern matches a path or one of its folders. As in a shell, hidden names need their dot."""
    wanted = Path(pattern).parts
    pairs = zip(name.parts, chain(wanted, repeat("*")), strict=False)
    is_match = all(fnmatchcase(part, glob) and part.startswith(".") == glob.startswith(".") for part, glob in pairs)
    return is_match and (may_lead_there or len(name.parts) >= len(wanted))


def _ignore_rules(folder: Path) -> Any:
    """The rules of a folder's own .gitignore, if it has one. Others would make the hash depend on the machine."""
    file = folder / ".gitignore"
    if not file.is_file():
        return None
    from pathspec import GitIgnoreSpec  # a recipe's environment need not have it

    try:
        return GitIgnoreSpec.from_lines(file.read_text("utf-8-sig", "replace").splitlines())
    except (ValueError, re.error) as error:
        raise RecipeError(f"{file} has an invalid line ({error}): correct it") from error
