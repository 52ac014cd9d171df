"""The Python API reference lists exactly the public names, and its examples run.

The example that loads a node's model runs in tests/node/models/test_model_files.py.
"""

import importlib
import inspect
import re
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from tests.installation import ROOT

PAGE = (ROOT / "docs/reference/python-api.md").read_text(encoding="utf-8")
MODULES = ["bflnode", *sorted(f"bflnode.{path.stem}" for path in (ROOT / "package").glob("[!_]*.py"))]
_, NODE, EXPERIMENT, *_, DATASET, WEIGHTS = re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)


@pytest.mark.parametrize("name", MODULES)
def test_reference_lists_the_public_names_and_their_parameters(name: str) -> None:
    module = importlib.import_module(name)
    rows = PAGE.partition(f"| `{name}` | description |\n")[2].partition("\n\n")[0].splitlines()
    listed = dict(entry for row in rows for entry in re.findall(r"`(\w+)(?:\((.*?)\))?`", row.split("|")[1]))

    assert sorted(listed) == sorted(module.__all__)
    for member, parameters in listed.items():
        if inspect.isfunction(value := getattr(module, member)):
            assert re.findall(r"\w+", parameters) == list(inspect.signature(value).parameters), member


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A testnet and an experiment under the names that the examples use."""
    root = tmp_path_factory.mktemp("examples")
    for kind, target in (("demo", root / "net"), ("experiment", root)):
        with tarfile.open(ROOT / f"tests/compat/frozen/1/{kind}.tar.xz") as archive:
            archive.extractall(target)
    (root / "results").rename(root / "digits")
    return root


@pytest.mark.parametrize("example", [NODE, EXPERIMENT, DATASET, WEIGHTS], ids=["node", "runs", "dataset", "weights"])
def test_example_prints_its_documented_output(example: str, folder: Path, monkeypatch, capsys) -> None:
    monkeypatch.chdir(folder)
    exec(example, {})  # noqa: S102 - the manual's own code

    assert capsys.readouterr().out == example.partition("# prints: ")[2]


@pytest.mark.slow
def test_client_datasets_and_studies_import_without_torch() -> None:
    script = "import sys, bflnode.client, bflnode.datasets, bflnode.studies; sys.exit('torch' in sys.modules)"

    assert subprocess.run([sys.executable, "-P", "-c", script], check=False).returncode == 0
