"""Logs one line per settled learning round: this node's metric, cluster and pay, and the aggregator.

A task of a testnet's series also gets lines with the local-only baseline, the clusters and the reputation score.
"""

import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

from pydantic import StringConstraints, TypeAdapter, ValidationError

from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.task import Exclusion, SettledClient, SettledRound, Task
from bflnode.consensus.chain.terms import Pay
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import TOKEN, AccountId, Hash
from bflnode.consensus.economy.reputation import POINT, TaskConduct, advanced, earned, present_entry, task_conduct
from bflnode.consensus.economy.reputation_history import stored_shapley_values
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.consensus.rounds.duties import last_settled
from bflnode.consensus.state.tables import PARTICIPANTS, SETTLED, TASKS, participant_key, settled_key
from bflnode.consensus.state.tree import StateReader
from bflnode.node.api.bars import BAR_EFFECT, bar_reason
from bflnode.node.api.named_metrics import format_metric, metric_names
from bflnode.node.api.statement import participant_status
from bflnode.node.chain.participation import EXCLUSION_REASONS, has_expelled, task_label
from bflnode.node.chain.task_reputation import neutral_reason, task_bar
from bflnode.node.chain.task_result import was_cancelled
from bflnode.node.chain.testnet_series import is_in_series
from bflnode.node.config.account_labels import account_label
from bflnode.node.journal import Journal, RoundEntry
from bflnode.node.models.verdicts import running_verdict
from bflnode.node.privacy.guarantee import is_of_table
from bflnode.node.reports.comparison_text import brief_verdict
from bflnode.node.support.formatting import plain_tokens, printable
from bflnode.node.task_profile import profile_of
from bflnode.storage.durable import atomic_file

from .duty_health import cancellation_cause
from .screening_health import MAX_LOGGED_ROUNDS

ROUND_LOGGER = logging.getLogger(__name__)
"""A node in the foreground prints this logger's messages on standard output."""

SUMMARY_ROUNDS = 5
"""Rounds between two summaries of a task in a series. Clusters have formed by the first."""

_log = logging.getLogger(f"{__name__}_position")
"""For this module's own faults, which do not belong on standard output."""


@dataclass(frozen=True, slots=True)
class _Position:
    """How far the log has come: the node's first start, and the last logged round of each open task by hex id."""

    started_ms: int
    rounds: dict[Annotated[str, StringConstraints(pattern="^[0-9a-f]{64}$")], int]


_POSITION = TypeAdapter(_Position)


