"""A site's data stays out of a recipe, and out of the files that carry one."""

import json
import pickle
import random
import shutil
from contextlib import nullcontext

import pytest

from bflnode.fl.data.manifest import recipe_architecture
from bflnode.fl.recipes.carried_code import carried_files, packed_code
from bflnode.fl.recipes.folder import recipe_digest, stored_digest, stored_files
from bflnode.fl.recipes.in_process import imported_recipe
from bflnode.fl.recipes.installation import RecipeError
from bflnode.node.diagnosis.data_faults import data_faults
from bflnode.node.ingest.recipes import RecipeStore
from tests.fl.recipes.tiny import tiny_recipe, write_files
from tests.node.command_line import complaint, run

from .sites import Site


@pytest.fixture
def site(tmp_path):
    site = Site(tmp_path)
    (tiny_recipe(tmp_path / "project", features=2, classes=2) / "data").mkdir()
    shutil.copy(site.home.shard, tmp_path / "project/data/data.npz")
    site.command("data", "add", "scans", f"folder:{tmp_path / 'project/data'}", "--privacy", "optional")
    return site


def add(site, folder, *options):
    return site.command("recipe", "add", folder, "--data", "scans", "--samples", 9, "--no-sandbox", *options)


def test_a_dataset_beside_the_code_is_neither_installed_nor_packed(site):
    folder = site.folder / "project"
    approval = add(site, folder)
    assert stored_files(site.folder / approval["folder"]) == ["recipe.py"]
    assert list(carried_files(packed_code(folder, approval["digest"]), approval["digest"])) == ["recipe.py"]


def test_a_registered_dataset_is_refused_although_the_recipe_names_it(site):
    folder = write_files(site.folder / "project", {"bflnode.toml": "files = ['data']"})
    (site.folder / "task.toml").write_text('name = "next"\nrecipe = "project"\nreward = 0.1\nparticipants = 1\n')
    for words in (("recipe", "add", folder, "--validate"), ("task", "publish", site.folder / "task.toml", "--dry-run")):
        assert "data/data.npz belongs to a registered dataset" in complaint(run(*words, "--home", site.home.root), 1)


def test_a_recipe_of_an_earlier_release_stays_whole_and_is_never_embedded(site):
    folder = site.folder / "project"
    old = stored_digest(folder)
    assert old != recipe_digest(folder)
    copy = site.folder / add(site, folder, "--hash", old[:12])["folder"]
    assert add(site, copy)["digest"] == old
    assert [(one["digest"], one["is_intact"]) for one in site.command("recipe", "list")] == [(old, True)]
    assert [fault for fault in data_faults(site.home) if fault.kind == "recipe"] == []
    with pytest.raises(RecipeError, match=r"may hold data \(data/data.npz\).*--no-code"):
        packed_code(copy, old)


def test_a_pickle_does_not_take_the_data_of_such_a_recipe(tmp_path):
    write_files(tmp_path, {"recipe.py": "class Net:\n    pass\n", "patients.csv": "secret"})
    with imported_recipe(tmp_path, recipe_digest(tmp_path)) as new:
        pass
    with imported_recipe(tmp_path, stored_digest(tmp_path)) as old:
        pass
    assert b"secret" not in pickle.dumps(new.Net())
    with pytest.raises(pickle.PicklingError, match=r"patients\.csv"):
        pickle.dumps(old.Net())


def table(separator, encoding="utf-8"):
    rows = [("age", "ill"), *((str(age), "no") for age in range(20, 40))]
    return "\n".join(map(separator.join, rows)).encode(encoding)


@pytest.mark.parametrize(
    ("name", "content", "is_data"),
    [
        ("patients.CSV", b"", True),
        ("north.parquet", b"", True),
        ("shard.npz", b"", True),
        ("scans/ill/1.png", b"", True),
        ("scans/IM0001", bytes(128) + b"DICM", True),
        ("export.txt", table("\t", "utf-16"), True),
        ("export.txt", table(" "), True),
        ("export.2026", table(";"), True),
        ("vocabulary.txt", b"the\n,\n;\nof\n" * 20, False),
        ("base/README.md", table(" | "), False),
        ("config.json", json.dumps(dict.fromkeys(range(50), 1), indent=1).encode(), False),
        ("base.safetensors", random.Random(0).randbytes(10**5), False),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_named_data_enters_neither_a_model_file_nor_a_pickle_although_no_home_knows_it(
    tmp_path, name, content, is_data
):
    write_files(tmp_path, {"recipe.py": "class Net:\n    pass\n", "bflnode.toml": "files = ['*']", name: ""})
    (tmp_path / name).write_bytes(content)
    with imported_recipe(tmp_path, digest := recipe_digest(tmp_path)) as code:
        pass
    for embed in (lambda: packed_code(tmp_path, digest).encode(), lambda: pickle.dumps(code.Net())):
        with pytest.raises(Exception, match=rf"may hold data \({name}\)") if is_data else nullcontext():
            assert name.encode() in embed()


@pytest.mark.slow
def test_a_check_names_the_needed_file_that_is_left_out(site):
    folder = write_files(site.folder / "project", {"words.txt": ""})
    with (folder / "recipe.py").open("a") as file:
        file.write("open('words' + '.txt')\n")
    words = ("recipe", "check", folder, "--data", "scans", "--home", site.home.root)
    assert "does not include words.txt. List what its code needs under `files`" in run(*words).output
    (folder / "bflnode.toml").write_text("files = ['words.txt']")
    assert "bflnode.toml, recipe.py, words.txt" in run(*words).output


def test_the_source_of_a_registered_dataset_is_refused_under_any_name(site):
    folder = site.folder / "project"
    shutil.copy(site.home.shard, source := site.folder / "export.npz")
    shutil.copy(source, folder / "weights.bin")
    write_files(folder, {"bflnode.toml": "files = ['weights.bin']"})
    digest = add(site, folder)["digest"]
    site.command("data", "add", "export", source)

    refusal = complaint(run("recipe", "add", folder, "--validate", "--home", site.home.root), 1)

    assert "weights.bin belongs to a registered dataset" in refusal
    store = RecipeStore(site.home)
    installed = store.place(recipe_architecture(digest)) / "code"
    with pytest.raises(RecipeError, match=r"weights\.bin belongs"):
        store.require_no_dataset(installed)
    site.command("data", "remove", "export")
    store.require_no_dataset(installed)
