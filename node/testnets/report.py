"""What a testnet did, read from the homes of its stopped nodes, and checked: nothing is taken from what a node said.

This module collects the figures of rounds and balances. `checks` verifies the chain, and `report_text` prints both.
"""

import json
import shlex
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from statistics import fmean
from typing import Any

from pydantic import TypeAdapter

from bflnode.consensus.chain.specification import Similarity
from bflnode.consensus.chain.task import SettledClient, SettledRound, Task
from bflnode.consensus.chain.terms import optimiser_of
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import Amount
from bflnode.consensus.economy.reputation import settled_rounds
from bflnode.consensus.rounds.sums import has_failed
from bflnode.consensus.state.tables import TASKS, all_tasks, stake_of
from bflnode.fl.data.planted_groups import group_of
from bflnode.fl.models.forest import TREES
from bflnode.fl.models.gam import GAM
from bflnode.fl.scoring.comparison import Comparison, mean_comparison, with_verdict
from bflnode.fl.scoring.evaluation import Means, means_of
from bflnode.fl.scoring.metrics import Metrics
from bflnode.fl.scoring.verdict import Verdict
from bflnode.fl.sums.gam.budget import size_error
from bflnode.node.api.analysis_types import AnalysisInfo
from bflnode.node.api.errors import InspectionError
from bflnode.node.api.learning_types import SiteFinding
from bflnode.node.api.round_view import RoundElection
from bflnode.node.api.site_model_types import SiteModels
from bflnode.node.api.statement import Statement
from bflnode.node.api.task_kinds import report_keys
from bflnode.node.audit.statement import task_statement
from bflnode.node.chain.task_reputation import task_bars
from bflnode.node.config.home import Home
from bflnode.node.config.testnet_notes import without_notes
from bflnode.node.findings.screening import task_warnings
from bflnode.node.journal import EVALUATIONS, RoundEntry
from bflnode.node.models.next_step import finished_task, trees_obstacle
from bflnode.node.models.result_groups import group_remarks
from bflnode.node.privacy.guarantee import epsilon_asked, founding_privacy_text
from bflnode.node.queries.analyses import analysis
from bflnode.node.queries.chain_queries import ChainQueries, Sources
from bflnode.node.queries.manifests import known_model
from bflnode.node.queries.rounds import clusters_json, round_view
from bflnode.node.queries.selection import selection_json
from bflnode.node.queries.sum_tasks import strategy_text
from bflnode.node.queries.task_remarks import earlier_remarks, task_remarks
from bflnode.node.reports.cluster_text import UNIT, separation
from bflnode.node.task_profile import profile_of
from bflnode.node.tasks.notes import privacy_note

from .checks import Check, CommonChain, StoppedNode, check_analysis
from .earnings import earnings_of
from .faulty_nodes import ScreeningLine, faulty_names, screening_lines, trial_findings
from .folder import SampleCounts, Testnet, load_testnet
from .holdout.validation import validation_remarks
from .repair import Repair, open_stopped, repair_results


@dataclass(frozen=True, slots=True)
class Payment:
    """What a client got in a learning round, in micro-tokens. `cluster` is None for one that wasn't aggregated."""

    node: str
    account: str
    cluster: int | None
    exclusion: str
    gross: Amount
    fee: Amount
    net: Amount


