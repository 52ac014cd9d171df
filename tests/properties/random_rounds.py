"""Random tasks, and the transactions of their rounds: mostly plausible, with extreme values and faults in between."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import combinations
from random import Random

from bflnode.consensus.chain import transaction as transactions
from bflnode.consensus.chain.edition import EditionRules
from bflnode.consensus.chain.screen_records import (
    CONFUSED,
    MAX_NORM,
    NO_REPORT,
    OUTLYING_EXPONENT,
    SKETCH_BYTES,
    ScreenContext,
)
from bflnode.consensus.chain.selection_terms import SelectionTerms
from bflnode.consensus.chain.specification import AggregationFunctionId, Similarity, StrategyId, TaskSpecification
from bflnode.consensus.chain.sum_terms import Method, SumTerms
from bflnode.consensus.chain.task import LearningRound, Phase, RoundClient, Task
from bflnode.consensus.chain.terms import NO_BLOB, Election, Pay, Screen, Terms, is_masked, sums_of
from bflnode.consensus.chain.transaction import AggregateBody, Body, Fault, SumOutcome
from bflnode.consensus.codec.types import TOKEN, AccountId, BlobId
from bflnode.consensus.rounds.aggregation import round_clusters
from bflnode.consensus.rounds.clustering.base_models import allowed_clusters, offered_bases
from bflnode.consensus.rounds.clustering.cluster_count import round_history
from bflnode.consensus.rounds.clustering.roster import result_source, round_roster
from bflnode.consensus.rounds.clustering.spectral import SIMILARITY_ONE, triangle_from_matrix
from bflnode.consensus.rounds.screening.label_check import takes_label_reports
from bflnode.consensus.rounds.screening.verdicts import MIN_SITES, claimed_verdicts
from bflnode.consensus.rounds.sums import sum_outputs
from bflnode.consensus.state.tables import TASKS
from tests.consensus.economy.contract_harness import TERMS, VALUED_TERMS
from tests.consensus.harness import Harness, bits, blob, similarity
from tests.consensus.label_reports import encode_report
from tests.consensus.rounds.screening.test_sum_bounds import HUGE, POSSIBLE
from tests.consensus.setups import SPECIFICATION

USUAL_NORM, USUAL_AGREEMENT = 10**6, 7_000
USUAL_SKETCH, OPPOSED_SKETCH = b"\xf1" * SKETCH_BYTES, b"\x1f" * SKETCH_BYTES


def random_task(random: Random, rules: EditionRules, *, is_founding: bool) -> tuple[TaskSpecification, Terms]:
    """A founding task repeats where it can, so it has neither Shapley pay nor masks."""
    least = random.randint(1, 4)
    specification = replace(
        SPECIFICATION,
        rounds=random.choice([1, 2, 4, 15]),
        reward=TOKEN if is_founding else random.choice([0, 1, 7, TOKEN, TOKEN]),
        clients_min=least,
        clients_start=random.randint(least, 6),
        clusters=random.choice([1, 2, 3, 8]),
        rule=random.choice(list(StrategyId)),
        combination=AggregationFunctionId.MEDIAN if random.random() < 0.25 else AggregationFunctionId.MEAN,
        momentum_permille=random.choice([0, 700]),
        validation_set=blob("validation"),
    )
    selection = SelectionTerms("loss", False, random.randint(0, 3), True) if random.random() < 0.3 else None
    if not is_founding and random.random() < 0.25:
        return _sum_task(random, rules, specification, selection)
    terms = replace(
        TERMS if is_founding else random.choice([TERMS, VALUED_TERMS]),
        election=random.choice(list(Election)),
        screen=random.choice([Screen.UNSET, Screen.ON, Screen.STRICT]),
        adapts_clusters=rules.adapts_clusters and random.random() < 0.8,
        selection=selection,
    )
    is_default = (specification.rule, specification.combination, terms.pay) == (
        StrategyId.PRIOR_ROWS,
        AggregationFunctionId.MEAN,
        Pay.BFLN,
    )
    if rules.has_group_models and is_default and terms.election is not Election.STAKE:
        specification = replace(specification, similarity=Similarity.UPDATES, shared_permille=0)
        terms = replace(terms, has_group_models=True)
    return specification, terms


def _sum_task(
    random: Random, rules: EditionRules, specification: TaskSpecification, selection: SelectionTerms | None
) -> tuple[TaskSpecification, Terms]:
    summed = replace(
        specification,
        clients_min=3,
        clients_start=4,
        clusters=1,
        rule=StrategyId.PAA,
        combination=AggregationFunctionId.MEAN,
        momentum_permille=0,
        similarity=Similarity.UPDATES,
    )
    sums = SumTerms(Method.MEAN, summed.model_bytes, is_masked=True)
    epsilon_milli = random.choice([0, 2_000])
    terms = replace(TERMS, election=Election.STAKE, sums=sums, selection=selection, epsilon_milli=epsilon_milli)
    if rules.screens_sums and epsilon_milli:
        sums = replace(sums, method=Method.NEWTON, is_masked=summed.rounds == 2)
        terms = replace(terms, sums=sums, schema=blob("schema"))
    return summed, terms


@dataclass(frozen=True)
class RandomRound:
    """The present phase of a running round. `fault_rate` is the probability of each copy, lie or withheld vote."""

    random: Random
    harness: Harness
    current: LearningRound
    fault_rate: float

    @property
    def task(self) -> Task:
        return TASKS.get(self.harness.tree, self.current.slot.task)

    def bodies(self) -> Iterator[tuple[AccountId, Body]]:
        """Each sender with its transaction, whether or not it has sent one already."""
        current = self.current
        match current.phase:
            case Phase.COMMIT:
                yield from ((client.account, self._commit(client)) for client in current.clients)
            case Phase.REVEAL:
                yield from ((client.account, self._reveal(client)) for client in current.clients)
            case Phase.AVAILABLE:
                yield from ((voter.account, self._available()) for voter in current.committee)
            case Phase.AGGREGATE:
                aggregator = current.line[0] if self._happens(0.6) else self.random.choice(current.line)
                yield aggregator.account, self._sum() if sums_of(self.task.terms) else self._aggregate()
            case Phase.ATTEST:
                yield from ((voter.account, self._attest()) for voter in current.committee)

    def _happens(self, probability: float) -> bool:
        return self.random.random() < probability

    def _new_blob(self) -> BlobId:
        return BlobId(self.random.randbytes(32))

    def _secrets(self, client: RoundClient) -> tuple[BlobId, BlobId, bytes]:
        """A client's model, salt and metric report, which are the same for its COMMIT and its REVEAL."""
        own = Random(client.account + self.current.slot.to_bytes())
        salt, model = BlobId(own.randbytes(32)), BlobId(own.randbytes(32))
        if self.task.only_evaluates:
            model = NO_BLOB
        elif own.random() < self.fault_rate:
            model = own.choice([client.base, client.base, blob("copy")])
        plausible = (9).to_bytes(16, "little") + own.randbytes(3) + bytes(13)
        report = b"" if self.current.scored == NO_BLOB else own.choice([b"", own.randbytes(32), plausible])
        return model, salt, report

    def _commit(self, client: RoundClient) -> Body:
        slot, (model, salt, report) = self.current.slot, self._secrets(client)
        committer = self.harness.chain_id, slot, client.account
        if is_masked(self.task.terms):  # it commits to a public key, for which the salt serves
            return transactions.MaskedCommit(slot, transactions.model_commitment(*committer, salt, salt), salt)
        offered = offered_bases(self.harness.tree, self.task, client)
        base = offered[salt[1] % len(offered)] if offered and salt[0] % 3 == 0 else client.base
        commitment = transactions.model_commitment(*committer, model, salt, report)
        return transactions.commit_body(slot, commitment, given=client.base, chosen=base)

    def _reveal(self, client: RoundClient) -> Body:
        model, salt, report = self._secrets(client)
        size = 0 if self.task.only_evaluates else self.task.specification.model_bytes
        return transactions.reveal_body(self.current.slot, model, size, salt, report, label_report=self._label_report())

    def _label_report(self) -> int:
        if not takes_label_reports(self.current) or self._happens(0.1):
            return NO_REPORT
        if self.current.screen is not None and self.current.screen.is_second_version:
            return CONFUSED if self._happens(0.25) else NO_REPORT
        auc = self.random.choice([0.5, 0.65]) if self._happens(0.2) else self.random.uniform(0.7, 1)
        return encode_report(auc, is_confused=self._happens(0.15))

    def _available(self) -> Body:
        clients = self.current.clients
        candidates = [position for position, client in enumerate(clients) if client.is_candidate]
        found = [position for position in candidates if not self._happens(self.fault_rate)]
        return transactions.Available(self.current.slot, bits(found, len(clients)))

    def _attest(self) -> Body:
        aggregation = self.current.aggregation
        fault = self.random.choice(list(Fault)) if self._happens(self.fault_rate) else Fault.NONE
        return transactions.Attest(self.current.slot, aggregation.transaction, fault, bits((), len(aggregation.labels)))

    def _sum(self) -> Body:
        outcome = SumOutcome.CONTINUES if self._happens(0.7) else self.random.choice(list(SumOutcome))
        common = self.current.slot, b"", (self._new_blob(),) * 2, None, outcome
        if (screen := self.current.screen) is None:
            return transactions.SumAggregate(*common)
        measured = [
            self.random.choice([POSSIBLE, HUGE]) for _ in self.current.included[: 1 if screen.is_masked else None]
        ]
        if POSSIBLE not in measured:
            common = *common[:2], sum_outputs(self.current.clients[0].base, self.current.state), None, SumOutcome.SPOILT
        return transactions.ScreenedSum(*common, tuple(measured))

    def _aggregate(self) -> Body:
        current, task = self.current, self.task
        accounts = [current.clients[position].account for position in current.included]
        body = AggregateBody(current.slot, b"", (), None)
        if current.screen is not None and len(accounts) >= MIN_SITES and self._happens(0.95):
            body = self._with_measurements(body, current.screen, accounts)
        verdicts = claimed_verdicts(current, body)
        accepted = [account for index, account in enumerate(accounts) if not verdicts or verdicts[index].is_accepted]
        triangle, history = self._similarities(accepted), round_history(self.harness.tree, task, current)
        bases = [current.clients[position].base for position in current.included]
        most = allowed_clusters(task.specification, task.terms, current.slot.number)
        roster = round_roster(self.harness.tree, task, current)
        labels, centroids = round_clusters(triangle, accounts, verdicts, most, history, bases, roster)
        *models, result = (self._new_blob() for _ in range(len(centroids) + 1))
        kept = result_source(roster, accounts, bases, verdicts, labels).kept
        return replace(body, triangle=triangle, outputs=(*models, result if kept == NO_BLOB else kept))

    def _with_measurements(
        self, body: AggregateBody, screen: ScreenContext, accounts: Sequence[AccountId]
    ) -> AggregateBody:
        """A fifth of the keys send long updates in the opposite direction in most rounds."""
        is_opposed = [account[0] % 5 == 0 and self._happens(0.8) for account in accounts]
        norms, agreements, exponents, sketches = zip(*map(self._measurement, is_opposed), strict=True)
        exponents = exponents if screen.uses_median_statistics else ()
        sketches = sketches if screen.uses_sketches and self._happens(0.95) else ()
        return transactions.screened_body(body, norms, agreements, exponents, sketches)

    def _measurement(self, is_opposed: bool) -> tuple[int, int, int, bytes]:
        """An update's norm, agreement, variance exponent and sketch."""
        random, norm, agreement, exponent, sketch = self.random, USUAL_NORM, USUAL_AGREEMENT, 0, USUAL_SKETCH
        if is_opposed:
            norm, agreement, sketch = 3 * norm, -agreement, OPPOSED_SKETCH
        if self._happens(0.1):
            norm = random.choice([0, 1, 100 * USUAL_NORM, MAX_NORM])
        if self._happens(0.2):
            agreement = random.randint(-SIMILARITY_ONE, SIMILARITY_ONE)
        if self._happens(0.25):
            exponent = random.choice([-255, OUTLYING_EXPONENT, 255])
        if self._happens(0.2):
            sketch = random.choice([random.randbytes(SKETCH_BYTES), bytes(SKETCH_BYTES), b"\x88" * SKETCH_BYTES])
        return norm, agreement, exponent, sketch

    def _similarities(self, accounts: Sequence[AccountId]) -> bytes:
        """Mostly three noisy groups that last from round to round; otherwise equal or extreme values."""
        matrix = similarity([account[1] % 3 for account in accounts])
        shape = self.random.choices(["groups", "equal", "extreme"], [3, 1, 1])[0]
        level = self.random.choice([-SIMILARITY_ONE, 0, SIMILARITY_ONE])
        for row, column in combinations(range(len(accounts)), 2):
            if shape == "groups":
                value = matrix[row][column] + self.random.randint(-999, 999)
            else:
                value = level if shape == "equal" else self.random.choice([-SIMILARITY_ONE, SIMILARITY_ONE])
            matrix[row][column] = matrix[column][row] = value
        return triangle_from_matrix(matrix)
