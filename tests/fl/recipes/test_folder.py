"""The hash covers exactly the files that a recipe runs with."""

import hashlib
import os

import pytest

from bflnode.fl.recipes import RecipeError
from bflnode.fl.recipes.folder import (
    MAX_BYTES,
    MAX_DEPTH,
    hash_mismatch,
    left_out_note,
    recipe_digest,
    recipe_files,
    recipe_name,
    stored_digest,
    stored_files,
)
from tests.fl.recipes.tiny import write_files


def test_hash_is_over_sorted_names_and_contents(tmp_path):
    write_files(tmp_path, {"recipe.py": "b", "lib/a.py": "a"})
    a, b = (hashlib.sha256(content).digest() for content in (b"a", b"b"))
    expected = hashlib.sha256(b"bflnode recipe\0lib/a.py\0" + a + b"recipe.py\0" + b)
    assert recipe_digest(tmp_path) == expected.hexdigest()


@pytest.mark.parametrize(
    ("changes", "cause"),
    [
        ({"recipe.py": b"a\r\n"}, "the line ends of recipe.py are CRLF, and the requester's are LF"),
        ({"run.py": b"b\n"}, "the line ends of run.py are LF, and the requester's are CRLF"),
        ({"notes.py": b""}, "the requester's folder has no notes.py"),
        ({"recipe.py": b"b"}, "compare their sha256sum with recipe.py 3e23e816, run.py "),
    ],
)
def test_another_hash_is_traced_to_its_files(tmp_path, changes, cause):
    def write(files):
        for name, content in files.items():
            (tmp_path / name).write_bytes(content)

    write({"recipe.py": b"a\n", "run.py": b"b\r\n"})
    expected = recipe_digest(tmp_path)[:32]
    write(changes)
    assert cause in hash_mismatch(tmp_path, expected)


SOURCE = [
    "app/config_fed_client.json",
    "lib/kept.py",
    "meta.conf",
    "pyproject.toml",
    "recipe.py",
    "requirements-gpu.txt",
]

OTHERS = [
    *(".env", ".tools/run.py", "README.md", "analysis.ipynb", "data/train.csv", "data/labels.json", "labels.json"),
    *("base/model.safetensors", "base/.cache/token", "keys.py", "build/copy.py", "lib/local.py"),
    *("north/config/account.key", "north/config/config.toml"),
]


def project(folder):
    ignores = {".gitignore": "keys.py\nbuild/\nbase\nkept.py\n", "lib/.gitignore": "/local.py\n!kept.py\n"}
    return write_files(folder, dict.fromkeys(SOURCE + OTHERS, "") | ignores)


def test_a_recipe_is_its_source_and_settings(tmp_path):
    (tmp_path / ".gitignore").write_text("*.py")
    folder = project(tmp_path / "project")
    (folder / "scans").symlink_to(tmp_path)
    assert recipe_files(folder) == SOURCE


def test_named_files_join_it_and_its_copy_has_the_same_hash(tmp_path):
    folder = write_files(project(tmp_path / "project"), {"bflnode.toml": "files = ['base', '*.json', 'nor*']"})
    with pytest.raises(RecipeError, match=r"names 'nor\*', which matches no file"):
        recipe_files(folder)
    (folder / "bflnode.toml").write_text("files = ['base/', '*.json']")
    digest = recipe_digest(folder, copy := tmp_path / "copy")
    assert stored_files(copy) == sorted([*SOURCE, "bflnode.toml", "base/model.safetensors", "labels.json"])
    assert recipe_digest(copy) == stored_digest(copy) == digest


@pytest.mark.parametrize("files", ["'labels.json'", "['.']", "[1]", "['../project/labels.json']", "['/etc/passwd']"])
def test_only_paths_inside_the_folder_can_be_named(tmp_path, files):
    with pytest.raises(RecipeError, match=r"bflnode\.toml"):
        recipe_files(write_files(project(tmp_path / "project"), {"bflnode.toml": f"files = {files}"}))


def test_the_hash_of_an_earlier_release_still_means_the_whole_folder(tmp_path):
    folder = write_files(tmp_path / "old", {"recipe.py": "b", "lib/.hidden": "a"})
    a, b = (hashlib.sha256(content).digest() for content in (b"a", b"b"))
    old = hashlib.sha256(b"bflnode recipe\0lib/.hidden\0" + a + b"recipe.py\0" + b).hexdigest()
    assert recipe_digest(folder, tmp_path / "copy", old[:12]) == stored_digest(tmp_path / "copy") == old
    assert recipe_files(folder, recipe_digest(folder)) == recipe_files(folder, "0" * 12) == ["recipe.py"]


def test_a_left_out_file_is_named_if_the_source_or_an_error_has_it(tmp_path):
    folder = project(tmp_path)
    assert left_out_note(folder) == ""
    (folder / "recipe.py").write_text("from_pretrained('./base'), open(HERE / 'labels.json'), 'lib/kept.py'")
    assert left_out_note(folder).startswith("the recipe does not include base, labels.json. ")
    assert "include lib/local.py. " in left_out_note(folder, "No module named 'lib.local'")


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
        (lambda folder: (folder / "base").symlink_to("."), "is a link"),
        (lambda folder: os.mkfifo(folder / "pipe.py"), "special file"),
        (lambda folder: os.truncate(folder / "recipe.py", MAX_BYTES + 1), "move data"),
        (lambda folder: (folder / "recipe.py").unlink(), "neither a recipe.py"),
    ],
)
def test_unsuitable_folder_is_refused(tmp_path, spoil, message):
    spoil(write_files(tmp_path, {"recipe.py": "", "bflnode.toml": "files = ['base']"}))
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
