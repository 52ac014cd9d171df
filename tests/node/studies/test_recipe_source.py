"""Definitions in a notebook's cells become a recipe that runs without the notebook."""

from pathlib import Path

import pytest

from bflnode.node.config.home import Home
from bflnode.node.studies.recipe_source import recipe_text
from bflnode.node.studies.training_request import training_settings
from bflnode.studies import SettingsError
from tests.e2e.notebook import run_cell

NET = """
class Net(Base):
    def __init__(self, width: Unknown = WIDTH):
        self.sizes = [double(one) for one in (width, self.depth())]
        self.tag = xml.dom.minidom.parseString("<a/>").firstChild.tagName
"""


def notebook(*cells):
    names = {"__name__": "__main__"}
    for cell in cells:
        run_cell(cell, names)
    return names


def test_a_class_brings_its_imports_constants_and_definitions_and_nothing_else():
    names = notebook(
        "import xml.dom.minidom, os\nfrom math import floor as down\nWIDTH, SECRET, Unknown = 3, 'patient', int",
        "def double(value):\n    return 0",
        "def double(value):\n    return down(2.1 * value)",
        "class Base:\n    @staticmethod\n    def depth():\n        return 5",
        NET,
    )
    text = recipe_text({"build_model": names["Net"], "loss": names["double"]})
    recipe = notebook(text)

    assert vars(recipe["build_model"]()) == {"sizes": [6, 10], "tag": "a"}
    assert recipe["loss"](1) == 2
    assert "import xml.dom.minidom" in text
    assert not recipe.keys() & {"SECRET", "os", "Unknown"}


def test_classes_become_part_of_a_recipe_that_loads_its_own_data(tmp_path):
    names = notebook("def build(): ...", "def read(path, split): ...")
    given = {"load_data": names["read"], "classes": ("dog", "cat")}
    table, _ = training_settings(Home(tmp_path), names["build"], "", given)

    assert notebook(Path(table["recipe"], "recipe.py").read_text())["CLASSES"] == ["dog", "cat"]


def test_a_function_brings_the_variables_of_its_closure():
    names = notebook("def of(width):\n    def build():\n        return width\n    return build")

    assert notebook(recipe_text({"build_model": names["of"](7)}))["build_model"]() == 7


@pytest.mark.parametrize(
    ("cell", "message"),
    [
        ("build = lambda: 1", "which a lambda lacks"),
        ("build = object()", "give a class"),
        ("import numpy\nx = numpy.ones(2)\ndef build():\n    return x", r"variable `x` \(ndarray\)"),
        ("x = list(range(9999))\ndef build():\n    return x", "only short constants"),
        ("def build():\n    return absent", "`absent`, which is not defined"),
        ("exec('def build(): pass')", "cannot find the source code"),
        ("from tests import installation\ndef build():\n    return installation", "other sites lack your module"),
    ],
)
def test_code_that_cannot_be_copied_is_refused(cell, message):
    with pytest.raises(SettingsError, match=message):
        recipe_text({"build_model": notebook(cell)["build"]})


def test_a_library_outside_site_packages_is_imported_and_not_refused(tmp_path, monkeypatch):
    for name in ("targeted/__init__.py", "targeted-1.dist-info/RECORD"):
        (tmp_path / name).parent.mkdir()
        (tmp_path / name).write_text("targeted/__init__.py,," if "RECORD" in name else "")
    monkeypatch.syspath_prepend(tmp_path)
    build = notebook("import targeted\ndef build():\n    return targeted")["build"]

    assert "\nimport targeted\n" in recipe_text({"build_model": build})
