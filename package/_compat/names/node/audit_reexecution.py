"""Retired names of `bflnode.node.audit.reexecution`."""

from dataclasses import dataclass, field
from pathlib import Path

from bflnode.consensus.chain.task import Aggregation, SettledRound
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.codec.types import BlobId
from bflnode.node.audit.reexecution import AggregationAudit, _Audit
from bflnode.node.workers.round_schemes import ModelScheme, RoundScheme

COPY_BYTES = 1024 * 1024
"""Piece in which `file_id` hashes a file."""


@dataclass(frozen=True, slots=True)
class RoundAudit(_Audit):
    """The `AggregationAudit` of a round whose clients sent models."""

    settled: SettledRound
    aggregation: Aggregation
    is_compressed: bool = field(default=False, kw_only=True)

    def run(self) -> tuple[BlobId, ...]:
        """See `AggregationAudit.run`."""
        subject = (self.height, self.specification, self.blobs, self.settled, self.aggregation)
        return AggregationAudit(*subject, self._scheme()).run()

    def _scheme(self) -> RoundScheme:
        return ModelScheme(self.specification, self.blobs, self.manifest, is_compressed=self.is_compressed)


def file_id(path: Path) -> BlobId:
    """The blob id of a file's content."""
    with path.open("rb") as file:
        return manifest_of(iter(lambda: file.read(COPY_BYTES), b"")).id
