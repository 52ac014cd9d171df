"""With only the packages of `make install-small`, a table's model file predicts as it does with torch."""

import json
import shutil
from itertools import product
from math import isclose

import pytest

from bflnode.fl.data.class_rates import ClassRates
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.model_file import ModelDescription
from bflnode.fl.tensors.weights import serialize
from bflnode.node.models.model_files import content_id, with_description
from tests.compat.archives import unpack
from tests.e2e import table_model_calls
from tests.fl.models.gam_models import schema_of
from tests.fl.serving.table_files import COLUMNS, random_weights, write_model, write_table
from tests.installation import install_wheel, small_requirements

pytestmark = pytest.mark.slow

KINDS = [f"results/{kind}.safetensors" for kind in ("global", "personalised", "local-only")]

RELEASED_FILES = {
    "4/studies": ["results/newton.described"],
    "5/consortium": ["results/forest.described", "results/splines.described"],
    **dict.fromkeys(("9/trial", "10/trial", "11/trial", "11/gam"), KINDS),
}

NO_TORCH = "needs torch, which is not installed: pip install torch torchvision"

REFUSALS = """
import bflnode.models as models

for call in (
    lambda: models.load_model("mlp"),
    lambda: models.load_model("images"),
    lambda: models.load_model("gam").classifier,
    lambda: models.LoadedModel,
    lambda: models.load_model("gam").classes_,
):
    try:
        call()
    except (AttributeError, ImportError) as error:
        print(error)
"""


@pytest.fixture(scope="module")
def small(wheel, tmp_path_factory):
    return install_wheel(wheel, tmp_path_factory.mktemp("small"), small_requirements())


def write_without_schema(path, name):
    network = architecture(name)
    weights = serialize(random_weights(network, None))
    path.write_bytes(with_description(weights, ModelDescription(content_id(weights), name, ("a", "b"))))


def leaves(value, path=""):
    if not isinstance(value, dict | list):
        return {path: value}
    items = value.items() if isinstance(value, dict) else enumerate(value)
    return {place: leaf for key, inner in items for place, leaf in leaves(inner, f"{path}/{key}").items()}


def is_same(found, expected):
    """The module computes in float32."""
    return isclose(found, expected, rel_tol=1e-5, abs_tol=1e-4) if isinstance(expected, float) else found == expected


def test_files_of_every_kind_and_release_predict_as_with_torch(small, tmp_path):
    for archive, files in RELEASED_FILES.items():
        folder = unpack(archive, tmp_path / archive)
        for file in files:
            shutil.copy(folder / file, tmp_path / f"{archive}-{file}.safetensors".replace("/", "-"))
    for name, classes in product(("linear", "splines", "gam", "trees"), (1, 2, 3)):
        path, rates = tmp_path / f"random-{name}-{classes}.safetensors", ClassRates.equal(3) if classes == 3 else None
        write_model(path, name, schema_of(classes, COLUMNS), class_rates=rates)
    write_without_schema(tmp_path / "arrays.safetensors", "linear/1x1x4/2")
    write_table(tmp_path / "untidy.csv", 60)

    found = json.loads(small.run("python", "-P", table_model_calls.__file__, tmp_path).stdout)

    ours, expected = leaves(found), leaves(table_model_calls.results(tmp_path))
    assert ours.keys() == expected.keys()
    assert {place: (ours[place], one) for place, one in expected.items() if not is_same(ours[place], one)} == {}
    assert all(isinstance(one["pickled"], list) for name, one in found.items() if not name.startswith("command"))


def test_what_needs_torch_says_so(small, tmp_path):
    write_model(tmp_path / "mlp", "mlp", schema_of(2, COLUMNS))
    write_model(tmp_path / "gam", "gam", schema_of(1, COLUMNS))
    write_without_schema(tmp_path / "images", "linear/1x4x4/2")
    write_table(tmp_path / "new.csv", 3, is_tidy=True)

    *lines, classes = small.run("python", "-c", REFUSALS, cwd=tmp_path).stdout.splitlines()
    refused = small.run("bflnode", "model", "predict", "new.csv", "--model", "mlp", cwd=tmp_path, exit_code=1)

    assert [line.endswith(NO_TORCH) for line in (*lines, refused.stderr.strip())] == [True] * 5
    assert classes == "only a classifier has classes"
