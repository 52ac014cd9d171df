"""The verbs that carry, shorten or repair the chain of a stopped home: export, import, prune, rollback, check.

`cli.chain.blocks` reads the chain. These hold the home's lock, so that no node starts meanwhile.
"""

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.options import (
    VERIFICATION_FAILED,
    CommandError,
    OwnPath,
    examples,
    local_options,
    require_free,
    require_terminal,
)
from bflnode.node.cli.console.output import emit, facts, size_text
from bflnode.node.cli.console.terminal import unfiltered

if TYPE_CHECKING:
    from bflnode.consensus.codec.types import BlobId
    from bflnode.node.config.home import Home
    from bflnode.storage.blob_store import BlobStore

FILE = OwnPath(allow_dash=True)
HEIGHT = click.IntRange(1)


@contextmanager
def _progress(what: str, first: int, last: int) -> Iterator[Callable[[int], None]]:
    """A progress bar on standard error, where that is a terminal; called with each height that is done."""
    if not sys.stderr.isatty():
        yield lambda _height: None
        return
    with click.progressbar(length=last - first + 1, label=what, file=unfiltered(sys.stderr), show_pos=True) as bar:
        yield lambda _height: bar.update(1)


def _speed(blocks: int, seconds: float) -> str:
    return f"{blocks} blocks in {seconds:.1f} s, {blocks / max(seconds, 1e-6):.0f} blocks/s"


def _say(answer: dict[str, Any], as_json: bool, text: str, *, to_stderr: bool = False) -> None:
    if to_stderr:
        click.echo(text, err=True)
    else:
        emit(answer, as_json, lambda _answer: click.echo(text))


@click.command(
    "export",
    epilog=examples(
        "bflnode chain export backup.chain",
        "bflnode chain export --from 1000 --to 2000 part.chain",
        "bflnode chain export - | ssh other bflnode chain import -",
    ),
)
@click.argument("file", type=FILE)
@click.option("--from", "first", type=HEIGHT, help="First height to export; default: the earliest stored block.")
@click.option("--to", "last", type=HEIGHT, help="Last height to export; default: the latest block.")
@click.option("--force", is_flag=True, help="Overwrite an existing file.")
@local_options
def chain_export(file: Path, first: int | None, last: int | None, force: bool, home: "Home", as_json: bool) -> None:
    """Export a stopped node's blocks and their commits to a file.

    FILE may be `-` for standard output. The export has everything needed to verify the chain, but no model files, keys
    or settings. It shows all that tasks keep on the chain, which includes sketches of updates: see `task show`.
    """
    from bflnode.node.chain.stored import stopped, store_to_read
    from bflnode.node.sync.chain_transfer import STANDARD_STREAM, export_chain, export_range

    is_stream = file == STANDARD_STREAM
    if not is_stream:
        require_free(file, force)
    if is_stream and sys.stdout.isatty():
        raise click.UsageError("the export is binary: redirect standard output to a file or another program.")
    with stopped(home, to_read=True), store_to_read(home) as store:
        head = export_range(store, first, last)
        started_s = time.monotonic()
        with _progress("exporting", head.first, head.last) as progress:
            export_chain(store, head, file, progress)
        seconds = time.monotonic() - started_s
    answer = {
        "file": str(file),
        "chain_id": head.chain_id.hex(),
        "first": head.first,
        "last": head.last,
        "blocks": head.blocks,
        "seconds": seconds,
    }
    text = f"exported blocks {head.first} to {head.last}: {_speed(head.blocks, seconds)}"
    if store.base:
        text += (
            f". This node has no blocks up to {store.base}, so a new home cannot import this file alone: export those "
            "at a node that has them, or restore with `bflnode start --state-sync`"
        )
    _say(answer, as_json, text, to_stderr=is_stream)


@click.command(
    "import", epilog=examples("bflnode chain import backup.chain", "zcat backup.chain.gz | bflnode chain import -")
)
@click.argument("file", type=FILE)
@local_options
def chain_import(file: Path, home: "Home", as_json: bool) -> None:
    """Verify exported blocks and append them to a stopped node.

    FILE may be `-` for standard input. Only missing blocks are appended. The file is untrusted: every block is
    executed, and all commit signatures and Merkle roots are checked. You can interrupt an import at any time: appended
    blocks are kept, and the same command resumes from there.

    Exit code 4 at the first invalid block; 1 if the file is truncated or belongs to another chain.
    """
    from bflnode.node.chain.stored import open_store, stopped
    from bflnode.node.sync.chain_transfer import ImportFaultError, import_chain, open_archive
    from bflnode.storage.chain_export import MalformedArchiveError

    with stopped(home), open_archive(file) as archive, open_store(home, may_refill=True) as store:
        started_s = time.monotonic()
        with _progress("importing", archive.head.first, archive.head.last) as progress:
            try:
                done = import_chain(store, archive, progress)
            except (ImportFaultError, MalformedArchiveError) as error:
                raise CommandError(str(error), VERIFICATION_FAILED) from error
        seconds = time.monotonic() - started_s
    appended = done.after - done.before
    answer = {**asdict(done), "appended": appended, "seconds": seconds}
    _say(
        answer, as_json, f"imported up to block {done.after}: {_speed(appended, seconds)}; {done.known} already stored"
    )


