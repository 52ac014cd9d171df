"""A torch that is installed but fails to import, as PyPI's does without its Nvidia libraries."""

import os
import subprocess
import sys

import pytest

import bflnode
from tests.fl.models.gam_models import schema_of
from tests.fl.serving.table_files import COLUMNS, write_model, write_table

pytestmark = pytest.mark.slow

PROGRAM = """
import bflnode
model = bflnode.load_model("gam.safetensors")
print(type(model).__name__, model.predict_proba("new.csv")[0, 0])
bflnode.load_model("mlp.safetensors")
"""


@pytest.fixture
def python(tmp_path):
    schema = schema_of(2, COLUMNS)
    for name in "gam", "mlp":
        write_model(tmp_path / f"{name}.safetensors", name, schema)
    write_table(tmp_path / "new.csv", 20, is_tidy=True)
    (tmp_path / "site" / "torch").mkdir(parents=True)

    def run(error, *arguments):
        (tmp_path / "site" / "torch" / "__init__.py").write_text(f"raise {error}('no libcudnn.so.9')")
        environment = os.environ | {"PYTHONPATH": str(tmp_path / "site")}
        command = [sys.executable, "-P", *arguments]
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    return run


@pytest.mark.parametrize("error", ["ImportError", "OSError"])
def test_a_table_model_loads_with_a_warning_and_a_network_names_the_cause(python, tmp_path, error):
    done = python(error, "-c", PROGRAM)

    kind, probability = done.stdout.split()
    expected = bflnode.load_model(tmp_path / "gam.safetensors").predict_proba(tmp_path / "new.csv")[0, 0]
    assert (kind, float(probability)) == ("TableModel", pytest.approx(expected, abs=1e-5))
    cause = "torch, which is installed but fails to import (no libcudnn.so.9)"
    assert f"loaded without {cause}" in done.stderr
    assert f"ImportError: this mlp model needs {cause}" in done.stderr


def test_the_command_predicts_or_names_the_cause(python):
    gam, mlp = (
        python("ImportError", "-m", "bflnode.node.cli", "model", "predict", "new.csv", "--model", f"{name}.safetensors")
        for name in ("gam", "mlp")
    )
    assert gam.returncode == 0, gam.stderr
    assert (mlp.returncode, "needs torch, which is installed but fails to import" in mlp.stderr) == (1, True)
