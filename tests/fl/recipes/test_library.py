"""The library that a recipe's process imports."""

import py_compile
import zipimport

from bflnode.fl.recipes.runner import library


def test_only_current_bytecode_is_packed(tmp_path, monkeypatch):
    monkeypatch.setattr(library, "__file__", str(tmp_path / "recipes" / "runner" / "library.py"))
    for name in ("cached", "edited"):
        (tmp_path / f"{name}.py").write_text("VALUE = 1")
        py_compile.compile(tmp_path / f"{name}.py", invalidation_mode=py_compile.PycInvalidationMode.TIMESTAMP)
    for name in ("edited", "new"):
        (tmp_path / f"{name}.py").write_text("VALUE = 22")
    (tmp_path / "library.zip").write_bytes(library.packed_library.__wrapped__())
    importer = zipimport.zipimporter(f"{tmp_path}/library.zip/bflnode/fl")
    assert [importer.get_code(name).co_consts[0] for name in ("cached", "edited", "new")] == [1, 22, 22]
    assert importer.get_filename("cached").endswith(".pyc")