class RoundLog:
    """Logs each round once, if it was settled after the node's start.

    With a `position_file` that is the first start, so a restarted node also logs the rounds that it has missed.
    Without `genesis`, only repeating tasks count as a series.
    """

    def __init__(
        self,
        account: AccountId,
        journal: Journal,
        names: Callable[[], Mapping[str, str]],
        started_ms: int,
        position_file: Path | None = None,
        *,
        genesis: Genesis | None = None,
    ) -> None:
        self._genesis = genesis
        self._account = account
        self._journal = journal
        self._names = names
        self._position_file = position_file
        self._position = _load_position(position_file)
        position = self._position or _Position(started_ms, {})
        self._started_ms = position.started_ms
        self._logged = {Hash(bytes.fromhex(task)): number for task, number in position.rounds.items()}
        self._announced: Hash | None = None
        self._explained_bar: Hash | None = None

    def follow(self, state: StateReader) -> None:
        """Log the rounds since the last call, also of tasks that have ended meanwhile."""
        logged, self._logged = self._logged, {task.id: last_settled(state, task) for task in open_tasks(state)}
        for identifier, known in (logged | {task: logged.get(task, 0) for task in self._logged}).items():
            if self._logged.get(identifier) == known or (task := TASKS.get(state, identifier)) is None:
                continue
            self._log_rounds(state, task, range(known + 1, last_settled(state, task) + 1))
            if identifier not in self._logged and was_cancelled(task):
                self._log_cancellation(state, task)
            elif identifier not in self._logged and self._is_in_series(task):
                self._log_end(state, task)
        self._store_position()

    def _is_in_series(self, task: Task) -> bool:
        return task.repeats if self._genesis is None else is_in_series(self._genesis, task)

    def _log_rounds(self, state: StateReader, task: Task, numbers: range) -> None:
        name, skipped = printable(task.specification.name), numbers[:-MAX_LOGGED_ROUNDS]
        if skipped and self._new_round(state, task, skipped[-1]) is not None:
            text = "%s rounds %d to %d: see `bflnode rounds --task %d`"
            ROUND_LOGGER.info(text, name, skipped[0], skipped[-1], task.number)
        for number in numbers[-MAX_LOGGED_ROUNDS:]:
            if (settled := self._new_round(state, task, number)) is not None:
                is_client = any(client.account == self._account for client in settled.clients)
                absence = "" if is_client else self._explain_absence(state, task)
                outcome = self._outcome(task, settled, absence)
                ROUND_LOGGER.info("%s round %d: %s", name, number, printable(outcome))
                if _was_passed_over(settled, self._account):
                    ROUND_LOGGER.info("  this node was passed over as aggregator: its result was late or rejected")
                if task.repeats:
                    self._announce(task)
                if self._is_in_series(task):
                    self._log_progress(task, settled)

    def _explain_absence(self, state: StateReader, task: Task) -> str:
        """Why this node was no client of a round, in a few words. A bar also gets a line of its own, once per task."""
        if (bar := task_bar(state, task, self._account)) is None:
            if (own := PARTICIPANTS.get(state, participant_key(task.id, self._account))) is None:
                return "this node did not train (not registered)"
            is_out = has_expelled(state, task, self._account)
            status = participant_status(own.misses, is_leaving=own.is_leaving, is_expelled=is_out)
            return f"this node did not train ({status if own.is_leaving else 'registered after the round began'})"
        if task.id != self._explained_bar:
            self._explained_bar = task.id
            ROUND_LOGGER.info(
                "this node is barred from %s: %s. %s", printable(task_label(task)), bar_reason(bar), BAR_EFFECT
            )
        return f"this node did not train (barred: reputation {bar['earned']:g} is below {bar['threshold']:g})"

    def _new_round(self, state: StateReader, task: Task, number: int) -> SettledRound | None:
        settled = SETTLED.get(state, settled_key(task.id, number))
        return settled if settled is not None and settled.settled_header_ms >= self._started_ms else None

    def _store_position(self) -> None:
        position = _Position(self._started_ms, {task.hex(): number for task, number in self._logged.items()})
        if self._position_file is None or position == self._position:
            return
        self._position = position
        try:
            with atomic_file(self._position_file, is_durable=False) as file:
                file.write(_POSITION.dump_json(position))
        except OSError as error:
            _log.warning("cannot store which rounds are logged, so a restart may log some again: %s", error)

    def _announce(self, task: Task) -> None:
        """Repeating tasks share their name, so give the number that selects this one, once."""
        if task.id != self._announced:
            self._announced = task.id
            ROUND_LOGGER.info("  this is task %d: after it ends, select it with --task %d", task.number, task.number)

    def _log_cancellation(self, state: StateReader, task: Task) -> None:
        last = SETTLED.get(state, settled_key(task.id, task.round))
        if (task.header_ms if last is None else last.settled_header_ms) >= self._started_ms:
            reason, remedy = cancellation_cause(state, task, last)
            if last is not None and last.aggregation is None:
                reason += f"; {remedy}"
            ROUND_LOGGER.info("%s was cancelled %s", printable(task_label(task)), reason)

    def _log_progress(self, task: Task, settled: SettledRound) -> None:
        if settled.slot.number % SUMMARY_ROUNDS == 0 and settled.aggregation is not None:
            ROUND_LOGGER.info("  %sclusters %s", self._baseline_text(task), printable(self._clusters_text(settled)))

    def _log_end(self, state: StateReader, task: Task) -> None:
        """Under Shapley pay, the score changes only after the contribution evaluation that follows the last round."""
        entry = present_entry(state, task.requester, self._account)
        if not entry.tasks or self._new_round(state, task, last_settled(state, task)) is None:
            return
        points, advance = earned(entry) / POINT, advanced(entry) / POINT
        text = f"reputation score {points + advance:.2f} ({points:g} earned, {advance:.2f} newcomer credit)"
        if task_conduct(state, task, stored_shapley_values(state, task.id)).get(self._account) is TaskConduct.NOTHING:
            text += f"; no point, because this node {neutral_reason(state, task, self._account)}"
        ROUND_LOGGER.info("task %d has ended: %s", task.number, text)

    def _baseline_text(self, task: Task) -> str:
        found = running_verdict(self._journal.entries(task=task.id), is_table=is_of_table(task.terms))
        return "" if found is None else f"against local-only: {brief_verdict(found)}; "

    def _clusters_text(self, settled: SettledRound) -> str:
        clusters: dict[int, list[str]] = {}
        for client in (settled.clients[position] for position in settled.included):
            clusters.setdefault(client.cluster, []).append(account_label(account_text(client.account), self._names()))
        return " ".join(f"[{' '.join(sorted(names))}]" for _, names in sorted(clusters.items()))

    def _outcome(self, task: Task, settled: SettledRound, absence: str) -> str:
        if settled.aggregation is None:
            return "no result, nobody was paid"
        aggregator = settled.aggregation.aggregator
        own = next((client for client in settled.clients if client.account == self._account), None)
        if own is None:
            parts = [absence]
        elif own.exclusion is not Exclusion.NONE:
            parts = [f"left out ({EXCLUSION_REASONS[own.exclusion]})"]
        else:
            metric = _metric_text(self._journal.settled_entry(settled.slot))
            parts = [metric, f"cluster {own.cluster}" if profile_of(task).has_clusters else ""]
        parts.append(f"aggregator {account_label(account_text(aggregator), self._names())}")
        pay = 0 if own is None else own.gross - own.fee
        pay += settled.aggregator_income if aggregator == self._account else 0
        if pay or own is not None:
            parts.append(f"paid {pay / TOKEN:.2f} tokens" if pay >= TOKEN else f"paid {plain_tokens(pay)} tokens")
            if pay and (own is None or not own.gross):
                parts[-1] += " for aggregating"
            elif not pay and own is not None and (reason := _unpaid_reason(task, own)):
                parts[-1] += f" ({reason})"
        return ", ".join(filter(None, parts))


