"""Recognise tables by their paths: single files, compressed files and folders of parts."""

import re
import zipfile
from collections.abc import Iterator
from pathlib import Path, PurePath
from urllib.parse import unquote

from bflnode.fl.support.progress import SYSTEM_NAMES

TEXT_SUFFIXES = frozenset({".csv", ".tsv", ".tab", ".psv", ".txt", ".dat", ".data"})
PARQUET_SUFFIXES = frozenset({".parquet", ".parq", ".pq"})
TABLE_SUFFIXES = (
    TEXT_SUFFIXES
    | PARQUET_SUFFIXES
    | {".xlsx", ".xlsm", ".xlsb", ".xls", ".ods", ".sav", ".zsav", ".por", ".dta", ".sas7bdat", ".xpt"}
)
COMPRESSION_SUFFIXES = frozenset({".gz", ".bz2", ".xz", ".zip"})

_DOCUMENTATION = re.compile(r"(?:readme|licen[cs]e)(?:\.txt)?|[^=]*\.(?:md|pdf|names|toml)", re.IGNORECASE)
_TEXT_PART = re.compile(r"part[-_.]?[0-9]|data_[0-9]")
"""How Spark, Arrow and DuckDB name parts. Other text files in one folder are usually different tables."""

_HIVE_NULL = "__HIVE_DEFAULT_PARTITION__"


def is_table(path: Path) -> bool:
    """Whether the path names a table file, a compressed one, a zip archive of tables or a folder of parts.

    This goes by names only. `read_table` goes by content, and also reads files with other suffixes.
    """
    try:
        if path.is_dir():
            return any(folder_files(path)) and all(map(is_part, folder_files(path)))
        if format_suffix(path) in TABLE_SUFFIXES:
            return True
        if path.suffix.lower() != ".zip":
            return False
        with zipfile.ZipFile(path) as archive:
            names = archive_files(archive)
    except (OSError, ValueError, NotImplementedError, zipfile.BadZipFile):
        return False
    return bool(names) and all(format_suffix(PurePath(name)) in TABLE_SUFFIXES for name in names)


def table_name(path: Path) -> str:
    """Return the name without format and compression suffixes: `north` for `north.csv.gz`."""
    if path.is_dir() and path.suffix.lower() not in TABLE_SUFFIXES:
        return path.name
    if path.suffix.lower() in COMPRESSION_SUFFIXES and format_suffix(path) in TABLE_SUFFIXES:
        return PurePath(path.stem).stem
    return path.stem


def format_suffix(path: PurePath) -> str:
    """Return the lower-case suffix that precedes any compression suffix."""
    return (PurePath(path.stem) if path.suffix.lower() in COMPRESSION_SUFFIXES else path).suffix.lower()


def is_documentation(path: Path) -> bool:
    """Whether this is a file that describes data, such as a README or a licence."""
    return path.is_file() and _DOCUMENTATION.fullmatch(path.name) is not None


def archive_files(archive: zipfile.ZipFile) -> list[str]:
    """List the members that are neither folders, hidden files nor documentation."""
    names = (name for name in archive.namelist() if not name.endswith("/"))
    return [name for name in names if not any(map(_is_ignored, PurePath(name).parts))]


def folder_files(folder: Path) -> Iterator[Path]:
    """Yield the data files below a folder in natural order, without markers such as `_SUCCESS`."""
    for path in sorted(folder.iterdir(), key=_natural_key):
        if _is_ignored(path.name) or (path.name.startswith("_") and "=" not in path.name):
            continue
        if path.is_dir() and not path.is_symlink():
            yield from folder_files(path)
        else:
            yield path


def is_part(path: Path) -> bool:
    """Whether a file is named like one part of a larger table."""
    is_text = format_suffix(path) in TEXT_SUFFIXES and _TEXT_PART.match(path.name) is not None
    return is_text or path.suffix.lower() in PARQUET_SUFFIXES


def partition_values(folder: Path, part: Path) -> dict[str, str]:
    """Return the columns that Hive partitioning stores in a part's path, as in `year=2024/part-0.parquet`."""
    pairs = (name.split("=", 1) for name in part.relative_to(folder).parts[:-1] if "=" in name)
    return {unquote(key): "" if value == _HIVE_NULL else unquote(value) for key, value in pairs}


def _natural_key(path: Path) -> tuple[str, str]:
    return re.sub("[0-9]+", lambda digits: digits[0].zfill(20), path.name), path.name


def _is_ignored(name: str) -> bool:
    return name.startswith(".") or name.lower() in SYSTEM_NAMES or _DOCUMENTATION.fullmatch(name) is not None
