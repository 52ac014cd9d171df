"""The options of `task result` that write an analysis' tables and figures."""

from dataclasses import dataclass
from pathlib import Path

import click

from bflnode.fl.analyses.results import Findings
from bflnode.node.cli.console.options import CommandError
from bflnode.node.cli.console.output import printable
from bflnode.node.reports.analysis_files import check_free, result_files, write_files
from bflnode.node.reports.analysis_plots import FigureError, without_terms
from bflnode.node.reports.naming import members

Folders = list[tuple[str, Path, dict[str, bytes]]]
"""For "tables" and "figures": the folder, and its files by name."""


@dataclass(frozen=True, slots=True)
class FileRequest:
    """The folders for tables and figures, each None if it is not wanted."""

    tables: Path | None
    figures: Path | None
    terms: tuple[str, ...]
    force: bool

    def prepare(self, found: Findings) -> Folders:
        """Make the files in memory. Raises `CommandError` for an unknown term or a file in the way."""
        folders: Folders = []
        if found["status"] != "finished":
            return folders
        try:
            if self.tables is not None:
                folders.append(("tables", self.tables, result_files(found, figures=False)))
            if self.figures is not None:
                folders.append(("figures", self.figures, result_files(found, tables=False, terms=self.terms)))
            for _, folder, files in folders:
                check_free(folder, files, force=self.force)
        except FigureError as error:
            raise CommandError(printable(f"--term: {error}")) from error
        except OSError as error:
            raise CommandError(printable(error)) from error
        return folders

    def write(self, folders: Folders) -> list[Path]:
        """Write the prepared files; raises `CommandError`."""
        paths = []
        for kind, folder, files in folders:
            try:
                paths += write_files(folder, files, force=self.force) if files else []
            except OSError as error:
                reason = f"cannot write the {kind} into {folder} ({error.strerror or error})"
                raise CommandError(printable(f"{reason}: choose another folder")) from error
        return paths

    def report(self, found: Findings, folders: Folders, *, as_json: bool) -> None:
        """Name the files, and on standard error everything that has none."""
        for kind, folder, files in folders:
            if not files:
                click.echo(f"this result has no {kind}", err=True)
            elif not as_json:
                click.echo("\n" + printable(f"wrote the {kind} into {folder}: {', '.join(files)}"))
        for label, one in members(found) if folders else ():
            if one["status"] != "finished":
                click.echo(printable(f"no files for {label}, which failed: {one['message']}"), err=True)
        if labels := without_terms(found, self.terms):
            click.echo(printable(f"no forest plot for {', '.join(labels)}: none of the chosen terms"), err=True)
