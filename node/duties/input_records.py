"""Keeps the record of the inputs that a site has trained on, and tells the owner if the task records other steps."""

import logging
from pathlib import Path

from bflnode.fl.data._input_record import IMPORTED, InputRecord
from bflnode.fl.data.manifest import TaskManifest
from bflnode.fl.data.samples import stored_form
from bflnode.node.config.home import Home
from bflnode.node.models.site_inputs import drop_record, has_record, keep_record, site_warning
from bflnode.node.task_profile import defines_inputs
from bflnode.node.tasks.input_records import built_in_record
from bflnode.node.workers.jobs import TrainJob, TrainResult

_log = logging.getLogger(__name__)


def note_inputs(home: Home, task: str, version: str, job: TrainJob, result: TrainResult) -> None:
    """Store the record after a training job, once for each version of the dataset. Reads and writes files."""
    if has_record(home, task, version):
        return
    manifest = TaskManifest.from_bytes(job.manifest) if job.manifest else TaskManifest()
    if not defines_inputs(job.architecture_id):
        record = InputRecord.from_text(result.input_record) if result.input_record else None
    elif manifest.preprocessing:
        record = None
    elif stored_form(Path(job.shard_path)) is None:  # a task without a record implies imported data
        record = manifest.inputs and InputRecord(kind=IMPORTED)
    else:
        record = built_in_record(Path(job.shard_path))
    if record is not None:
        keep_record(home, task, version, record, manifest.inputs)
        if warning := site_warning(home, task):
            _log.warning("%s", warning)
    else:  # any stored record is that of a replaced dataset
        drop_record(home, task)
