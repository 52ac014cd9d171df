"""Caches of links in the real sandbox: Hugging Face models, and environments of uv."""

import subprocess
import sys
import venv

import pytest

from bflnode.fl.recipes.installation import Sandbox
from bflnode.fl.recipes.sandbox import sandboxed_python
from tests.contrib.test_recipe_sandbox import skip_without_bubblewrap

pytestmark = pytest.mark.slow

COMMIT = "a" * 40


def printed(folder, code, readable=(), python=sys.executable):
    skip_without_bubblewrap()
    work, variables = folder / "work", {"HOME": str(folder / "service")}
    work.mkdir(exist_ok=True)
    sandbox = Sandbox(tuple(map(str, readable)))
    command = sandboxed_python(sandbox, str(python), variables, work=work, state=work, data=None, has_gpu=False)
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