@dataclass(frozen=True, slots=True)
class RoundLine:
    """One settled learning round. Accuracies, loss and training time are means over the nodes that measured them.

    Attributes:
        number: from 1.
        attempt: from 0; a later one means that earlier ones were void.
        height: of the block that settled it.
        packer: who proposed the block with the aggregation; the aggregator, unless it missed its turn to propose.
        aggregator: who aggregated; None for a round whose every attempt was void.
        clients: how many took part.
        clusters: sizes, in the order of labels.
        received_accuracy: of what clients predicted with before training, on their own test data.
        post_accuracy: after local training, before aggregation.
        control_accuracy: of a model trained on the own data alone.
        global_accuracy: of the model that clients received, on the global test set.
        loss: of the last local epoch.
        training_s: of local training.
        seconds: from its opening to its settlement, in header time.
        reward: what was paid out, in micro-tokens.
        aggregator_income: fees and dust, in micro-tokens.
        payments: one a client.
        measured: all that nodes measured on their own test data, as means: `received`, `post`, `control`.
        metrics: for the same stages, the unweighted mean of each named metric over the nodes that report it.
        is_spoilt: the round's sum was invalid and changed nothing.
        comparison: the mean of the nodes' evaluations of the model that the round produced, where they have any.
        task: the number of its task.
        election: how its aggregator was elected, as in the round's view.
        centroids: the nodes that are their clusters' centroids, or tie with one.
        correlations: the mean correlation within clusters and between them; each is None without such a pair.
    """

    number: int
    attempt: int
    height: int
    packer: str
    aggregator: str | None
    clients: int
    clusters: tuple[int, ...]
    received_accuracy: float | None
    post_accuracy: float | None
    control_accuracy: float | None
    global_accuracy: float | None
    loss: float | None
    training_s: float | None
    seconds: float
    reward: Amount
    aggregator_income: Amount
    payments: tuple[Payment, ...]
    measured: Mapping[str, Means | None] = field(default_factory=dict)
    metrics: Mapping[str, Metrics] = field(default_factory=dict)
    is_spoilt: bool = False
    comparison: Comparison | None = None
    task: int = 0
    election: RoundElection | None = None
    centroids: tuple[str, ...] = ()
    correlations: tuple[float | None, float | None] = (None, None)


@dataclass(frozen=True, slots=True)
class SiteAccuracy:
    """The two accuracies of a site's final verdict on the first task."""

    together: float
    alone: float


@dataclass(frozen=True, slots=True)
class BalanceLine:
    """The free balance of a node's account before and after, in micro-tokens.

    Attributes:
        node: its name.
        account: its account.
        stake: what is bonded beside the balance.
        before: in the genesis; 0 for a node that came later.
        after: at the common height.
        earned: all of its income: as a client, as an aggregator, as a computing centre.
        rounds_paid: in how many rounds it was paid as a client.
        worth: the part of `earned` that was paid for what its models were worth.
        why: what it came from, in a few words.
    """

    node: str
    account: str
    stake: Amount
    before: Amount
    after: Amount
    earned: Amount
    rounds_paid: int
    worth: Amount = 0
    why: str = ""


@dataclass(frozen=True, slots=True)
class Report:
    """All about a testnet; turns into JSON as it is.

    Attributes:
        directory: of the testnet.
        chain: name, id, height, head, state root, transactions, supply.
        options: what was asked for.
        checks: in the order in which people read them.
        rounds: the settled ones.
        balances: one a node.
        sites: for a tabular task, each node's evaluation of its final model.
        comparison: the mean over `sites`; None if there are none.
        analysis: the result, if the testnet's task is an analysis.
        screening: the faulty nodes, and any others that the screen objected to.
        models: each honest site's final scores of the global, the personalised and the local-only model.
        accuracies: each honest site's comparison with training alone, for a classifier of images or texts.
        groups: each founding node's planted group, if the data has any.
        samples: where the samples of a partitioned dataset went.
        statements: each task's pay statement.
        names: the name of each node's and guest's account.
        findings: the warnings about sites and masked totals, with the private ones of the nodes' homes.
        label_mismatches: by site, how its classes differ from the other sites', and how to map them.
    """

    directory: str
    chain: dict[str, Any]
    options: dict[str, Any]
    checks: tuple[Check, ...]
    rounds: tuple[RoundLine, ...]
    balances: tuple[BalanceLine, ...]
    sites: Mapping[str, Comparison] = field(default_factory=dict)
    comparison: Comparison | None = None
    analysis: AnalysisInfo | None = None
    screening: tuple[ScreeningLine, ...] = ()
    models: Mapping[str, SiteModels] = field(default_factory=dict)
    accuracies: Mapping[str, SiteAccuracy] = field(default_factory=dict)
    groups: Mapping[str, str] = field(default_factory=dict)
    samples: SampleCounts | None = None
    statements: tuple[Statement, ...] = ()
    names: Mapping[str, str] = field(default_factory=dict)
    findings: tuple[SiteFinding, ...] = ()
    label_mismatches: Mapping[str, str] = field(default_factory=dict)

    @property
    def passed(self) -> bool:
        """Whether every check holds."""
        return all(check.ok for check in self.checks)

    def to_json(self) -> dict[str, Any]:
        """What `json.dumps` takes; keys are stable."""
        return {"passed": self.passed, **asdict(self)}


