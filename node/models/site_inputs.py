"""A site's own input record for a task, and its comparison with the published one. Nothing here leaves the home.

data/own/inputs/TASK   three lines: the dataset's version, the record, and the published record if there is one
"""

from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from bflnode.fl.data._input_record import ARRAYS, IMPORTED, PREPARED, ImageTransform, InputRecord
from bflnode.node.config.home import KEY_MODE, Home
from bflnode.node.support.private_files import make_private_folder
from bflnode.storage.durable import sync_folder, write_durably
from bflnode.storage.errors import disk_errors

_DIFFERENT_STEPS = "the sites prepare their inputs in different ways"

_ONLY_SCALING = (ImageTransform(mode="RGB"), ImageTransform(mode="L"))


@dataclass(frozen=True, slots=True)
class SiteInputs:
    """The input records that apply in one home. None means that nothing is recorded.

    Attributes:
        local: for the site's personalised and local-only files, and for all prediction in its home.
        shared: for the global models that the site exports. It shows that the records differ, but not how.
        warning: a sentence for the owner if the site's record differs from the published one; otherwise empty.
    """

    local: InputRecord | None
    shared: InputRecord | None
    warning: str = ""


def site_inputs(home: Home, task: str, published: InputRecord | None) -> SiteInputs:
    """Compare a home's record for a task, given by its hexadecimal id, with `TaskManifest.inputs`.

    A home that has not trained in the task has no record of its own, and uses the published one.
    """
    local = _read(home, task)[1]
    if local is None or published is None or _steps(local) == _steps(published):
        return SiteInputs(local or published, published)
    if published.kind == PREPARED and published.changed_before_forward >= local.changed_before_forward:
        return SiteInputs(local, published)
    shared = replace(
        published,
        kind=PREPARED,
        transform=None,
        reason=_DIFFERENT_STEPS,
        refuses_raw=True,
        changed_before_forward=published.changed_before_forward or local.changed_before_forward,
    )
    warning = (
        f"At this site, inputs are prepared differently ({record_text(local)}) than the task records "
        f"({record_text(published)}). Your own models follow this site's steps, and the global models that you export "
        "take only prepared tensors. For a better global model, use the same steps at all sites."
    )
    return SiteInputs(local, shared, warning)


def site_warning(home: Home, task: str) -> str:
    """`SiteInputs.warning`, for a caller that does not have the task's manifest."""
    return site_inputs(home, task, _read(home, task)[2]).warning


def has_record(home: Home, task: str, version: str) -> bool:
    """Whether the home has a task's record for this version of its dataset."""
    stored_version, record, _ = _read(home, task)
    return record is not None and stored_version == version


def keep_record(home: Home, task: str, version: str, record: InputRecord, published: InputRecord | None) -> None:
    """Store a task's record durably; raises `StorageError`."""
    path, lines = _path(home, task), (version, record.to_text(), published.to_text() if published else "")
    with disk_errors(path, "storing the input record"):
        for folder in (home.own_models, path.parent):
            make_private_folder(folder)
            sync_folder(folder.parent)
        write_durably(path, "\n".join(lines).encode(), mode=KEY_MODE)


def drop_record(home: Home, task: str) -> None:
    """Delete a task's record, if there is one; raises `StorageError`."""
    with disk_errors(path := _path(home, task), "deleting the input record"):
        path.unlink(missing_ok=True)


def record_text(record: InputRecord) -> str:
    """A record's steps in a few words."""
    if record.transform is not None:
        steps = record.transform.describe()
    elif record.kind == ARRAYS:
        steps = f"{record.dtype} arrays".strip() + (", divided by 255" if record.is_scaled else " as they are")
    else:
        steps = record.reason or "imported by bflnode"
    return steps + "; then changed before `forward`" * record.changed_before_forward


def _steps(record: InputRecord) -> object:
    """Equal for records that give the model the same values, whatever the sizes of their samples."""
    is_plain = record.kind == IMPORTED or (record.kind == ARRAYS and record.is_scaled)
    steps = IMPORTED if is_plain or record.transform in _ONLY_SCALING else record.transform or record.kind
    return steps, record.changed_before_forward


def _read(home: Home, task: str) -> tuple[str, InputRecord | None, InputRecord | None]:
    """A damaged file counts as missing, so the next round replaces it."""
    with suppress(OSError, ValueError):
        version, local, published = _path(home, task).read_text("utf-8").split("\n")
        return version, InputRecord.from_text(local), InputRecord.from_text(published) if published else None
    return "", None, None


def _path(home: Home, task: str) -> Path:
    return home.own_models / "inputs" / bytes.fromhex(task).hex()
