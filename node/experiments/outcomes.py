"""Reads the outcome of one run from its tables: the pay, the aggregators, and the updates that were left out."""

from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field

from bflnode.node.api.learning_types import NO_CLIENT

from .file import CENTRALISED, Experiment, RunPlan
from .own_pay import REJECTED
from .results import read_run_table
from .screening import recorded_screening
from .store import ExperimentFolder, RunFolder

_SCREENING_BY_EXCLUSION = {"oversized": "updates", "disagrees": "updates", "labels": "labels", REJECTED: "own"}


@dataclass(slots=True)
class Payouts:
    """A run's rows of `payouts.csv` and `contributions.csv`. Amounts are micro-tokens.

    Attributes:
        net: the pay for training by client and round, with the final Shapley pay in the last round.
        fees: the income from aggregating, by client.
        cluster_sizes: the sum of the sizes of each client's clusters.
        exclusions: the exclusion of each update, by round and client.
        has_clusters: whether some round had more than one cluster.
    """

    net: dict[int, Counter[int]] = field(default_factory=lambda: defaultdict(Counter))
    fees: Counter[int] = field(default_factory=Counter)
    cluster_sizes: Counter[int] = field(default_factory=Counter)
    exclusions: dict[tuple[int, int], str] = field(default_factory=dict)
    has_clusters: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class RunOutcome:
    """A run with a checkpoint.

    Attributes:
        unscored: by a recipe's `STAGE/NAME`, the honest clients without a finite value in the last round.
        attackers: the numbers of all attackers, including those that never trained.
        has_attack: whether an attacker trained in some round.
        has_absent_clients: whether some round lacked a client.
        screening: keys of `SCREENING_KINDS`; None if a ledger run has not recorded them, and no exclusion shows them.
        values: the incentive measures that are defined for this run; shares are from 0 to 1.
    """

    plan: RunPlan
    is_finished: bool
    has_diverged: bool
    unscored: Mapping[str, int]
    payouts: Payouts
    attackers: frozenset[int]
    has_attack: bool
    has_absent_clients: bool
    screening: frozenset[str] | None
    values: Mapping[str, float]


def read_outcomes(scenario: ExperimentFolder) -> list[RunOutcome]:
    """The outcomes of the begun runs of one attack; raises `ExperimentError` if a table is damaged."""
    screening = recorded_screening(scenario)
    found = (
        _outcome(scenario.experiment, plan, scenario.run(plan), screening.get(plan.name)) for plan in scenario.plans
    )
    return [outcome for outcome in found if outcome is not None]


def _outcome(experiment: Experiment, plan: RunPlan, run: RunFolder, recorded: list[str] | None) -> RunOutcome | None:
    if (state := run.state()) is None:
        return None
    payouts = _read_payouts(run)
    trained, aggregators = _read_roles(run, "clients.csv"), _read_roles(run, "aggregators.csv")
    count = experiment.attack.attacker_count(experiment.clients) if experiment.attack else 0
    roles = dict.fromkeys(range(experiment.clients - count, experiment.clients), True)  # as in `Attack.hostile`
    roles |= {client: is_hostile for (_, client), is_hostile in (trained | aggregators).items()}
    attackers = frozenset(filter(roles.get, roles) if state.attackers is None else state.attackers)
    values = _left_out(trained, payouts) if payouts.exclusions else {}
    if plan.entry.name != CENTRALISED:
        selected = {client for _, client in trained}
        values["honest_clients_never_selected"] = experiment.clients - len(attackers | selected)
    if attackers and (ratio := _pay_ratio(payouts, attackers, experiment.clients)) is not None:
        values["attacker_pay"] = ratio
    if attackers and len(aggregators) == experiment.rounds:  # version 0.10.0 recorded no aggregators
        values["attacker_rounds"] = sum(aggregators.values()) / experiment.rounds
    screening = {_SCREENING_BY_EXCLUSION[name] for name in _SCREENING_BY_EXCLUSION.keys() & payouts.exclusions.values()}
    is_known = recorded is not None or bool(screening) or not payouts.exclusions
    return RunOutcome(
        plan=plan,
        is_finished=state.round >= experiment.rounds,
        has_diverged=bool(state.divergence),
        unscored=_unscored(run, experiment.rounds, trained),
        payouts=payouts,
        attackers=attackers,
        has_attack=any(trained.values()),
        has_absent_clients=0 < len(trained) < state.round * experiment.clients,
        screening=frozenset({*screening, *(recorded or ())}) if is_known else None,
        values=values,
    )


