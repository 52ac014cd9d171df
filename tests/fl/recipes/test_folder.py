"""The hash covers exactly the files that a recipe runs with."""

import hashlib
import os

import pytest

from bflnode.fl.recipes import RecipeError
from bflnode.fl.recipes.folder import MAX_BYTES, MAX_DEPTH, hash_mismatch, recipe_digest, recipe_name
from tests.fl.recipes.tiny import write_files


def test_hash_is_over_sorted_names_and_contents(tmp_path):
    write_files(tmp_path, {"recipe.py": "b", "lib/.hidden": "a"})
    a, b = (hashlib.sha256(content).digest() for content in (b"a", b"b"))
    expected = hashlib.sha256(b"bflnode recipe\0lib/.hidden\0" + a + b"recipe.py\0" + b)
    assert recipe_digest(tmp_path) == expected.hexdigest()


@pytest.mark.parametrize(
    ("changes", "cause"),
    [
        ({"recipe.py": b"a\r\n"}, "the line ends of recipe.py are CRLF, and the requester's are LF"),
        ({"run.bat": b"b\n"}, "the line ends of run.bat are LF, and the requester's are CRLF"),
        ({"notes.txt": b""}, "the requester's folder has no notes.txt"),
        ({"recipe.py": b"b"}, "compare their sha256sum with recipe.py 3e23e816, run.bat "),
    ],
)
def test_another_hash_is_traced_to_its_files(tmp_path, changes, cause):
    def write(files):
        for name, content in files.items():
            (tmp_path / name).write_bytes(content)

    write({"recipe.py": b"a\n", "run.bat": b"b\r\n"})
    expected = recipe_digest(tmp_path)[:32]
    write(changes)
    assert cause in hash_mismatch(tmp_path, expected)


def test_files_outside_the_hash_are_not_copied(tmp_path):
    folder = write_files(tmp_path / "code", {"recipe.py": ""})
    digest = recipe_digest(folder)
    write_files(folder, dict.fromkeys(("__pycache__/recipe.pyc", "numpy.pyc", ".git/HEAD", "env/pyvenv.cfg"), "x"))
    assert recipe_digest(folder, tmp_path / "copy") == digest
    assert [path.name for path in (tmp_path / "copy").iterdir()] == ["recipe.py"]


@pytest.mark.parametrize(
    ("spoil", "message"),
    [
        (lambda folder: (folder / "link.py").symlink_to("recipe.py"), "is a link"),
        (lambda folder: (folder / "loop").symlink_to("."), "is a link"),
        (lambda folder: os.mkfifo(folder / "pipe"), "special file"),
        (lambda folder: os.truncate(folder / "recipe.py", MAX_BYTES + 1), "move data"),
        (lambda folder: (folder / "recipe.py").unlink(), "neither a recipe.py"),
    ],
)
def test_unsuitable_folder_is_refused(tmp_path, spoil, message):
    spoil(write_files(tmp_path, {"recipe.py": ""}))
    with pytest.raises(RecipeError, match=message):
        recipe_digest(tmp_path)


def test_name_fits_a_manifest(tmp_path):
    assert [recipe_name(tmp_path / name) for name in (".my model (2)", "模型")] == ["my-model-2", "recipe"]
    assert recipe_name(write_files(tmp_path, {"pyproject.toml": "project.name = 'app'"})) == "app"


def test_folders_that_are_nested_too_deep_are_refused(tmp_path):
    write_files(tmp_path, {"recipe.py": "", "d/" * MAX_DEPTH + "x": ""})
    recipe_digest(tmp_path)
    (tmp_path / ("d/" * (MAX_DEPTH + 1))).mkdir()
    with pytest.raises(RecipeError, match=f"{tmp_path}/d has folders more than 64 levels deep"):
        recipe_digest(tmp_path)


@pytest.mark.parametrize("text", ["a." * 20_000 + "a = 1", "a = " + "[" * 20_000])
def test_a_deeply_nested_project_file_is_refused(tmp_path, text):
    write_files(tmp_path, {"pyproject.toml": text})
    with pytest.raises(RecipeError, match=r"pyproject\.toml has"):
        recipe_name(tmp_path)