class ReportError(Exception):
    """There is nothing to report on; the message says why."""


def make_report(testnet: Testnet) -> Report:
    """Check a stopped testnet, after repairing its results. Imports torch, to aggregate every round again.

    Raises:
        HomeError: a home can't be used.
        InUseError: a node is still running.
        StorageError: the disk is at fault.
        ReportError: the nodes have no blocks.
    """
    with ExitStack() as stack:
        nodes = tuple(open_stopped(home, stack) for home in testnet.homes)
        height = min(node.store.tip().height for node in nodes)
        if height == 0:
            behind = next(node.name for node in nodes if node.store.tip().height == 0)
            raise ReportError(
                f"{behind} has no blocks: see its log with `bflnode testnet logs {shlex.quote(str(testnet.directory))}`"
            )
        repair = repair_results(nodes, is_live=testnet.options.is_live)
        chain = CommonChain(nodes, height, is_live=testnet.options.is_live)
        chain.names |= {home.load_account(): name for name, home in testnet.guests.items()}
        return _Reporter(testnet, chain, repair).report()


class _Reporter:
    """Collects the figures of a testnet's chain."""

    def __init__(self, testnet: Testnet, chain: CommonChain, repair: Repair) -> None:
        self._repair = repair
        self._testnet = testnet
        self._chain = chain

    def report(self) -> Report:
        header = self._chain.reference.header(self._chain.height)
        transactions, checks = self._chain.verify()
        checks += self._repair.failures
        result, models = self._analysis(), self._final_models()
        sites = {name: _judged(own, models.get(name)) for name, own in self._final_comparisons().items()}
        options = self._testnet.options
        founders = self._testnet.nodes[: options.nodes] if options.has_planted_groups else ()
        return Report(
            directory=str(self._testnet.directory),
            chain={
                "name": self._chain.genesis.name,
                "id": self._chain.genesis.chain_id.hex(),
                "height": self._chain.height,
                "head": header.id.hex(),
                "state_root": header.state_root.hex(),
                "transactions": transactions,
                "supply": self._chain.genesis.supply,
                "nodes": len(self._chain.nodes),
                "privacy": founding_privacy_text(self._chain.genesis),
                **self._model_facts(),
            },
            options=asdict(options),
            checks=checks if result is None else (*checks, check_analysis(result)),
            rounds=tuple(self._round(record) for record in self._chain.settled),
            balances=tuple(self._balance(node) for node in self._chain.nodes),
            analysis=result,
            screening=screening_lines(self._testnet, self._chain.state, self._chain.settled, self._chain.names),
            sites=sites,
            comparison=mean_comparison(list(sites.values())),
            models=models,
            accuracies=_accuracies(models),
            groups={name: group_of(index) for index, name in enumerate(founders)},
            samples=self._testnet.samples,
            label_mismatches=self._testnet.label_mismatches,
            statements=tuple(map(self._statement, all_tasks(self._chain.state))),
            names={account_text(account): name for account, name in self._chain.names.items()},
            findings=tuple(
                one.to_json() for one in trial_findings(self._testnet, self._chain.state, self._chain.settled)
            ),
        )

    @property
    def _honest(self) -> list[StoppedNode]:
        return [node for node in self._chain.nodes if node.name not in faulty_names(self._testnet)]

    def _statement(self, task: Task) -> Statement:
        state = self._chain.state
        return {**task_statement(self._chain.genesis, state, task), "barred": task_bars(state, task)}

    def _model_facts(self) -> dict[str, Any]:
        first = all_tasks(self._chain.state)[0]
        model = next(filter(None, (known_model(node.blobs, first) for node in self._chain.nodes)), None)
        options_suffice = profile_of(first).has_clusters and optimiser_of(first.terms) is None
        unnamed = [one for one in task_warnings(self._chain.state, first) if one.site is None]  # sites have own lines
        names = {node.name: account_text(node.account) for node in self._chain.nodes}
        group_cautions = group_remarks(self._chain.state, first, names)
        return {
            "model": first.specification.architecture if model is None else model.label,
            **report_keys(first),
            "selection": selection_json(self._chain.state, first),
            "remarks": task_remarks(self._chain.state, first, unnamed)
            + earlier_remarks(self._chain.state, first, unnamed)
            + group_cautions
            + validation_remarks(self._testnet)
            + list(self._repair.remarks),
            "group_cautions": group_cautions,
            "strategy": "" if options_suffice else strategy_text(first),
            "compares_prototypes": first.specification.similarity is Similarity.PROTOTYPES,
            "needs_all_updates": profile_of(first).needs_all_updates,
            "adapts_clusters": first.terms is not None and first.terms.adapts_clusters,
            "epsilon": epsilon_asked(first.terms),
            "privacy_note": "" if model is None else privacy_note(first.terms, model.manifest),
            "model_obstacles": self._model_obstacles(first),
        }

    def _model_obstacles(self, task: Task) -> dict[str, str]:
        """By architecture, the reason why it cannot learn this table. The advice gives no command for those."""
        finished = finished_task(self._chain.state, self._chain.first.blobs, task, ())
        if finished.schema is None or not profile_of(task).has_model:
            return {}
        trees = trees_obstacle(finished.sites, task.specification.classes, finished.schema)
        return {name: reason for name, reason in {GAM: size_error(finished.schema), TREES: trees}.items() if reason}

    def _analysis(self) -> AnalysisInfo | None:
        task, node = all_tasks(self._chain.state)[0], self._chain.first
        if profile_of(task).has_model:
            return None
        return analysis(self._queries(node), task.id.hex())

    def _queries(self, node: StoppedNode, home: Home | None = None) -> ChainQueries:
        return ChainQueries(Sources(node.store, self._chain.state, node.blobs, node.journal, node.account, home))

    def _final_models(self) -> dict[str, SiteModels]:
        task, found = all_tasks(self._chain.state)[0], {}
        for node in self._honest:
            with suppress(InspectionError):  # the task has no model
                site = self._queries(node, node.home).model(task=task.id.hex()).get("site")
                if site is not None and site["status"] != "none":
                    found[node.name] = site
        return found

    def _final_comparisons(self) -> dict[str, Comparison]:
        first = all_tasks(self._chain.state)[0]
        last = first.id.hex(), settled_rounds(self._chain.state, first)
        return {
            node.name: entry.comparison
            for node in self._honest
            for entry in node.journal.entries()
            if entry.comparison is not None and (entry.task, entry.number) == last
        }

    def _packer(self, record: SettledRound) -> str:
        """Who proposed the block with the aggregation; where every attempt was void, the one that ended the last."""
        found = (
            None if record.aggregation is None else self._chain.reference.transaction(record.aggregation.transaction)
        )
        return self._chain.name(self._chain.reference.header(record.height if found is None else found.height).proposer)

    def _round(self, record: SettledRound) -> RoundLine:
        aggregation = record.aggregation
        labels = aggregation.labels if aggregation is not None else ()
        entries = [node.journal.settled_entry(record.slot) for node in self._honest]
        task, node = TASKS.get(self._chain.state, record.slot.task), self._chain.first
        assert task is not None, "a settled learning round has a task"
        view = round_view(node.store, self._chain.state, record, task, node.account)
        central = {one["account"] for one in view["clients"] if one["is_centroid"] or one.get("is_tied")}
        return RoundLine(
            number=record.slot.number,
            attempt=record.slot.attempt,
            height=record.height,
            packer=self._packer(record),
            aggregator=None if aggregation is None else self._chain.name(aggregation.aggregator),
            clients=len(record.clients),
            clusters=tuple(labels.count(label) for label in range(max(labels, default=-1) + 1)),
            received_accuracy=_mean([entry.received_accuracy for entry in entries]),
            post_accuracy=_mean([entry.post_accuracy for entry in entries]),
            control_accuracy=_mean([entry.control_accuracy for entry in entries]),
            global_accuracy=_mean([entry.global_accuracy for entry in entries]),
            loss=_mean([entry.loss for entry in entries]),
            training_s=_mean([entry.training_s for entry in entries]),
            seconds=(record.settled_header_ms - record.opened_header_ms) / 1000,
            reward=record.reward,
            aggregator_income=record.aggregator_income,
            payments=tuple(self._payment(client) for client in record.clients),
            measured={name: means_of([*filter(None, (getattr(own, name) for own in entries))]) for name in EVALUATIONS},
            metrics={stage: means for stage in EVALUATIONS if (means := _mean_metrics(entries, stage))},
            is_spoilt=aggregation is not None and has_failed(record),
            comparison=mean_comparison([entry.comparison for entry in entries if entry.comparison is not None]),
            task=task.number,
            election=view["election"],
            centroids=tuple(name for account, name in self._chain.names.items() if account_text(account) in central),
            correlations=_correlations(record),
        )

    def _payment(self, client: SettledClient) -> Payment:
        return Payment(
            node=self._chain.name(client.account),
            account=account_text(client.account),
            cluster=client.cluster if client.cluster >= 0 else None,
            exclusion=client.exclusion.name.lower(),
            gross=client.gross,
            fee=client.fee,
            net=client.gross - client.fee,
        )

    def _balance(self, node: StoppedNode) -> BalanceLine:
        account = node.account
        before = next((entry.balance for entry in self._chain.genesis.accounts if entry.account == account), 0)
        earnings = earnings_of(self._chain.state, self._chain.settled, account)
        return BalanceLine(
            node=node.name,
            account=account_text(account),
            stake=stake_of(self._chain.state, account).bonded,
            before=before,
            after=self._chain.reference.balance_at(account, self._chain.height),
            earned=earnings.total,
            rounds_paid=earnings.rounds_paid,
            worth=earnings.worth,
            why=earnings.why,
        )


