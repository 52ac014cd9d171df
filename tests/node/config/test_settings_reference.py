"""The configuration reference lists every setting with its default, and every environment variable."""

import re
import tomllib
from pathlib import Path

from bflnode.node.config.settings import Configuration

ROOT = Path(__file__).parents[3]
PAGE = (ROOT / "docs" / "reference/configuration.md").read_text(encoding="utf-8")


def test_every_setting_is_listed_with_its_default() -> None:
    rows = re.findall(r"^\| `([a-z0-9_.]+)` \| `([^`]+)` \|", PAGE, flags=re.MULTILINE)
    listed = tomllib.loads("\n".join(f"{name} = {default}" for name, default in rows))

    assert listed == Configuration.model_construct().model_dump(mode="json")


def test_every_environment_variable_is_listed() -> None:
    files = [file for package in ("node", "fl", "storage", "package") for file in (ROOT / package).rglob("*.py")]
    named = {name for file in files for name in re.findall(r'"(BFLNODE_\w+)"', file.read_text(encoding="utf-8"))}
    listed = set(re.findall(r"^\| `(BFLNODE_\w+)` \|", PAGE, flags=re.MULTILINE))

    assert listed == {name for name in named if "__" not in name}
