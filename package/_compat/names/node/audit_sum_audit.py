"""The released module `bflnode.node.audit.sum_audit`."""

from dataclasses import dataclass

from bflnode.consensus.chain.terms import Terms
from bflnode.node.workers.round_schemes import RoundScheme, SumScheme

from .audit_reexecution import RoundAudit


@dataclass(frozen=True, slots=True)
class SumAudit(RoundAudit):
    """The `AggregationAudit` of a round whose clients sent vectors."""

    terms: Terms

    def _scheme(self) -> RoundScheme:
        return SumScheme(self.specification, self.blobs, self.terms)
