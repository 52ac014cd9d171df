"""Aggregation with a task's weighting and server learning rate, which methods do not all have. Imports torch."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from statistics import median_low

from bflnode.consensus.chain.specification import PERMILLE, TaskSpecification, Weighting
from bflnode.consensus.chain.task import MOST_MEDIAN_SAMPLES
from bflnode.fl.aggregate.strategies import AggregationRule, Contribution, outputs
from bflnode.fl.methods.method import Gathered, Sent
from bflnode.fl.tensors.weights import Tensor


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskAggregationInput(Gathered):
    """The input of an aggregation that follows a task's specification."""

    specification: TaskSpecification

    def outputs(self, rule: AggregationRule, labels: Sequence[int]) -> dict[int, dict[str, Tensor]]:
        """The model of each cluster."""
        rule = replace(self._completed(rule), server_step=self.specification.step_permille / PERMILLE)
        return dict(outputs(rule, contributions(self.sent, self.specification), labels))


def contributions(updates: Sequence[Sent], specification: TaskSpecification | None) -> list[Contribution]:
    """The updates with a task's weighting, or with equal weights. Sample counts are capped as the ledger caps them."""
    is_weighted = specification is not None and specification.weighting is Weighting.SAMPLES
    cap = MOST_MEDIAN_SAMPLES * median_low(sent.samples for sent in updates)
    return [
        Contribution(
            sent=sent.tensors,
            received=sent.received,
            holds=[count > 0 for count in sent.histogram],
            weight=min(sent.samples, cap) if is_weighted else 1,
        )
        for sent in updates
    ]
