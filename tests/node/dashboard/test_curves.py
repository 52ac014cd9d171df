"""`model curves`, `model importance` and the dashboard, on a stored `gam` model."""

import re
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import numpy as np
import pytest

import bflnode
from bflnode.fl.tables.schemas.columns import CategoryColumn
from bflnode.fl.tensors.weights import serialize
from bflnode.node.cli.training import inspected_model
from bflnode.node.dashboard.curves import CurveSections
from bflnode.node.dashboard.public_pages import Pages
from bflnode.node.models.model_files import content_id
from tests.fl.models.gam_models import (
    COLUMNS,
    MARKUP,
    described,
    network_of,
    random_model,
    schema_of,
    untidy_values,
    with_linear_terms,
)
from tests.fl.serving.table_files import write_model
from tests.installation import ROOT
from tests.node.command_line import complaint, read, run
from tests.node.reports.test_gam_figures import on_scale


@pytest.fixture
def found(tmp_path, monkeypatch):
    """A node's answer to `model`, which the commands get too."""
    schema = schema_of(2)
    monkeypatch.chdir(tmp_path)
    Path("model").write_bytes(serialize(random_model(schema)))
    Path("schema").write_bytes(schema.to_bytes())
    answer = {"id": content_id(Path("model").read_bytes()), "task": "cd" * 32, "task_number": 0}
    answer |= {"task_name": MARKUP, "round": 10, "origin": "global model"}
    answer |= {"architecture": network_of(schema).id, "is_initial": False, "needs_code_approval": False}
    answer |= {"path": "model", "schema": "ef" * 32, "schema_path": "schema", "input_version": 1}
    answer |= {"omits_class_rates": False, "is_private": False, "is_finished": True}
    monkeypatch.setattr(inspected_model, "find_model", lambda *_, **__: answer)
    return answer


async def page(found):
    section = await CurveSections().of(found)
    return Pages(None)._templates.get_template("curves.html").render(curves=section, found={"number": 0})


def test_importance_lists_columns_and_pairs(found):
    terms = read("model", "importance")["terms"]
    assert sorted(len(term["columns"]) for term in terms) == [1] * len(COLUMNS) + [2] * 20
    assert [term["importance"] for term in terms] == sorted((term["importance"] for term in terms), reverse=True)
    assert "age \N{MULTIPLICATION SIGN} income" in run("model", "importance").stdout


def test_importance_sums_up_negligible_pairs(found):
    model = random_model(schema_of(2))
    model["pairs.cores"][2:] *= 0.001
    Path("model").write_bytes(serialize(model))
    found["id"] = content_id(Path("model").read_bytes())
    text = run("model", "importance").stdout
    assert "Negligible pairs: 18, with 0.1% of the importance in all" in text
    assert text.count("\N{MULTIPLICATION SIGN}") == 2
    assert len(read("model", "importance")["terms"]) == len(COLUMNS) + 20


def test_the_command_writes_one_figure_and_replaces_it_only_by_force(found):
    assert len(read("model", "curves")["curves"]) == len(COLUMNS)
    assert not Path("curves.svg").exists()
    assert run("model", "curves").stdout.startswith("wrote curves.svg: 8 of 8 curves, and 6 of 20 pairs")
    assert "--force" in complaint(run("model", "curves"), 1)
    assert "1 of 8 curves, and 3 of 20 pairs" in run("model", "curves", "--force", "--column", "only").stdout
    assert ElementTree.parse("curves.svg").getroot()[0].text == f"Curves of task {MARKUP}"


def test_an_unknown_column_and_another_architecture_are_refused(found):
    assert "no column 'height'" in complaint(run("model", "curves", "--column", "height"), 1)
    found["architecture"] = "linear/1x1x9/2"
    assert 'needs architecture = "gam"' in complaint(run("model", "curves"), 1)
    assert 'needs architecture = "trees" or "gam"' in complaint(run("model", "importance"), 1)


async def test_the_page_draws_each_column_and_keeps_names_as_text(found):
    root = ElementTree.fromstring(f"<main>{await page(found)}</main>")
    names = [figure.get("aria-label") for figure in root.iter("figure")]
    assert (set(names[:-6]), len(names)) == ({column.name for column in COLUMNS}, len(COLUMNS) + 6)
    assert not [one for one in root.iter() if "script" in one.tag]
    assert "They are not causal effects" in "".join(root.itertext())


