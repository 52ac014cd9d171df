"""Static checks of the image, the chart and the bundle; `make deployment` runs them for real."""

import json
import re
import runpy
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from bflnode.fl.encoders import STORE_VARIABLE
from bflnode.fl.encoders.cache import CACHE_VARIABLE
from bflnode.fl.recipes.sandbox import DOCKER_OPTIONS
from bflnode.node.config.settings import Configuration

ROOT = Path(__file__).parents[2]
CHART = ROOT / "contrib/helm/bflnode"
DOCKERFILE = (ROOT / "contrib/docker/Dockerfile").read_text()
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
list_requirements = runpy.run_path(str(ROOT / "contrib/list_requirements.py"))["list_requirements"]


def test_a_variant_has_its_extras_and_the_validator_no_torch():
    def names(extras, validator_only):
        return {re.split(r"[<>=\[]", line)[0] for line in list_requirements(extras, validator_only=validator_only)}

    assert names("dicom, stats", False) - names("", False) == {"pydicom", "pyreadstat"}
    assert names("dicom", True) - names("", True) == {"pydicom"}
    assert {"torch", "torchvision"} <= names("", False) - names("", True)


@pytest.mark.parametrize(("extra", "message"), [("dicon", "unknown extra 'dicon'"), ("encoders", "needs torch")])
def test_the_bundle_refuses_an_extra_before_it_downloads_anything(tmp_path, extra, message):
    options = ("--validator-only", "--extras", extra, "--output", tmp_path)
    command = [sys.executable, ROOT / "contrib/offline/build.py", *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr.count("\n"), list(tmp_path.iterdir())) == (1, 1, [])
    assert message in done.stderr


def test_the_image_and_the_chart_keep_all_state_in_one_volume():
    (volume,) = re.findall(r"(?m)^VOLUME (\S+)", DOCKERFILE)
    variables = dict(re.findall(r"(\w+)=(/\S+)", DOCKERFILE))
    for name in ("BFLNODE_HOME", STORE_VARIABLE, CACHE_VARIABLE):
        assert Path(variables[name]).is_relative_to(volume)
    assert f"{{name: home, mountPath: {volume}}}" in (CHART / "templates/_helpers.tpl").read_text()


@pytest.mark.parametrize("name", ["README.md", "docs/how-to/installation.md", "contrib/docker/Dockerfile"])
def test_each_installation_has_the_recipe_sandbox(name):
    assert "bubblewrap" in re.findall(r"apt(?:-get)? install .*", (ROOT / name).read_text())[-1]


def test_the_guide_starts_a_container_with_the_options_that_the_sandbox_asks_for():
    assert DOCKER_OPTIONS in (ROOT / "docs/how-to/deployment.md").read_text()


def test_the_image_and_the_bundle_take_all_source_folders():
    folders = set(PROJECT["tool"]["setuptools"]["package-dir"].values())
    assert {f"!{name}" for name in folders} <= set(
        (ROOT / "contrib/docker/Dockerfile.dockerignore").read_text().split()
    )
    assert set(runpy.run_path(str(ROOT / "contrib/offline/build.py"))["SOURCE_FOLDERS"]) == folders


def test_the_chart_knows_this_version_and_its_settings():
    assert f"appVersion: {PROJECT['project']['version']}\n" in (CHART / "Chart.yaml").read_text()
    schema = json.loads((CHART / "values.schema.json").read_text())["properties"]
    assert set(schema["settings"]["properties"]) == set(Configuration.model_fields)
    assert set(re.findall(r"(?m)^(\w+):", (CHART / "values.yaml").read_text())) == set(schema) - {"global"}