def _correlations(record: SettledRound) -> tuple[float | None, float | None]:
    if record.aggregation is None or not record.aggregation.triangle:
        return None, None
    found = clusters_json(record, record.aggregation)
    return separation([[value / UNIT for value in row] for row in found["similarities"]], found["labels"])


def _accuracies(models: Mapping[str, SiteModels]) -> dict[str, SiteAccuracy]:
    finals = {name: found for name, site in models.items() if (found := site.get("against_alone"))}
    return {
        name: SiteAccuracy(one["federated"], one["alone"])
        for name, one in finals.items()
        if one["metric"] == "accuracy"
    }


def _judged(last_round: Comparison, site: SiteModels | None) -> Comparison:
    """The last round's metrics with the site's verdict on the task."""
    found = None if site is None else site.get("verdict")
    return last_round if found is None else with_verdict(last_round, TypeAdapter(Verdict).validate_python(found))


def _mean_metrics(entries: Sequence[RoundEntry], stage: str) -> Metrics:
    reported = [entry.metrics.get(stage, {}) for entry in entries]
    names = dict.fromkeys(name for metrics in reported for name in metrics)
    return {name: fmean(metrics[name] for metrics in reported if name in metrics) for name in names}


def _mean(values: Sequence[float | None]) -> float | None:
    known = [value for value in values if value is not None]
    return fmean(known) if known else None


def main(arguments: Sequence[str]) -> int:
    """Entry of the launcher: `DIR FILE`; writes the report as JSON. A launcher's child has torch already."""
    directory, target = arguments
    report = make_report(load_testnet(Path(directory)))
    Path(target).write_text(json.dumps(without_notes(report.to_json())), encoding="utf-8")
    return 0