async def test_the_page_says_why_it_has_no_figures(found):
    assert await CurveSections().of(found | {"is_initial": True}) is None
    assert "not on this node" in await page(found | {"path": None})
    assert "start the node, which will fetch it" in await page(found | {"schema_path": None})
    Path("model").write_bytes(Path("model").read_bytes()[:-1] + b"\x01")
    assert "its file is damaged" in await page(found)


@pytest.fixture
def no_home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BFLNODE_HOME", "nowhere")


@pytest.mark.usefixtures("no_home")
@pytest.mark.parametrize("is_personalised", [False, True])
@pytest.mark.parametrize("classes", [1, 2, 3])
def test_the_manuals_code_reproduces_predictions_from_a_files_json(classes, is_personalised):
    schema = schema_of(classes, (*COLUMNS, CategoryColumn(name="ward", levels=("a", "b", "other"), missing=("c",))))
    model = with_linear_terms(random_model(schema)) if is_personalised else random_model(schema)
    Path("gam.safetensors").write_bytes(described(model, schema))
    Path("curves.json").write_text(run("model", "curves", "--model", "gam.safetensors", "--json").stdout)
    manual = (ROOT / "docs/reference/model-files.md").read_text().partition("## Reproducing a prediction")[2]
    exec(re.search(r"```python\n(.*?)```", manual, re.DOTALL)[1], names := {})  # noqa: S102 - the manual's example

    def cell(column, value):
        if np.isnan(value):
            return None
        if isinstance(column, CategoryColumn):
            return (*column.levels, "c" if column.missing else "unlisted")[int(value)]
        return float(round(value)) if column.unit == "date" else value

    rows = [
        {column.name: cell(column, value) for column, value in zip(schema.columns, row, strict=True)}
        for row in untidy_values(schema, 300).tolist()
    ]
    rows[0]["ward"] = "unlisted"
    dates = [row["admitted"] and np.datetime64(int(row["admitted"]), "D") for row in rows]
    table = [row | {"admitted": date} for row, date in zip(rows, dates, strict=True)]
    expected = on_scale(bflnode.load_model("gam.safetensors").outputs(table))
    found = [names["predict"](row) for row in rows]
    np.testing.assert_allclose(found, expected, atol=1e-5 * np.abs(expected).max())
    assert not Path("nowhere").exists()


@pytest.mark.usefixtures("no_home")
def test_a_file_has_the_importances_of_its_loaded_model():
    for name in "gam", "trees":
        write_model(Path(f"my {name}"), name, schema_of(2, COLUMNS[2:3]), unfinished="round 2 of 8")
        assert "round 2 of 8" in run("model", "importance", "--model", f"my {name}").stderr
    columns = read("model", "importance", "--model", "my trees")["columns"]
    assert {one["name"]: one["gain"] for one in columns} == bflnode.load_model("my trees").feature_importance()
    assert "`bflnode model curves --model 'my gam'`" in run("model", "importance", "--model", "my gam").stdout


@pytest.mark.usefixtures("no_home")
def test_an_unfit_file_or_option_is_refused_with_the_reason():
    content = write_model(Path("gam"), "gam", schema := schema_of(2)).read_bytes()
    write_model(Path("trees"), "trees", schema)
    Path("damaged").write_bytes(content[:-1] + b"x")
    Path("bare").write_bytes(serialize(random_model(schema)))
    Path("m.onnx").write_bytes(b"a graph")
    faults = {"trees": "is a trees model", "damaged": "is damaged", "bare": "has only weights", ".": "is a folder"}
    for file, fault in (faults | {"m.onnx": "is for ONNX Runtime", "absent": "No such file"}).items():
        assert fault in complaint(run("model", "curves", "--model", file), 1)
    for option, value in ("--round", 2), ("--task", 1), ("--home", "."), ("--rpc", "http://127.0.0.1:1"):
        assert f"leave out {option}" in complaint(run("model", "importance", "--model", "gam", option, value), 2)


@pytest.mark.usefixtures("no_home")
def test_inspecting_a_file_imports_no_torch():
    write_model(Path("gam"), "gam", schema_of(2))
    code = """
import sys
from bflnode.node.cli.training import curves, importance
for command in curves.model_curves, importance.model_importance:
    command(["--model", "gam"], standalone_mode=False)
sys.exit("torch" in sys.modules)
"""
    subprocess.run([sys.executable, "-c", code], check=True, capture_output=True, timeout=120)
    assert ElementTree.parse("curves.svg").getroot()[0].text == "Curves of gam"