def _was_passed_over(settled: SettledRound, account: AccountId) -> bool:
    order, result = [candidate.account for candidate in settled.candidates], settled.aggregation
    return result is not None and result.aggregator in order and account in order[: order.index(result.aggregator)]


def _unpaid_reason(task: Task, client: SettledClient) -> str:
    """Why an aggregated update earned nothing in its round; empty if there is no such reason."""
    if client.exclusion is not Exclusion.NONE:
        return ""
    if client.is_unchanged:
        return "its model was unchanged"
    if task.terms is not None and task.terms.pay is Pay.SHAPLEY and client.standing <= 0:
        return "its reputation score is not positive: see `bflnode reputation history`"
    return ""


def _load_position(path: Path | None) -> _Position | None:
    """None before the first start. A damaged file counts as none, and is replaced."""
    try:
        return None if path is None else _POSITION.validate_json(path.read_bytes())
    except FileNotFoundError:
        return None
    except OSError, ValidationError:
        _log.warning("%s is unreadable, so the log omits the rounds before this start", path)
        return None


def _metric_text(entry: RoundEntry) -> str:
    """The main metric after local training, on the local test set; empty if it was not measured."""
    metrics = entry.metrics.get("post", {})
    names = metric_names([{"metrics": {"post": metrics}}])
    return f"{names[0]} {format_metric(names[0], metrics[names[0]])}" if names else ""
