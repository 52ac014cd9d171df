"""Links in the real sandbox: Hugging Face models, environments of uv, and datasets."""

import subprocess
import sys
import venv

import pytest

from bflnode.fl.recipes.installation import RecipeError, Sandbox
from bflnode.fl.recipes.sandbox import sandboxed_python
from tests.contrib.test_recipe_sandbox import skip_without_bubblewrap

pytestmark = pytest.mark.slow

COMMIT = "a" * 40


def printed(folder, code, readable=(), python=sys.executable, data=None):
    skip_without_bubblewrap()
    work, variables = folder / "work", {"HOME": str(folder / "service")}
    work.mkdir(exist_ok=True)
    sandbox = Sandbox(tuple(map(str, readable)))
    command = sandboxed_python(sandbox, str(python), variables, work=work, state=work, data=data, has_gpu=False)
    return subprocess.check_output([*command, "-c", code], env=variables, text=True).split()


def lay_out(folder, files, links):
    for name in (*files, *links):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        (folder / name).write_text(text)
    for name, target in links.items():
        (folder / name).symlink_to(target)


def test_a_named_snapshot_loads_by_its_models_name_without_the_token_or_other_models(tmp_path):
    cache, model = tmp_path / "administrator", "hub/models--org--base"
    files = {"token": "made-up", "hub/blobs/ab/abc": "weights", "hub/blobs/ab/abd": "", f"{model}/refs/main": COMMIT}
    links = {
        f"{model}/snapshots/{COMMIT}/model": "../../blobs/1",
        f"{model}/blobs/1": "../../blobs/ab/abc",
        f"{model}/blobs/2": "../../../token",
    }
    lay_out(cache, files, links)
    load = "import huggingface_hub as hub; print(open(hub.hf_hub_download('org/base', 'model')).read())\n"
    look = f"import os; print(*(os.path.isfile('{cache}/' + name) for name in ('token', 'hub/blobs/ab/abd')))"

    assert printed(tmp_path, load + look, [cache / model / "snapshots" / COMMIT]) == ["weights", "False", "False"]
    assert printed(tmp_path, look, [cache]) == ["False", "True"]


def test_packages_that_uv_has_linked_can_be_imported(tmp_path):
    venv.create(tmp_path / "env", symlinks=True)
    (packages,) = (tmp_path / "env").glob("lib/*/site-packages")
    wheel, files = tmp_path / "uv/archive-v0/x", {"linked/__init__.py": "print(7)", "linked-1.dist-info/METADATA": ""}
    lay_out(wheel, files, {})
    lay_out(packages, {}, {name: wheel / name for name in files})
    assert printed(tmp_path, "import linked", python=tmp_path / "env/bin/python") == ["7"]


def test_a_dataset_is_refused_until_all_its_links_can_be_followed(tmp_path):
    files = {"scans/ill/1": "", "archive/ill/2": "", "tape/3": ""}
    links = {
        "disk": "archive",
        "scans/ill/2025": "../../disk/ill",
        "scans/again": "ill/1",
        "scans/.lock": "absent",
        "archive/ill/2024": tmp_path / "tape",
    }
    lay_out(tmp_path, files, links)
    data = tmp_path / "scans"
    walk = f"import os; print(*sorted(name for _, _, names in os.walk('{data}', followlinks=True) for name in names))"

    with pytest.raises(RecipeError, match=r"1 of the links .*scans/ill/2025 -> .*archive/ill.*--sandbox-read"):
        printed(tmp_path, walk, data=data)
    with pytest.raises(RecipeError, match="archive/ill/2024 -> "):
        printed(tmp_path, walk, [tmp_path / "archive"], data=data)
    assert printed(tmp_path, walk, [tmp_path / "archive", tmp_path / "tape"], data=data) == [".lock", *"123", "again"]
    (data / "unmounted").symlink_to(tmp_path / "archive/absent")
    with pytest.raises(RecipeError, match="scans/unmounted -> "):
        printed(tmp_path, walk, [tmp_path / "archive", tmp_path / "tape"], data=data)
