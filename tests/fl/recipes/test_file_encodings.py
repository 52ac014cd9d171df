"""A recipe's own files are read in each encoding that an editor may save them in."""

import pytest

from bflnode.fl.recipes.folder import recipe_name
from bflnode.fl.recipes.in_process import defined_names
from bflnode.fl.recipes.settings import resolve_settings


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_toml_files_may_have_a_byte_order_mark(encoding, tmp_path):
    (tmp_path / "pyproject.toml").write_text('[project]\nname = "scans"\n', encoding)
    (tmp_path / "bflnode.toml").write_text("[settings.wide]\ndefault = true\n", encoding)

    assert (recipe_name(tmp_path), dict(resolve_settings(tmp_path, ()))) == ("scans", {"wide": True})


def test_recipe_py_is_read_in_its_declared_encoding(tmp_path):
    (tmp_path / "recipe.py").write_text("# coding: latin-1\nget_weights = 'größe'\n", "latin-1")

    assert defined_names(tmp_path) == {"get_weights"}
