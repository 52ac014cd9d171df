"""The verbs `model pin` and `model unpin`: which models are never removed to make room.

Pins are files beside the models, so a running node takes them into account from its next pruning on.
"""

from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.options import CommandError, examples, local_options, reading
from bflnode.node.cli.console.output import emit, table
from bflnode.node.support.formatting import hex_digits

if TYPE_CHECKING:
    from bflnode.consensus.codec.types import BlobId
    from bflnode.node.config.home import Home
    from bflnode.storage.blob_store import Pins

ID_DIGITS = 64


@click.command("pin", epilog=examples("bflnode model pin 77c1", "bflnode model pin"))
@click.argument("identifier", metavar="[ID]", default="")
@local_options
def model_pin(identifier: str, home: "Home", as_json: bool) -> None:
    """Protect a model or sample file from pruning.

    ID is a 64-digit content id, or a prefix of a model id from `bflnode model list --full`. Without ID, lists the
    pinned files. Also works while the node is running.
    """
    from bflnode.storage.blob_store import Pins

    pins = Pins(home.require().blobs)
    if identifier:
        _change(home, identifier, as_json, is_pin=True)
        return
    rows = sorted(blob.hex() for blob in pins.all())
    emit({"pinned": rows}, as_json, lambda _: table(["model id"], [(row,) for row in rows], empty="nothing is pinned"))


@click.command("unpin", epilog=examples("bflnode model unpin 77c1", "bflnode model unpin 77c1 --json"))
@click.argument("identifier", metavar="ID")
@local_options
def model_unpin(identifier: str, home: "Home", as_json: bool) -> None:
    """Allow a pinned model or sample file to be pruned.

    The file is removed once it is old enough, or when its disk space is needed.
    """
    _change(home.require(), identifier, as_json, is_pin=False)


def _change(home: "Home", identifier: str, as_json: bool, *, is_pin: bool) -> None:
    from bflnode.storage.blob_store import Pins

    pins = Pins(home.blobs)
    blob = _pinned(pins, identifier) if not is_pin else _known(home, identifier)
    is_changed = pins.add(blob) if is_pin else pins.remove(blob)
    base = _base_of(home, blob) if pins.all() else None  # this reads the whole file
    if base and is_pin and pins.add(base):
        click.echo(f"also pinned {base.hex()}, the base model that decodes this compressed update", err=True)
    elif base and not is_pin and base in pins.all():
        click.echo(f"its base model stays pinned: unpin it with `bflnode model unpin {base.hex()[:12]}`", err=True)
    answer: dict[str, Any] = {"id": blob.hex(), "is_pinned": is_pin, "is_changed": is_changed}
    state = "pinned" if is_pin else "no longer pinned"
    emit(answer, as_json, lambda shown: click.echo(f"{shown['id']} is {state}" + ("" if is_changed else ", as before")))


def _known(home: "Home", identifier: str) -> "BlobId":
    """An id in full as it is, whatever it is of; first digits are looked up among the models of the chain."""
    digits = hex_digits(identifier)
    if not _is_whole(digits):
        with reading(home) as reader:
            digits = reader.model(identifier=digits)["id"]
    return _blob(digits)


def _base_of(home: "Home", blob: "BlobId") -> "BlobId | None":
    """The stored base model of a compressed update."""
    from bflnode.fl.tensors.compression import is_compressed
    from bflnode.node.api.errors import InspectionError, RpcError
    from bflnode.storage.blob_store import BlobStore
    from bflnode.storage.errors import MissingError

    with suppress(MissingError, InspectionError, RpcError), BlobStore(home.blobs, is_shared=True).opened(blob) as data:
        if is_compressed(data):
            with reading(home) as reader:
                path = reader.model(identifier=blob.hex()).get("base_path")
            return _blob(Path(path).name) if path else None
    return None


def _pinned(pins: "Pins", identifier: str) -> "BlobId":
    digits = hex_digits(identifier)
    found: list[BlobId] = [blob for blob in sorted(pins.all()) if digits and blob.hex().startswith(digits)]
    if len(found) != 1:
        how_many = "no pinned model begins" if not found else f"{len(found)} pinned models begin"
        raise CommandError(f"{how_many} with {identifier}: `bflnode model pin` lists them")
    return found[0]


def _is_whole(digits: str) -> bool:
    return len(digits) == ID_DIGITS and not digits.strip("0123456789abcdef")


def _blob(digits: str) -> "BlobId":
    from bflnode.consensus.codec.types import BlobId

    return BlobId(bytes.fromhex(digits))