@click.command(
    "prune",
    epilog=examples(
        "bflnode chain prune --keep-rounds 10 --dry-run", "bflnode chain prune", "bflnode chain prune --own-models 3"
    ),
)
@click.option(
    "--keep-rounds",
    type=click.IntRange(1),
    help="Number of settled learning rounds to keep; default: the setting storage.keep_rounds.",
)
@click.option(
    "--own-models",
    "tasks",
    metavar="TASK",
    multiple=True,
    help="Also remove this site's personalised and local-only models of an ended task, given by number, name or id; "
    "repeatable. No peer has them, so export or back up those that you need.",
)
@click.option("--dry-run", is_flag=True, help="Show how much would be removed, without removing anything.")
@local_options
def chain_prune(keep_rounds: int | None, tasks: tuple[str, ...], dry_run: bool, home: "Home", as_json: bool) -> None:
    """Remove old models and journal entries from a stopped node.

    Blocks (see storage.keep_blocks) and state are kept, as are pinned files and the files needed by the current
    learning round, the previous round and late joiners. A running node prunes automatically after each round, according
    to storage.keep_rounds.

    Pruned rounds cannot be recomputed: `chain verify --reexecute` reports the first round that still can. Pruning also
    works on a full disk.
    """
    from bflnode.node.chain.stored import has_store, read_only_store, stopped
    from bflnode.node.config.settings import load_configuration
    from bflnode.node.journal import Journal
    from bflnode.node.models.pruning import Pruned, Pruner
    from bflnode.storage.blob_store import BlobStore

    own: dict[Path, int] = {}
    if tasks:
        from bflnode.node.actions.prediction.fingerprints import remove_own_models

        own = remove_own_models(home, tasks, is_dry_run=dry_run)
    pruned = Pruned((), 0, 0, {})
    with stopped(home):
        rounds = load_configuration(home).storage.keep_rounds if keep_rounds is None else keep_rounds
        if has_store(home):
            with read_only_store(home) as store:
                pruner = Pruner(store, BlobStore(home.blobs), Journal(home.rounds), rounds, home)
                pruned = pruner.prune(is_dry_run=dry_run)
    answer = {
        "is_dry_run": dry_run,
        "keep_rounds": rounds,
        "models": [blob.id.hex() for blob in pruned.blobs],
        "size_bytes": pruned.size_bytes,
        "journal_entries": pruned.entries,
        "kept_from": pruned.kept_from,
        "own_models": [path.name for path in own],
        "own_size_bytes": sum(own.values()),
    }
    verb = "would remove" if dry_run else "removed"
    text = (
        f"{verb} {len(pruned.blobs)} models and sample files, {size_text(pruned.size_bytes)}, and {pruned.entries} "
        "journal entries"
    )
    parts = [text] if rounds else []
    if tasks:
        parts.append(f"{verb} {len(own)} of this site's own models, {size_text(sum(own.values()))}")
    if own:
        parts.append("without them, the final scores and verdict are lost, and the model in service may change")
    _say(answer, as_json, "; ".join(parts) or "nothing to remove: storage.keep_rounds is 0, which keeps everything")


