"""The CSV and SVG files of a task's result, which `task result` writes and the dashboard offers."""

from collections.abc import Mapping, Sequence
from pathlib import Path

from bflnode.fl.analyses.results import Findings
from bflnode.node.support.result_table import ResultTable
from bflnode.storage.durable import atomic_file

from .analysis_export import export_tables
from .sections import report_sections

MEDIA_TYPES = {".csv": "text/csv; charset=utf-8", ".svg": "image/svg+xml"}

FORMATTED = frozenset({"table1"})
"""The names of the tables that also get a file with their rounded cells, to paste into a manuscript."""


def result_files(
    found: Findings, *, tables: bool = True, figures: bool = True, terms: Sequence[str] = ()
) -> dict[str, bytes]:
    """Contents by file name. A CSV file has the byte-order mark that spreadsheets need. Raises `FigureError`."""
    files = {}
    for name, (table, is_formatted) in table_files(found).items() if tables else ():
        files[name] = table.to_csv(formatted=is_formatted).encode("utf-8-sig")
    for section in report_sections(found, with_figures=True, terms=terms) if figures else ():
        files |= {f"{stem}.svg": figure.svg.encode() for stem, figure in section.figures.items()}
    return files


def table_files(found: Findings) -> dict[str, tuple[ResultTable, bool]]:
    """Each CSV file's table, and whether the file has its rounded cells."""
    files = {}
    for stem, table in export_tables(found).items():
        files[f"{stem}.csv"] = table, False
        if table.name in FORMATTED:
            files[f"{stem}-formatted.csv"] = table, True
    return files


def check_free(folder: Path, files: Mapping[str, bytes], *, force: bool = False) -> None:
    """Raise `FileExistsError` if writing would replace anything but equal files, or with `force` any regular files."""
    nearest = next(path for path in (folder, *folder.absolute().parents) if path.exists() or path.is_symlink())
    if not nearest.is_dir():
        raise FileExistsError(f"{nearest} is not a folder: choose another")
    taken = []
    for name, content in files.items():
        if (path := folder / name).is_symlink() or (path.exists() and not path.is_file()):
            raise FileExistsError(f"{path} is not a regular file: move it, or choose another folder")
        if not force and path.exists() and (path.stat().st_size != len(content) or path.read_bytes() != content):
            taken.append(path)
    if taken:
        others = f" and {len(taken) - 1} more files already exist" if len(taken) > 1 else " already exists"
        raise FileExistsError(
            f"{taken[0]}{others} with other content: choose another folder, or overwrite with --force"
        )


def write_files(folder: Path, files: Mapping[str, bytes], *, force: bool = False) -> list[Path]:
    """Write files into a folder, which is created if needed. Raises as `check_free` before it writes any."""
    check_free(folder, files, force=force)
    folder.mkdir(parents=True, exist_ok=True)
    for name, content in files.items():
        with atomic_file(folder / name) as file:
            file.write(content)
    return [folder / name for name in files]
