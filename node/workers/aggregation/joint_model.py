"""The label check of nodes and experiments: the other sites' joint model of a settled round, and a site's report."""

from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import cached_property

from bflnode.consensus.chain.screen_records import CONFUSED, NO_REPORT, ScreenedUpdate
from bflnode.consensus.chain.specification import (
    PERMILLE,
    STRATEGY_RULES,
    AggregationFunctionId,
    TaskSpecification,
    Weighting,
)
from bflnode.consensus.chain.task import SettledClient, SettledRound, held_classes
from bflnode.consensus.chain.terms import (
    NO_BLOB,
    Terms,
    has_group_models,
    optimiser_of,
)
from bflnode.consensus.codec.types import AccountId, BlobId
from bflnode.consensus.rounds.clustering.base_models import majority_cluster
from bflnode.consensus.rounds.screening.verdicts import verdicts_of
from bflnode.fl.aggregate.leave_one_out import Influence
from bflnode.fl.scoring.label_check import LabelCheck
from bflnode.fl.train.momentum import share_of_last_round
from bflnode.node.workers.jobs import JointModel, LookAhead, OwnContribution, Start

from .job_planning import strategy_of


def report_for(found: LabelCheck) -> int:
    """The label report that a site sends for a result, or `NO_REPORT`."""
    return CONFUSED if found.fails else NO_REPORT


@dataclass(frozen=True, slots=True)
class _Totals:
    """The facts of a settled round that are the same for all sites.

    Attributes:
        positions: of the sites whose updates are in the round's last output, by account.
        weight: the sum of those sites' weights.
        class_weights: the same sum over each class's holders.
        holders: the number of each class's holders.
        verdicts: on the screened updates, by account.
    """

    positions: Mapping[AccountId, int]
    weight: int
    class_weights: Mapping[int, int]
    holders: Mapping[int, int]
    verdicts: Mapping[AccountId, ScreenedUpdate]


@dataclass(frozen=True)
class JointSource:
    """A settled round as one site sees it. With `cluster`, that cluster's output takes the place of the last one."""

    specification: TaskSpecification
    terms: Terms | None
    settled: SettledRound
    account: AccountId
    cluster: int | None = None

    def in_cluster(self, base: BlobId) -> "JointSource | None":
        """The source for a second check under PAA: the other members of the cluster whose model the site trains from.

        The global model mixes the clusters, so it can confuse the correct labels of a minority with other inputs. None
        if the task has no second check, or the cluster no other member.
        """
        aggregation, is_mixed = self.settled.aggregation, STRATEGY_RULES[self.specification.rule].mixes_global_model
        if is_mixed or aggregation is None:
            return None
        clusters = aggregation.outputs[: len(aggregation.centroids)]
        if len(clusters) < 2 or base not in clusters:
            return None
        source = replace(self, cluster=clusters.index(base))
        return source if source.is_usable else None

    def seen_by(self, account: AccountId) -> "JointSource":
        """The same round as another site sees it. Both share the sums over all sites."""
        other = replace(self, account=account)
        vars(other)["_totals"] = self._totals
        return other

    @cached_property
    def _totals(self) -> _Totals:
        clients, class_weights, holders = self.settled.clients, Counter[int](), Counter[int]()
        positions = {clients[at].account: at for at in self._averaged}
        for client in (clients[at] for at in positions.values()):
            holders.update(held := held_classes(client.classes))
            class_weights.update(dict.fromkeys(held, self._weight(client)))
        verdicts = {clients[at].account: one for at, one in verdicts_of(self.settled).items()}
        weight = sum(self._weight(clients[at]) for at in positions.values())
        return _Totals(positions, weight, class_weights, holders, verdicts)

    @property
    def others(self) -> list[SettledClient]:
        """The other sites whose updates are in the round's last output. Without any, there is no joint model."""
        return [self.settled.clients[at] for at in self._averaged if self.settled.clients[at].account != self.account]

    @property
    def _averaged(self) -> tuple[int, ...]:
        """The positions of the sites whose updates are in the round's last output."""
        included, aggregation = self.settled.included, self.settled.aggregation
        if aggregation is None or aggregation.keeps_result:
            return ()
        if clusters := aggregation.result_clusters if self.cluster is None else (self.cluster,):
            return tuple(at for at in included if self.settled.clients[at].cluster in clusters)
        majority = majority_cluster(aggregation.labels) if has_group_models(self.terms) else None
        return (
            included
            if majority is None
            else tuple(at for at in included if self.settled.clients[at].cluster == majority)
        )

    @property
    def verdict(self) -> ScreenedUpdate | None:
        """The verdict on this site's update, if it was screened."""
        return self._totals.verdicts.get(self.account)

    @property
    def is_usable(self) -> bool:
        """Whether there is a joint model, with BatchNorm statistics that suit this site's inputs."""
        has_others = len(self._totals.positions) > (self.account in self._totals.positions)
        return has_others and not (self.verdict is not None and self.verdict.has_outlying_statistics)

    def files(self) -> list[BlobId]:
        """The files that `model` names."""
        named: list[BlobId] = []

        def note(blob: BlobId) -> str:
            named.append(blob)
            return ""

        self.model(note)
        return named

    def model(self, path_of: Callable[[BlobId], str]) -> JointModel:
        """The joint model in terms of stored files."""
        assert self.settled.aggregation is not None, "there are other sites"
        class_weights = Counter(self._totals.class_weights)
        if (position := self._totals.positions.get(self.account)) is not None:
            own = self.settled.clients[position]
            for one in held_classes(own.classes):
                class_weights[one] -= self._weight(own)
                if self._totals.holders[one] == 1:
                    del class_weights[one]
        common = path_of(self.settled.aggregation.outputs[-1 if self.cluster is None else self.cluster])
        return JointModel(common, tuple(sorted(class_weights)), self._contribution(path_of, class_weights))

    def _contribution(self, path_of: Callable[[BlobId], str], class_weights: Counter[int]) -> OwnContribution | None:
        """None if the site's update is not in the last output, or entered it by a rule that is not linear."""
        settled, specification = self.settled, self.specification
        position = self._totals.positions.get(self.account)
        if position is None or specification.combination is not AggregationFunctionId.MEAN or optimiser_of(self.terms):
            return None
        own, verdict = settled.clients[position], self.verdict
        assert own.revealed is not None, "its update was aggregated"
        factor, ahead = 1.0 if verdict is None else verdict.factor, None
        if factor != 1 and settled.screen and (previous := settled.screen.sites[position].previous_base) != NO_BLOB:
            share = share_of_last_round(specification.momentum_permille / PERMILLE, settled.slot.number)
            ahead = LookAhead(path_of(previous), share)
        start = Start(path_of(own.base), ahead)
        return OwnContribution(path_of(own.revealed.model), start, factor, self._influence(own, class_weights))

    def _influence(self, own: SettledClient, class_weights: Counter[int]) -> Influence:
        weight, shared = self._weight(own), class_weights.keys() & held_classes(own.classes)
        classes = range(self.specification.classes if strategy_of(self.specification).needs_class_rows else 0)
        return Influence(
            ratio=weight / (self._totals.weight - weight),
            server_step=self.specification.step_permille / PERMILLE,
            class_ratios=tuple(weight / class_weights[one] if one in shared else 0.0 for one in classes),
        )

    def _weight(self, client: SettledClient) -> int:
        return client.samples if self.specification.weighting is Weighting.SAMPLES else 1