@click.command("rollback", epilog=examples("bflnode chain rollback", "bflnode chain rollback --to 1200 --yes --json"))
@click.option(
    "--to", "height", type=click.IntRange(0), help="Height to roll back to; default: one below the latest block."
)
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@local_options
def chain_rollback(height: int | None, yes: bool, home: "Home", as_json: bool) -> None:
    """Roll back a stopped node whose state a bug has corrupted.

    Blocks are final: a rollback undoes nothing in the network, and the node fetches the same blocks from its peers
    again. It helps only if this node computed a wrong state and a fixed version computes the right one. The latest
    blocks move to an archive in data/chain.rolled-back, from which `chain import` restores them, and the state is
    recomputed from the genesis; with --to at the current height, no block is removed.

    The signer's write-ahead log (WAL) is not changed, so the node does not vote until it has passed the last height
    that it signed. Never delete data/signer.wal to end that wait: the chain could fork.
    """
    from bflnode.node.chain.rollback import import_commands, save_blocks_above
    from bflnode.node.chain.stored import (
        ReplayFaultError,
        is_only_validator,
        replay,
        require_blocks,
        stopped,
        store_to_read,
    )

    with stopped(home), store_to_read(home, is_state_checked=False) as store:
        require_blocks(store)
        is_alone = is_only_validator(store, home.load_account())
        tip = store.tip().height
        target = max(0, tip - 1) if height is None else height
        if target > tip:
            raise CommandError(f"this node's chain ends with block {tip}: --to {target} is beyond it")
        if not yes:
            _confirm(
                f"Remove blocks {target + 1} to {tip} from this node's chain?"
                if target < tip
                else "Recompute the state?"
            )
        started_s = time.monotonic()
        with _progress("executing", 1, target) as progress:
            try:
                state = replay(store, target, progress)
            except ReplayFaultError as error:
                raise CommandError(f"nothing was changed: {error}", VERIFICATION_FAILED) from error
        saved = save_blocks_above(home, store, target) if target < tip else None
        store.rewind(target, state)
        seconds = time.monotonic() - started_s
        answer = {"before": tip, "after": target, "state_root": store.tip().state_root.hex(), "seconds": seconds}
    text = f"rolled back to block {target} ({tip - target} removed) in {seconds:.1f} s"
    if saved is not None:
        text += f". The removed blocks are in {saved}. " + (
            "This node is the only validator, so the chain halts until it has them again: run"
            if is_alone
            else "The node fetches them from its peers again. If no peer has them, stop it and run"
        )
        text += f" {import_commands(home, target)}"
    _say({**answer, "archive": saved and str(saved)}, as_json, text)


def _confirm(question: str) -> None:
    require_terminal("give --yes")
    click.confirm(question, abort=True, err=True)


@click.command("check", epilog=examples("bflnode chain check", "bflnode chain check --models --json"))
@click.option(
    "--models", is_flag=True, help="Also hash all stored models, quarantine corrupt ones, and find missing results."
)
@local_options
def chain_check(models: bool, home: "Home", as_json: bool) -> None:
    """Check a stopped node's storage for corruption.

    Checks checksums, missing heights, links between blocks, indexes and state. No block is executed, so the check is
    quick, and detects corruption but not forgery; `chain verify` detects both. A node checks checksums, heights, tip
    and state at every start. Reports the first fault with exit code 4.
    """
    from bflnode.node.chain.stored import require_blocks, stopped, store_to_read
    from bflnode.node.config.settings import load_configuration
    from bflnode.node.models.kept_files import missing_files, missing_text
    from bflnode.storage.blob_store import BlobStore
    from bflnode.storage.chain_check import check_links
    from bflnode.storage.errors import CorruptStore

    started_s = time.monotonic()
    try:
        with stopped(home), store_to_read(home) as store:
            store.check()
            require_blocks(store)
            tip, lowest = store.tip().height, store.base + 1
            with _progress("checking", lowest, tip) as progress:
                for height in check_links(store):
                    progress(height)
            blobs, has_quota = BlobStore(home.blobs), load_configuration(home).storage.blob_quota > 0
            stored = blobs.list()
            corrupt = [blob.hex() for blob in stored if models and _is_corrupt(blobs, blob)]
            missing = missing_files(store, blobs, home.load_account(), has_quota=has_quota) if models else []
    except CorruptStore as error:
        raise CommandError(str(error), VERIFICATION_FAILED) from error
    answer = {
        "height": tip,
        "base": lowest - 1,
        "models": len(stored),
        "models_checked": models,
        "corrupt_models": corrupt,
        "missing_results": sorted({one.blob.hex() for one in missing}),
        "seconds": time.monotonic() - started_s,
    }
    emit(answer, as_json, _render_check)
    faults = []
    if corrupt:
        faults.append(f"{len(corrupt)} models were corrupt or truncated, and were moved to {home.blobs / 'corrupt'}")
    if missing:
        faults.append(missing_text(missing))
    if faults:
        remedy = "start the node, which fetches the files that it needs from its peers"
        raise CommandError(f"{'; '.join(faults)}: {remedy}", VERIFICATION_FAILED)


def _is_corrupt(blobs: "BlobStore", blob: "BlobId") -> bool:
    """Hashes a stored file, and moves a corrupt one aside."""
    from bflnode.storage.errors import CorruptBlobError, MissingError

    try:
        blobs.manifest(blob)
    except MissingError as error:  # otherwise a power cut came before it was on the disk
        return isinstance(error, CorruptBlobError)
    return False


def _render_check(answer: dict[str, Any]) -> None:
    models = f"{answer['models']}" + ("" if answer["models_checked"] else ", not checked (use --models)")
    facts(
        [
            ("blocks", f"{answer['base'] + 1} to {answer['height']}, complete and linked"),
            ("models", models),
            ("duration", f"{answer['seconds']:.1f} s"),
        ]
    )
