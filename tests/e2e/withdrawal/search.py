"""Searches all files of a stopped node's home for bytes, and reads the manual's list of the places that keep them."""

import re
import zipfile
from collections.abc import Iterator, Mapping
from pathlib import Path

import plyvel

PRIVACY_PAGE = Path(__file__).parents[3] / "docs" / "privacy.md"


def listed_places() -> list[str]:
    """The first column of the page's table, relative to a home."""
    table = PRIVACY_PAGE.read_text().partition("| stays in the home |")[2].partition("\n\n")[0]
    return [place for row in table.splitlines()[2:] for place in re.findall(r"`([^`]+)`", row.split("|")[1])]


def is_listed(path: str) -> bool:
    """Logs do not count: they are listed for errors that quote data, and a run without such errors must leave none."""
    places = [place for place in listed_places() if not place.startswith("run/")]
    return any(one.match(f"/{place.rstrip('/')}") for place in places for one in _lineage(path))


def _lineage(path: str) -> list[Path]:
    return [Path("/", path), *Path("/", path).parents]


def contents(home: Path) -> Iterator[tuple[str, bytes]]:
    """Each file as it is, and unpacked: the members of an .npz, and the records of a LevelDB folder."""
    for path in sorted(filter(Path.is_file, home.rglob("*"))):
        name = str(path.relative_to(home))
        yield name, name.encode() + path.read_bytes()
        if zipfile.is_zipfile(path):
            with zipfile.ZipFile(path) as archive:
                yield from ((name, archive.read(member)) for member in archive.namelist())
    for folder in [path.parent for path in home.rglob("CURRENT")]:
        with plyvel.DB(str(folder)) as database:
            yield str(folder.relative_to(home)), b"".join(key + value for key, value in database)


def search(home: Path, marks: Mapping[str, bytes]) -> set[tuple[str, str]]:
    """The pairs of a mark's name and a file that has it."""
    return {(name, file) for file, content in contents(home) for name, mark in marks.items() if mark in content}
