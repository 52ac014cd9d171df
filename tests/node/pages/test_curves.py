"""`model curves`, `model importance` and the dashboard, on a stored `gam` model."""

from pathlib import Path
from xml.etree import ElementTree

import pytest

from bflnode.fl.tensors.weights import serialize
from bflnode.node.commands.training import importance
from bflnode.node.pages._curves import CurveSections
from bflnode.node.pages.site import Pages
from tests.fl.models.gam_models import COLUMNS, MARKUP, network_of, random_model, schema_of
from tests.node.command_line import complaint, read, run


@pytest.fixture
def found(tmp_path, monkeypatch):
    """A node's answer to `model`, which the commands get too."""
    schema = schema_of(2)
    monkeypatch.chdir(tmp_path)
    Path("model").write_bytes(serialize(random_model(schema)))
    Path("schema").write_bytes(schema.to_bytes())
    answer = {"id": "ab" * 32, "task": "cd" * 32, "task_name": MARKUP, "round": 10, "origin": "global model"}
    answer |= {"architecture": network_of(schema).id, "is_initial": False, "needs_code_approval": False}
    answer |= {"path": "model", "schema": "ef" * 32, "schema_path": "schema"}
    monkeypatch.setattr(importance, "find_model", lambda *_, **__: answer)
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
    Path("model").write_bytes(b"damaged")
    assert "the model cannot be read" in await page(found)
