"""`data mapping`: shows or saves the column mapping that a dataset has stored."""

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.options import CommandError, OwnPath, examples, local_options, require_free
from bflnode.node.cli.console.output import emit, printable

if TYPE_CHECKING:
    from bflnode.node.config.home import Home


@click.command(
    "mapping", epilog=examples("bflnode data mapping patients", "bflnode data mapping patients -o next-export.toml")
)
@click.argument("name")
@click.option("-o", "--output", type=OwnPath(), help="Column mapping file to write; default: standard output.")
@click.option("--force", is_flag=True, help="Overwrite an existing file.")
@local_options
def data_mapping(name: str, output: Path | None, force: bool, home: "Home", as_json: bool) -> None:
    """Show or save a dataset's stored column mapping.

    Save it beside a later export before you edit it or run `data check`. It can quote cells of your table, so keep it
    as confidential as the table. The values of leave_out are usually not stored: fill them in again.
    """
    from bflnode.fl.data.folder_dataset import stored_folder
    from bflnode.fl.data.samples import DatasetError, load_shard
    from bflnode.fl.tables.schemas.stored_mapping import editable_lines, erased_entry_names
    from bflnode.node.privacy.datasets.store import DatasetStore
    from bflnode.storage.durable import atomic_file

    store = DatasetStore.of(home)  # also serves a founder's home, which has no genesis yet
    if name not in store.names():
        home.require()
        raise CommandError(f"there is no dataset {name!r}: `bflnode data list` shows them")
    try:
        stored = b"" if stored_folder(store.path(name)) else load_shard(store.path(name), exact=False).answers
    except DatasetError as error:
        raise CommandError(str(error)) from error
    lines = editable_lines(stored)
    if output is not None:
        require_free(output, force)
        try:
            with atomic_file(output, is_private=True) as file:
                file.writelines(f"{line}\n".encode() for line in lines)
        except OSError as error:
            raise CommandError(f"cannot write {output}: {error.strerror}") from error
    path = None if output is None else str(output)
    emit({"name": name, "lines": lines, "incomplete": erased_entry_names(stored), "path": path}, as_json, _render)


def _render(answer: dict[str, Any]) -> None:
    if answer["path"] is not None:
        click.echo(f"wrote {answer['path']}")
    else:
        for line in answer["lines"]:
            click.echo(printable(line))
    if not answer["lines"]:
        click.echo(f"Dataset {answer['name']} has no column mapping.", err=True)
    if answer["incomplete"]:
        click.echo(
            printable(f"Fill in the values of {', '.join(answer['incomplete'])}: they are not stored."), err=True
        )
