"""Waits until the node has fetched a finished task's result from its peers, and reads the site's own models."""

import re
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from bflnode.consensus.codec.types import BlobId
from bflnode.node.actions.errors import NotReadyError, OperationError
from bflnode.node.actions.waiting import POLL_S, PhaseLines, ignore
from bflnode.node.api.analysis_types import AnalysisInfo
from bflnode.node.api.errors import InspectionError
from bflnode.node.api.learning_types import Model, Result
from bflnode.node.api.selection_types import BEST
from bflnode.node.api.wait_types import progress_text
from bflnode.node.config.home import Home
from bflnode.node.config.testnet_homes import repair_advice
from bflnode.node.models.stored_models import RESTORE_ADVICE, DamagedModelError, StoredModel, read_latest_model
from bflnode.node.queries.reader import LiveReader, Reader
from bflnode.node.support.formatting import printable
from bflnode.node.support.wait_notices import Notify
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import MissingError

RESULT_WAIT_S = 300.0
"""How long a result is looked for among the peers."""

_TESTNET_WAIT_S = 45.0
"""The same in a testnet, unless a download is running. Its peers are on this machine, and answer within seconds."""


def checked_answer[Answer: Model](reader: Reader, query: Callable[[], Answer], notify: Notify = ignore) -> Answer:
    """The answer of `model` or `result`, whose files have just been hashed. The node fetches damaged ones again.

    A running node trusts a file whose size and time are unchanged, and so misses bit rot. The reader of a stopped home
    hashes each file anyway, and a node at a URL does so before it sends one.
    """
    found = query()
    if not isinstance(reader, LiveReader) or reader.home is None:
        return found
    if not (damaged := discard_damaged(reader.home, found)):
        return found
    notify(f"a file of the {found['origin']} was damaged on this disk: fetching it again")
    model: Model = found
    for identifier in {found["id"], *damaged}:  # the schema comes with the model
        ask_peers(reader, {**model, "id": identifier})
    return query()


def discard_damaged(home: Home, found: Model) -> list[str]:
    """Hash the blobs that a local node's answer names, and move the damaged ones aside. Returns their ids."""
    blobs = BlobStore(home.blobs, is_shared=True)
    paths = [found["path"], found["schema_path"], found["manifest_path"], found.get("base_path")]
    if memory := found["memory"]:
        paths += [memory["path"], memory.get("base_path")]
    damaged = []
    for name in (Path(path).name for path in paths if path):
        if re.fullmatch(r"[0-9a-f]{64}", name):  # `site_weights` checks a personalised model
            try:
                blobs.path(BlobId(bytes.fromhex(name)))
            except MissingError:
                damaged.append(name)
    return damaged


def ask_peers(reader: Reader, found: Model) -> None:
    """Have a running node fetch a model from its peers. `stored_path` reports a failure."""
    if isinstance(reader, LiveReader):
        with suppress(InspectionError):
            reader.model_file(identifier=found["id"], task=found["task"])


def fetch_result(
    reader: Reader, reference: str, number: str = "", notify: Notify = ignore, cluster: int | None = None
) -> Result:
    """The result, or a cluster's model, with its file, once the node has found it among its peers."""
    started_s = time.monotonic()
    while True:
        found = checked_answer(reader, partial(reader.result, task=reference, number=number, cluster=cluster), notify)
        if found["is_stored"]:
            return found
        _require_sent(found)
        download = _check_search(reader, f"the {found['origin']}", found["id"], started_s)
        notify(f"fetching the {found['origin']}: {download}" if download else f"looking for the {found['origin']}")


def fetch_site_result(
    reader: Reader, reference: str, number: str = "", notify: Notify = ignore, cluster: int | None = None
) -> Result:
    """`fetch_result`, but at a site in a group by default that group's model.

    Raises:
        OperationError: the site has to choose a group.
    """
    if cluster is None:
        found = checked_answer(reader, partial(reader.result, task=reference, number=number), notify)
        if refusal := found.get("refusal"):
            raise OperationError(refusal)
        cluster = None if number == BEST else found.get("own_cluster")  # the best model is the site's already
    found = fetch_result(reader, reference, number, notify, cluster)
    announce_group(found, notify)
    return found


def announce_group(found: Model, notify: Notify) -> None:
    """Name the group whose model this is, if any."""
    if group := found.get("group"):
        from bflnode.node.models.result_groups import group_origin

        notify(printable(f"The sites have formed groups: this is the {group_origin(group)}."))


def require_obtainable(found: Model) -> None:
    """Raise `OperationError` if the site has to choose a group, or peers do not send it a model that it lacks."""
    if refusal := found.get("refusal"):
        raise OperationError(refusal)
    _require_sent(found)


def _require_sent(found: Model) -> None:
    if reason := found.get("withheld"):
        raise OperationError(f"this node does not get the {found['origin']}: {reason}")


def _check_search(reader: Reader, what: str, identifier: str, started_s: float) -> str:
    """Raise if waiting for a missing file is of no use; otherwise return its `download_progress`."""
    repair = repair_advice(Path(reader.status()["home"]))
    if not reader.is_running:
        raise OperationError(f"{what} is not on this disk: {repair or 'start the node, which will fetch it'}")
    download = download_progress(reader, identifier)
    if time.monotonic() - started_s > (_TESTNET_WAIT_S if repair and not download else RESULT_WAIT_S):
        advice = repair if repair and not download else "try again later"
        raise NotReadyError(f"no peer has {what} ({identifier}): {advice}")
    return download


def download_progress(reader: Reader, identifier: str) -> str:
    """The bytes and the rate of a large file's download; empty if it is not running."""
    return next((progress_text(one) for one in reader.status().get("downloads", ()) if one["id"] == identifier), "")


def fetch_analysis(reader: Reader, task: str = "", notify: Notify = ignore) -> AnalysisInfo:
    """The result of an analysis that has finished or failed, once the node has its files.

    Raises:
        OperationError: it is still running, or the files do not arrive.
    """
    started_s, steps = time.monotonic(), PhaseLines(notify)
    while (found := reader.analysis(task))["status"] == "unavailable":
        result = f"the result of {printable(found['task_name'])}"
        _check_search(reader, result, found["state"], started_s)
        steps.update(result, partial(str, f"looking for {result}"))
        time.sleep(POLL_S)
    if found["status"] == "running":
        raise OperationError(
            f"analysis {printable(found['task_name'])} has not finished: use `task result --wait`. "
            "`task show` says what it waits for"
        )
    return found


def site_weights(home: Home, found: Model, kind: str) -> tuple[StoredModel, bytes] | None:
    """The stored personalised or local-only model of a task, checked against its id; None if there is none."""
    try:
        return read_latest_model(home, kind, found["task"])
    except DamagedModelError as error:
        raise OperationError(f"{error}: {RESTORE_ADVICE}; --no-memory uses the shared model") from error
    except OSError as error:
        raise OperationError(f"cannot read {error.filename}: {error.strerror}: check disk and permissions") from error
