"""The architecture page lists every file and folder that a home can have."""

import re
import tarfile
from fnmatch import fnmatch
from pathlib import Path

import pytest

from bflnode.node.config.home_layout import HomeLayout

ROOT = Path(__file__).parents[3]
SECTION = (ROOT / "docs/internals/architecture.md").read_text("utf-8").partition("## Home directory layout")[2]
LISTED = re.findall(r"^(\S+?)/?(?: |$)", SECTION.split("```")[1], re.MULTILINE)
HOME = HomeLayout(Path("home"))

DERIVED_PATH = re.compile(r"""(?:home|signer)\.(\w+)((?:\.parent|\.absolute\(\)|\.with_name\("[^"]+"\)| / "[^"]+")+)""")
"""Source text such as `home.held.with_name("objections")`."""


def unlisted(paths):
    """The entries of the home, its config/ and its data/ that the page lacks."""
    entries = {"/".join(path.parts[: 2 if path.parts[0] in ("config", "data") else 1]) for path in paths if path.parts}
    return {entry for entry in entries - {"config", "data"} if not any(fnmatch(entry, name) for name in LISTED)}


def test_every_path_of_the_layout_is_listed():
    values = [getattr(HOME, name) for name in dir(HOME) if not name.startswith("_")]

    assert unlisted(path.relative_to(HOME.root) for path in values if isinstance(path, Path)) == set()


def test_every_path_that_other_modules_derive_from_it_is_listed():
    source = "".join(file.read_text("utf-8") for file in (ROOT / "node").rglob("*.py"))
    paths = [
        eval(f"home.{name}{steps.replace('.absolute()', '')}", {"home": HOME})
        for name, steps in DERIVED_PATH.findall(source)
        if hasattr(HOME, name)
    ]

    assert HOME.root / "data/objections" in paths
    assert unlisted(path.relative_to(HOME.root) for path in paths if path.is_relative_to(HOME.root)) == set()


@pytest.mark.parametrize("kind", ["invited", "notebook", "repeating"])
def test_every_entry_of_a_released_home_is_listed(kind):
    with tarfile.open(ROOT / f"tests/compat/frozen/7/{kind}.tar.xz") as archive:
        paths = [Path(name) for name in archive.getnames()]
    homes = [path.parents[1] for path in paths if path.match("config/config.toml")]

    assert homes
    assert unlisted(path.relative_to(home) for home in homes for path in paths if path.is_relative_to(home)) == set()