def _unscored(run: RunFolder, last: int, trained: Mapping[tuple[int, int], bool]) -> dict[str, int]:
    """A metric that is NaN or infinite has no row. Only metrics that some row of the run has are known."""
    roles = {**trained, **_read_roles(run, "absent.csv")}
    honest = sum(number == last and not is_hostile for (number, _), is_hostile in roles.items())
    scored: Counter[str] = Counter()
    for key, counts in read_run_table(
        run,
        "metrics.csv",
        lambda row: (f"{row['stage']}/{row['metric']}", row["hostile"] == "0" and int(row["round"]) == last),
    ):
        scored[key] += counts
    return {key: honest - count for key, count in scored.items() if count < honest}


def _read_roles(run: RunFolder, table: str) -> dict[tuple[int, int], bool]:
    """Whether the client of each row is an attacker, by round and client."""
    return dict(
        read_run_table(run, table, lambda row: ((int(row["round"]), int(row["client"])), row["hostile"] == "1"))
    )


def _read_payouts(run: RunFolder) -> Payouts:
    def parse(row: dict[str, str]) -> tuple[str, list[int]]:
        columns = ("round", "client", "net", "aggregator_income", "cluster_size")
        return row["exclusion"], [*(int(row[column]) for column in columns), int(row["cluster"] or 0)]

    def parse_final(row: dict[str, str]) -> tuple[int, int, int] | None:
        return (int(row["round"]), int(row["client"]), int(row["payout"])) if row["contribution"] else None

    payouts = Payouts()
    for exclusion, (number, client, net, fee, size, label) in read_run_table(run, "payouts.csv", parse):
        payouts.fees[client] += fee
        payouts.has_clusters |= label > 0
        if net or exclusion != NO_CLIENT:  # a mechanism may pay a client that did not train
            payouts.net[client][number] += net
        if exclusion != NO_CLIENT:
            payouts.cluster_sizes[client] += size
            payouts.exclusions[number, client] = exclusion
    for number, client, amount in filter(None, read_run_table(run, "contributions.csv", parse_final)):
        payouts.net[client][number] += amount
    return payouts


def _pay_ratio(payouts: Payouts, attackers: frozenset[int], clients: int) -> float | None:
    """The mean pay of an attacker divided by that of an honest client; None if the honest clients earned nothing."""
    totals: Counter[bool] = Counter()
    for client in range(clients):
        totals[client in attackers] += sum(payouts.net.get(client, {}).values()) + payouts.fees[client]
    if totals[False] <= 0:
        return None
    return (totals[True] / len(attackers)) / (totals[False] / (clients - len(attackers)))


def _left_out(trained: Mapping[tuple[int, int], bool], payouts: Payouts) -> dict[str, float]:
    """Counts from the trained updates, because a client that the ledger has expelled has no further payout rows."""
    values: dict[str, float] = {}
    for group, is_hostile in (("honest", False), ("attacker", True)):
        if updates := [update for update, role in trained.items() if role == is_hostile]:
            missing = [client for number, client in updates if payouts.exclusions.get((number, client)) != "none"]
            values[f"{group}_updates_left_out"] = len(missing) / len(updates)
            if not is_hostile:
                values["honest_clients_left_out"] = len(set(missing))
    return values
