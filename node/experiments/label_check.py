"""The label check in an experiment, with the joint model, the statistics and the reports that nodes use."""

import logging
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

from bflnode.consensus.codec.types import BlobId
from bflnode.consensus.rounds.label_check import CONFUSED, NO_REPORT, encode_report
from bflnode.fl.models.task_model import TaskModel
from bflnode.fl.scoring.label_check import confusion_text
from bflnode.fl.tensors.weights import serialize
from bflnode.node.workers.scoring_jobs import joint_tensors

from .chain import VirtualChain
from .file import ExperimentError
from .store import RunFolder

if TYPE_CHECKING:
    from bflnode.fl.simulation.client_round import ClientJob, ClientResult

_log = logging.getLogger(__name__)


class LabelChecks:
    """The checks of one run. Malicious clients skip theirs, because an attacker would not report itself.

    Attributes:
        reports: the running round's, by client.
        needed: the hexadecimal ids of the models that the next checks read, which a checkpoint must keep.
    """

    def __init__(self, chain: VirtualChain, folder: RunFolder, model: TaskModel, malicious: Collection[int]) -> None:
        self._chain = chain
        self._folder = folder
        self._model = model
        self._malicious = malicious
        self.reports: dict[int, int] = {}
        self.needed: set[str] = set()
        self._warned: set[int] = set()

    def added_to(self, job: "ClientJob") -> "ClientJob":
        """A client's job with its joint model, if the running round checks labels."""
        source = self._chain.joint_source(job.owners[0])
        if source is None or job.owners[0] in self._malicious:
            return job
        joint = source.model(lambda blob: str(self._folder.model_path(blob.hex())))
        try:
            tensors = joint_tensors(joint, self._model)
        except (OSError, ValueError) as error:
            raise ExperimentError(
                f"a model of the last round cannot be read ({error}): {self._folder.remedy}"
            ) from error
        return replace(job, joint=serialize(dict(tensors)), known_classes=joint.known_classes)

    def collect(self, run: str, results: "Mapping[int, ClientResult]") -> None:
        """Make the round's `reports`. A client's confused classes are logged once, after two rounds in a row."""
        previous, self.reports = self.reports, {}
        for client, result in results.items():
            found = result.labels
            if found.auc is not None:
                self.reports[client] = encode_report(found.auc, is_confused=bool(found.confused))
            if found.confused and previous.get(client, NO_REPORT) & CONFUSED and client not in self._warned:
                self._warned.add(client)
                module = self._model.manifest.module
                names = (module.class_names if module else ()) or result.class_names
                _log.warning("%s, client %d: %s", run, client, confusion_text(found.confused, names))

    def keep_models(self, clients: Iterable[int], revealed: Mapping[BlobId, bytes]) -> None:
        """Once a round is settled, store the revealed models that the next round's clients will subtract."""
        sources = filter(None, map(self._chain.joint_source, clients))
        needed = {blob for source in sources for blob in source.files()}
        for blob in needed & revealed.keys():
            self._folder.put_model(blob.hex(), revealed[blob])
        self.needed = {blob.hex() for blob in needed}
