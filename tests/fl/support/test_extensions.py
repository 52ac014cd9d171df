"""What installed packages offer."""

import os
from pathlib import Path

import pytest

from bflnode.fl.support.extensions import entry_points


def test_a_package_that_was_installed_since_the_last_look_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(os.fspath(tmp_path))
    os.utime(tmp_path, (0, 0))
    assert "mine" not in entry_points("bflnode.methods").names

    package = tmp_path / "mine-1.dist-info"
    package.mkdir()
    (package / "METADATA").write_text("Metadata-Version: 2.1\nName: mine\nVersion: 1\n")
    (package / "entry_points.txt").write_text("[bflnode.methods]\nmine = mine:Mine\n")

    assert "mine" in entry_points("bflnode.methods").names
