"""`bflnode encoder …`: the user's pretrained encoders and cached embeddings."""

from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.options import CommandError, OwnPath, examples, json_option
from bflnode.node.cli.console.output import emit, facts, size_text, table
from bflnode.node.support.formatting import short

if TYPE_CHECKING:
    from bflnode.fl.data.manifest import EncoderSpec


@click.group(epilog=examples("bflnode encoder list", "bflnode encoder fetch minilm"))
def encoder() -> None:
    """Manage pretrained encoders for images and text.

    An encoder turns each record into an embedding, on which the network trains a classifier head. Encoders are
    installed per user; BFLNODE_ENCODERS selects another folder.
    """


@encoder.command("list", epilog=examples("bflnode encoder list", "bflnode encoder list --json"))
@json_option
def list_encoders(as_json: bool) -> None:
    """List the built-in and the installed encoders."""
    from bflnode.fl.encoders import BUILT_IN, installed_encoders
    from bflnode.fl.encoders.cache import cache_folder, cache_size_bytes
    from bflnode.fl.encoders.store import store_folder

    installed = installed_encoders()
    specs = dict.fromkeys([*(pinned.spec for pinned in BUILT_IN.values()), *installed])
    answer = {
        "encoders": [_describe(spec, is_installed=spec in installed) for spec in specs],
        "store": str(store_folder()),
        "cache": str(cache_folder()),
        "cache_bytes": cache_size_bytes(),
    }
    emit(answer, as_json, _show_list)


@encoder.command(
    epilog=examples(
        "bflnode encoder fetch dinov2-small",
        "bflnode encoder fetch sentence-transformers/all-MiniLM-L12-v2",
        "bflnode encoder fetch minilm --from /media/usb/minilm",
    )
)
@click.argument("name")
@click.option(
    "--from", "source", metavar="FOLDER", type=OwnPath(), help="Copy from this folder instead of downloading."
)
@click.option("--revision", default="", metavar="COMMIT", help="Commit, tag or branch of a repository; default: main.")
@json_option
def fetch(name: str, source: Path | None, revision: str, as_json: bool) -> None:
    """Install an encoder from Hugging Face or from a folder.

    NAME is dinov2-small, resnet18, minilm, or a repository or folder with another checkpoint of these families. Only
    safetensors weights, configuration and tokenizer are read, never code. A node never downloads an encoder;
    only this command, `task approve` with your consent, and a testnet's --encoder do.
    """
    from bflnode.fl.encoders import EncoderError, fetch_encoder

    try:
        spec = fetch_encoder(name, source=source, revision=revision)
    except EncoderError as error:
        raise CommandError(str(error)) from error
    emit(_describe(spec, is_installed=True), as_json, _show_fetched)


@encoder.command("clear-cache", epilog=examples("bflnode encoder clear-cache"))
@json_option
def clear_embeddings(as_json: bool) -> None:
    """Delete the cached embeddings of your data.

    The cache lets encoding resume and skip known records. Encoders and the datasets in homes are not affected.
    """
    from bflnode.fl.encoders.cache import cache_folder, clear_cache

    try:
        size_bytes = clear_cache()
    except OSError as error:
        raise CommandError(f"cannot remove {error.filename} ({error.strerror}): check its permissions") from error
    answer = {"cache": str(cache_folder()), "removed_bytes": size_bytes}
    emit(answer, as_json, lambda _: click.echo(f"removed {size_text(size_bytes)} from {cache_folder()}"))


def _describe(spec: "EncoderSpec", *, is_installed: bool) -> dict[str, Any]:
    from bflnode.fl.encoders.store import store_folder

    folder = str(store_folder() / spec.digest) if is_installed else None
    return {**asdict(spec), "installed": is_installed, "folder": folder}


def _input_text(entry: Any) -> str:
    return f"text, {entry['size']} tokens" if entry["modality"] == "text" else f"images, {entry['size']} px"


def _show_list(answer: Any) -> None:
    rows = (
        (one["name"], _input_text(one), one["dimension"], short(one["digest"]), "yes" if one["installed"] else "no")
        for one in answer["encoders"]
    )
    table(("encoder", "input", "dimension", "hash", "installed"), rows)
    facts((("store", answer["store"]), ("cache", f"{answer['cache']} ({size_text(answer['cache_bytes'])})")))


def _show_fetched(entry: Any) -> None:
    click.echo(f"installed {entry['name']}")
    facts({"input": _input_text(entry), "dimension": entry["dimension"], "folder": entry["folder"]}.items())
