"""The lines of `bflnode status`: a one-screen summary, and all details. Both have every warning."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from bflnode.node.api.named_metrics import has_custom_metrics, metric_names
from bflnode.node.api.site_model_types import Verdict
from bflnode.node.api.wait_types import download_text, duty_text, job_text, phase_text, wait_texts
from bflnode.node.privacy.budget_text import APPROVALS, budget_text
from bflnode.node.reports.comparison_text import score_and_baseline, verdict_label
from bflnode.node.support.formatting import (
    duration,
    moment,
    natural_order,
    percent,
    plain_tokens,
    short,
    size_text,
    title_of_task_in,
)

from .comparison import comparison_facts
from .measures import metric_facts
from .members import Labels
from .output import Facts

if TYPE_CHECKING:
    from bflnode.node.api import chain_types, learning_types


MAX_NAMED_PEERS = 5
"""Peers that the summary names; `bflnode peers` lists all."""

MAX_WAIT_LINES = 2
"""Lines of the summary for a waiting round: the awaited members, and the download with most bytes left."""

_ACCURACIES = {
    "received_accuracy": "received",
    "post_accuracy": "after training",
    "control_accuracy": "local-only baseline",
    "global_accuracy": "common test set",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class StatusText:
    """A node's status, with the other information that its text needs.

    Attributes:
        answer: the response of the RPC method `status`.
        label: writes accounts by name.
        advice: the node's advice, with names for accounts.
        titles: the label of each task, by id.
        peers: the accounts of the connected peers; empty if the node does not list them.
        store_bytes: the size of the block store; None for a node at `--rpc`.
        is_full: whether to show all details.
        curve: ignored; release 0.7 read the baseline from it.
        verdict: the site's verdict on the last task, which only the owner gets.
    """

    answer: "chain_types.Status"
    label: Labels
    advice: str
    titles: Mapping[str, str]
    peers: Sequence[str]
    store_bytes: int | None
    is_full: bool
    curve: "Sequence[learning_types.JournalEntry]" = ()
    verdict: Verdict | None = None

    def facts(self) -> Facts:
        """Names and values for `output.facts`."""
        return [*self._node(), *self._chain(), *self._rounds(), *self._work(), *self._results(), *self._privacy()]

    def _details(self, *lines: tuple[str, object]) -> Facts:
        return list(lines) if self.is_full else []

    def _node(self) -> Facts:
        answer = self.answer
        is_halted, members = answer.get("is_halted"), answer["members"]
        state = f"running, process {answer['pid']}, up {duration(answer['uptime_ms'])}"
        standing = {"active": "yes", "none": "no"}.get(answer["standing"], f"no, {answer['standing']}")
        stake = f", with a stake of {plain_tokens(answer['stake'])} tokens" if answer["stake"] else ""
        absence = ", account closed" if answer["is_removed"] else ", not admitted yet"
        vote: Facts = [("vote", f"one of {members}" if answer["has_vote"] else "none")] if members else []
        return [
            ("node", f"{answer['name']} ({state if answer['running'] else 'stopped'})"),
            *([("CHAIN HALTED", self.advice)] if is_halted else []),
            ("home", answer["home"]),
            *self._details(("node id", answer["node_id"]), ("account", answer["account"])),
            ("balance", f"{plain_tokens(answer['balance'])} tokens{absence * (not answer['is_admitted'])}"),
            ("validator", standing + stake),
            *(self._details(*vote) if answer["has_vote"] else vote),
            *([("next step", self.advice)] if self.advice and not is_halted else []),
        ]

    def _chain(self) -> Facts:
        answer = self.answer
        size = "" if self.store_bytes is None else f", {size_text(self.store_bytes)}"
        lines: Facts = [
            *self._details(("chain", f"{answer['chain']} {answer['chain_id']}")),
            ("height", f"{answer['height']} at {moment(answer['head_time_ms'])}{', catching up' * answer['syncing']}"),
            *self._details(("head", answer["head"]), ("state root", answer["state_root"])),
            ("block store", f"LevelDB in the home's data/chain{size}"),
            *self._details(("verification", answer["verification"])),
        ]
        if missing := answer["missing_archives"]:
            text = f"no peer has sent the records of {missing} old tasks yet, so they cannot be shown"
            lines.append(("archives", text))
        if answer["running"]:
            lines.append(("peers", self._peers_text()))
            lines += self._details(("mempool", f"{answer['mempool']} transactions"), ("RPC", answer["rpc"]))
            lines += self._details(*(("listening", address) for address in answer["addresses"]))
        return lines

    def _peers_text(self) -> str:
        names = sorted(map(self.label, self.peers), key=natural_order)
        if not names:
            return str(self.answer["peers"])
        shown = names if self.is_full else names[:MAX_NAMED_PEERS]
        more = f" and {len(names) - len(shown)} more" if shown != names else ""
        return f"{len(names)}: {', '.join(shown)}{more}"

    def _rounds(self) -> Facts:
        answer, limit = self.answer, None if self.is_full else MAX_WAIT_LINES
        return [
            *(("learning round", self.label.in_text(text)) for text in self._round_texts()),
            *(("progress", f"task {title_of_task_in(one)}: {phase_text(one)}") for one in answer["progress"]),
            *(("waiting", text) for wait in answer["waits"] for text in wait_texts(wait, self.label)[:limit]),
            *(("downloading", download_text(one)) for one in answer["downloads"]),
            *(("note", text) for text in answer["task_notes"]),
        ]

    def _round_texts(self) -> list[str]:
        if self.answer["round"] is None:
            return [f"none running, {self.answer['settled_rounds']} settled"]
        return [
            f"task {title_of_task_in(one)}: {self._round_text(one)}"
            + ("; cancelled after this round" if one["is_cancelled"] else "")
            for one in self.answer["running_rounds"]
        ]

    def _round_text(self, progress: "chain_types.RoundProgress") -> str:
        text = (
            f"{progress['round']} of {progress['rounds']}, phase {progress['phase']}, "
            f"aggregator {short(progress['aggregator'])}"
        )
        if not self.is_full:
            return text
        return (
            f"{text}; {progress['clients']} clients, {progress['committed']} committed, "
            f"{progress['revealed']} revealed, {progress['attested']} attested; by {progress['rule']}"
        )

    def _work(self) -> Facts:
        if not self.answer["running"]:
            return []
        trainer = self.answer["trainer"]
        activity = ", ".join(map(duty_text, self.answer["activity"]))
        job = job_text(trainer["job"], trainer["fraction"], trainer["note"]) if trainer and trainer["job"] else ""
        if not self.is_full:
            activity = job if job.startswith(activity) else "; ".join(filter(None, (activity, job)))
        lines: Facts = [("activity", activity or _idle_text(self.answer)), *self._details(("trainer", job or "idle"))]
        if trainer and trainer["device_setting"]:
            reason = trainer["device_reason"] if trainer["device"] or self.is_full else "not chosen yet"
            lines.append(("device", f"{trainer['device'] or trainer['device_setting']} ({reason})"))
        return lines

    def _results(self) -> Facts:
        entry = self.answer["accuracy"]
        if not entry:
            return []
        lines: Facts = []
        if self.is_full or [one["task"] for one in self.answer["running_rounds"]] != [entry["task"]]:
            lines.append(("last task", self.titles.get(entry["task"], short(entry["task"]))))
        if comparison := entry.get("comparison"):
            lines.append(("evaluation", f"round {entry['number']}, {comparison['rows']} local test rows"))
            if self.is_full or self.verdict is None:  # the verdict repeats the main figures
                lines += comparison_facts(comparison)
        elif has_custom_metrics(entry):
            lines += [(f"test {name}", f"round {entry['number']}: {text}") for name, text in metric_facts(entry)]
        elif metric_names([entry]):
            lines.append(("accuracy", f"round {entry['number']}: {self._accuracy_text(entry)}"))
        if self.verdict is not None:
            value, alone = score_and_baseline((), self.verdict)
            method = ", cross-validated" * self.verdict["is_cross_validated"]
            lines.append(("verdict", f"{verdict_label(self.verdict)}: {value}, alone {alone}{method}"))
        return lines

    def _accuracy_text(self, entry: "learning_types.JournalEntry") -> str:
        values = {name: entry.get(key) for key, name in _ACCURACIES.items()}
        measured = {name: value for name, value in values.items() if isinstance(value, (int, float))}
        if not self.is_full and "after training" in measured:
            measured = {"after training": measured["after training"]}
        return ", ".join(f"{name} {percent(value)}" for name, value in measured.items())

    def _privacy(self) -> Facts:
        answer = self.answer
        lines: Facts = [("privacy", self._budget_text(answer["privacy"]))] if answer["privacy"] else []
        for name, budget in answer["separate_budgets"].items():
            lines.append((f"privacy ({name})", self._budget_text(budget)))
        if answer["privacy_fault"]:
            lines.append(("privacy", answer["privacy_fault"]))
        lines.append(("approval", APPROVALS[answer["approval"]] if self.is_full else answer["approval"]))
        return lines

    def _budget_text(self, budget: "chain_types.PrivacyBudget") -> str:
        is_deciding = bool(self.answer["pending_tasks"])  # consent needs the whole text
        return budget_text(budget, is_brief=not (self.is_full or is_deciding))


def _idle_text(answer: "chain_types.Status") -> str:
    waiting = len(answer["pending_tasks"])
    if waiting:
        return f"waiting for your decision on {waiting} task{'s' * (waiting > 1)}"
    return next((one["phase"] for one in answer["progress"] if one["jobs"]), "nothing to do")
