"""The label check in an experiment, with the joint model, the statistics and the reports that nodes use."""

import logging
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

from bflnode.consensus.chain.screen_records import NO_REPORT
from bflnode.consensus.codec.types import BlobId
from bflnode.consensus.rounds.screening.label_check import label_report
from bflnode.fl.models.task_model import TaskModel
from bflnode.fl.scoring.label_check import finding_text
from bflnode.fl.tensors.weights import serialize
from bflnode.node.workers.aggregation.joint_model import JointSource, report_for
from bflnode.node.workers.scoring_jobs import joint_tensors

from .chain import VirtualChain
from .file import ExperimentError
from .store import RunFolder

if TYPE_CHECKING:
    from bflnode.fl.simulation.client_round import ClientJob, ClientResult

_log = logging.getLogger(__name__)


class LabelChecks:
    """The checks of one run. Malicious clients skip theirs, because an attacker would not report itself.

    The operator of a `confirming` client confirms its labels at the first warning, so it sends at most one report.

    Attributes:
        reports: the running round's, by client.
        needed: the hexadecimal ids of the models that the next checks read, which a checkpoint must keep.
    """

    def __init__(
        self,
        chain: VirtualChain,
        folder: RunFolder,
        model: TaskModel,
        malicious: Collection[int],
        confirming: Collection[int] = (),
    ) -> None:
        self._chain = chain
        self._folder = folder
        self._model = model
        self._malicious = malicious
        self._confirming = confirming
        self._reported: set[int] = set()
        self._read_rounds = 0
        self.reports: dict[int, int] = {}
        self.needed: set[str] = set()
        self._warned: set[int] = set()

    def added_to(self, job: "ClientJob") -> "ClientJob":
        """A client's job with its joint model, if the running round checks labels."""
        source = self._chain.joint_source(job.owners[0])
        if source is None or job.owners[0] in self._malicious or self._has_confirmed(job.owners[0]):
            return job
        joint, known = self._joint(source)
        duty = self._chain.training(job.owners[0])
        bases = () if duty is None else (duty.base, *(duty.other_bases if job.other_bases else ()))
        clusters = ((index, source.in_cluster(base)) for index, base in enumerate(bases))
        second = tuple((index, *self._joint(peers)) for index, peers in clusters if peers)
        return replace(job, joint=joint, known_classes=known, cluster_joints=second)

    def _joint(self, source: JointSource) -> tuple[bytes, tuple[int, ...]]:
        """The canonical tensors of a joint model, and the classes that it knows."""
        joint = source.model(lambda blob: str(self._folder.model_path(blob.hex())))
        try:
            tensors = joint_tensors(joint, self._model)
        except (OSError, ValueError) as error:
            raise ExperimentError(
                f"a model of the last round cannot be read ({error}): {self._folder.remedy}"
            ) from error
        return serialize(dict(tensors)), joint.known_classes

    def _has_confirmed(self, client: int) -> bool:
        """Earlier reports are read from the chain, so that a resumed run knows them."""
        if client not in self._confirming:
            return False
        while (settled := self._chain.settled(self._read_rounds + 1)) is not None:
            reporters = (one.account for one in settled.clients if label_report(one.revealed) != NO_REPORT)
            self._reported.update(map(self._chain.number_of, reporters))
            self._read_rounds += 1
        return client in self._reported

    def collect(self, run: str, results: "Mapping[int, ClientResult]") -> None:
        """Make the round's `reports`. A client's finding is logged once."""
        self.reports = {}
        for client, result in results.items():
            if (report := report_for(result.labels)) != NO_REPORT:
                self.reports[client] = report
            if result.labels.fails and client not in self._warned:
                self._warned.add(client)
                module = self._model.manifest.module
                names = (module.class_names if module else ()) or result.class_names
                _log.warning("%s, client %d: %s", run, client, finding_text(result.labels, names))

    def keep_models(self, clients: Iterable[int], revealed: Mapping[BlobId, bytes]) -> None:
        """Once a round is settled, store the revealed models that the next round's clients will subtract."""
        sources = filter(None, map(self._chain.joint_source, clients))
        needed = {blob for source in sources for blob in source.files()}
        for blob in needed & revealed.keys():
            self._folder.put_model(blob.hex(), revealed[blob])
        self.needed = {blob.hex() for blob in needed}
