"""Testnet nodes that send oversized updates, and the report on how the network treated them."""

import logging
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.task import SettledRound
from bflnode.consensus.chain.terms import Screen, screen_of, terms_in_force
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId, Amount
from bflnode.consensus.rounds.registration import is_expelled
from bflnode.consensus.rounds.screening.verdicts import LEFT_OUT, penalised_positions, verdicts_of
from bflnode.consensus.state.tables import PARTICIPANTS, all_tasks, participant_key
from bflnode.consensus.state.tree import StateReader
from bflnode.node.api import learning_types
from bflnode.node.config.home import Home, HomeError
from bflnode.node.config.settings import change_settings
from bflnode.node.findings.record import Severity, SiteFinding, predicate
from bflnode.node.findings.screening import DISAGREES, LABELS, OPPOSED, STATISTICS, private_findings, round_findings
from bflnode.node.task_profile import profile_of

from .earnings import earnings_of
from .folder import UPDATE_SCALE, Testnet

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class ScreeningLine:
    """The screen's verdicts on a node's updates.

    Attributes:
        node: its name.
        is_faulty: whether `--faulty` chose it.
        screened: the number of its updates that were screened.
        left_out: the number that entered no model.
        disagreeing: the number that failed the agreement test.
        pay: for its updates, in micro-tokens.
        is_barred: whether the testnet's first task has expelled it. A bar from later tasks is part of its reputation.
        outlying_statistics: the number of its updates with BatchNorm statistics far from the other nodes'.
        failed_label_checks: the number of rounds in which it failed the label check.
        findings: the warnings about its updates, with the private ones in its own home.
        remarks: sentences on the `findings`, with the remedy.
        fees: its other income in all tasks, for aggregating and for evaluating contributions, in micro-tokens.
        unpenalised: the number of its left-out updates in rounds that rejected too many for a penalty.
    """

    node: str
    is_faulty: bool
    screened: int
    left_out: int
    disagreeing: int
    pay: Amount
    is_barred: bool
    outlying_statistics: int = 0
    failed_label_checks: int = 0
    findings: tuple[learning_types.SiteFinding, ...] = ()
    remarks: tuple[str, ...] = ()
    fees: Amount = 0
    unpenalised: int = 0


def unscalable_text(*, grows_trees: bool, shares_noise: bool) -> str:
    """The refusal of `--faulty` for a task whose sums `training.update_scale` does not multiply."""
    if shares_noise:
        return "--faulty cannot multiply sums with shared noise, which would not grow with them: leave out one of both"
    remedy = "leave it out" if grows_trees else "leave it out, or train a model with an --epsilon or --solver gradient"
    return f"--faulty changes model updates and private sums of a model, but the sites would send other sums: {remedy}"


def make_faulty(homes: Sequence[Home], count: int) -> None:
    """Configure the last homes to multiply their updates.

    Raises:
        HomeError: the task has no updates that can be multiplied, or the honest nodes would be no majority.
    """
    if not count:
        return
    genesis = homes[0].load_genesis()
    task = genesis.tasks[0]
    profile = profile_of(task)
    if not (profile.trains_locally or profile.scales_sums):
        raise HomeError(unscalable_text(grows_trees=profile.reveals_rows, shares_noise=profile.offers_shared_noise))
    most = (len(homes) - 1) // 2
    if count > most:
        raise HomeError(f"most nodes must be honest: with {len(homes)} nodes, lower --faulty to {most}")
    terms = terms_in_force(task.terms, rules_of(genesis.edition))
    if profile.scales_sums and screen_of(task.specification, terms) is Screen.OFF:
        _log.warning("Warning: this task's sums are not screened, so the trial shows the damage that faulty nodes do.")
    elif profile.scales_sums and profile.needs_all_updates:
        _log.warning("Warning: masks hide the faulty nodes' sums, so two impossible totals will cancel the task.")
    for home in homes[-count:]:
        change_settings(home, {"training": {"update_scale": UPDATE_SCALE}})


def faulty_names(testnet: Testnet) -> tuple[str, ...]:
    """The nodes that `make_faulty` has configured."""
    options = testnet.options
    return testnet.nodes[options.nodes - options.faulty : options.nodes]


def trial_findings(testnet: Testnet, state: StateReader, settled: Sequence[SettledRound]) -> list[SiteFinding]:
    """The warnings of all rounds, and the private ones of the testnet's homes, whose owner runs the trial."""
    findings = [one for record in settled for one in round_findings(state, record)]
    for task in all_tasks(state):
        stored = (one for home in testnet.homes for one in private_findings(state, task, home))
        findings += {one.key: one for one in stored}.values()
    return [one for one in findings if one.severity is Severity.WARNING]


def screening_lines(
    testnet: Testnet, state: StateReader, settled: Sequence[SettledRound], names: Mapping[AccountId, str]
) -> tuple[ScreeningLine, ...]:
    """A line for each node that was made faulty, or that a warning is about."""
    screened = Counter(record.clients[position].account for record in settled for position in verdicts_of(record))
    left_out = Counter(one.account for record in settled for one in record.clients if one.exclusion in LEFT_OUT)
    unpenalised = Counter(
        record.clients[position].account
        for record in settled
        for position, update in verdicts_of(record).items()
        if update.is_oversized and position not in penalised_positions(record)
    )
    warnings, task, lines = trial_findings(testnet, state, settled), all_tasks(state)[0], []
    for account, name in names.items():
        findings = [one for one in warnings if one.site == account_text(account)]
        if not (findings or name in faulty_names(testnet)):
            continue
        kinds, earnings = Counter(one.kind for one in findings), earnings_of(state, settled, account)
        line = ScreeningLine(
            node=name,
            is_faulty=name in faulty_names(testnet),
            screened=screened[account],
            left_out=left_out[account],
            disagreeing=kinds[DISAGREES] + kinds[OPPOSED],
            pay=earnings.rounds + earnings.worth,
            is_barred=is_expelled(PARTICIPANTS.get(state, participant_key(task.id, account))),
            outlying_statistics=kinds[STATISTICS],
            failed_label_checks=kinds[LABELS],
            findings=tuple(one.to_json() for one in findings),
            remarks=_remarks(findings, name, testnet),
            fees=earnings.aggregator + earnings.centre,
            unpenalised=unpenalised[account],
        )
        lines.append(line)
    return tuple(lines)


def _remarks(findings: Sequence[SiteFinding], name: str, testnet: Testnet) -> tuple[str, ...]:
    """The latest finding of each kind. A node that `--faulty` has configured needs no remedy."""
    latest = list({one.kind: one for one in findings}.values())
    texts = [f"In round {one.round}, {one.subject(lambda _: name)} {predicate([one])}." for one in latest]
    remedies = {one.kind: f"Remedy: {one.remedy}." for one in latest if one.remedy}
    if LABELS in remedies and not testnet.options.is_founded:
        remedies[LABELS] = "The nodes have parts of one dataset, with the same labels, so that was a false alarm."
    return (*texts, *(() if name in faulty_names(testnet) else dict.fromkeys(remedies.values())))
