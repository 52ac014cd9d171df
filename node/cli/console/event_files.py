"""The option `--tensorboard`: event files of what was measured, beside what a verb does anyway."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click

from .options import CommandError, Function, OwnPath

Update = Callable[[str, Iterable[Mapping[str, Any]]], None]
"""Called with a run's name and what was measured in its learning rounds so far."""


def tensorboard_option(function: Function) -> Function:
    """`--tensorboard`, given to the verb as `tensorboard`."""
    return click.option(
        "--tensorboard",
        metavar="DIR",
        type=OwnPath(),
        help="Also write TensorBoard event files to this folder; needs bflnode[tensorboard].",
    )(function)


@contextmanager
def event_files(directory: Path | None) -> Iterator[Update]:
    """What writes event files, if they are wanted.

    Raises:
        CommandError: TensorBoard's package is missing.
        StorageError: the disk refuses.
    """
    if directory is None:
        yield lambda _run, _rows: None
        return
    from bflnode.storage.errors import disk_errors

    try:
        from bflnode.fl.scoring.event_files import EventFiles
    except ImportError as error:
        raise CommandError("event files need TensorBoard: pip install 'bflnode[tensorboard]'") from error

    written = set()
    with EventFiles(directory) as files:

        def update(run: str, rows: Iterable[Mapping[str, Any]]) -> None:
            with disk_errors(directory, "writing event files"):
                files.update(run, rows)
            written.add(run)

        yield update
    if written:
        click.echo(f"event files are in {directory}: `tensorboard --logdir {directory}` shows them", err=True)
