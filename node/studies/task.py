"""A task on the chain and its progress, and the result of an analysis."""

import math
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import TypeVar

from bflnode.node.actions.publishing.publish import cancel_task
from bflnode.node.actions.waiting import PhaseLines, Reconnection
from bflnode.node.api.attendance_types import absence_groups
from bflnode.node.api.errors import UnreachableError
from bflnode.node.api.learning_types import ENDED, Task, TaskLine
from bflnode.node.api.wait_types import phase_text
from bflnode.node.config.account_labels import named_account
from bflnode.node.config.account_names import known_names
from bflnode.node.config.home import Home
from bflnode.node.privacy.disclosure.objections import own_objections
from bflnode.node.privacy.disclosure.on_chain import chain_notice
from bflnode.node.queries.reader import Reader, open_reader
from bflnode.node.support.formatting import printable, task_title
from bflnode.node.support.wait_notices import FIRST_LINE_S, RECONNECT_S

from .errors import AnalysisFailed, PublicationError, StudyError, translated
from .results import Results, require_success

POLL_S = 0.5

SLOW_ROUND_S = 20.0
"""After this long in one round, the progress names the outstanding sites. Earlier, they are probably just at work."""

Report = Callable[[str], object]


Outcome = TypeVar("Outcome")


class PublishedTask(ABC):
    """A published task. It lives on the chain, so it goes on without this object and this process.

    Attributes:
        name: the task's name.
        number: its position on the chain, by which commands can name it.
        id: its id in hexadecimal.
        is_approved: whether this program has approved it for all sites, as a testnet does.
    """

    _LOOKUP = "task"
    """The method of `Node` that finds it again."""

    def __init__(self, home: Home, task: TaskLine, report: Report) -> None:
        self._home, self._report = home, report
        self.name, self.number, self.id = task["name"], task["number"], task["id"]
        self.is_approved = False
        self._reconnection = Reconnection(home, lambda line: report(f"{self.name}: {line}"))

    @property
    def status(self) -> str:
        """The status on the chain: "proposed", "registration", "running", "done" or "cancelled"."""
        with translated(), open_reader(self._home) as reader:
            return reader.task(reference=self.id)["status"]

    def progress(self) -> str:
        """A line about the current step, with the sites that the task waits for, and a running round's phase."""
        with translated(), open_reader(self._home) as reader:
            task = reader.task(reference=self.id)
            line = self._progress(reader, task, names_sites=True)
        if task["status"] == "running" and "progress" in task:
            return f"{line}; {phase_text(task['progress'], self._node_label)}"
        return line

    def on_chain(self) -> list[str]:
        """The facts about each site that the chain keeps for good, and any warning, as sentences."""
        with translated(), open_reader(self._home) as reader:
            return chain_notice(reader.task(reference=self.id)["on_chain"])

    def cancel(self) -> None:
        """Cancel a task that this home published. Unspent escrow is refunded; raises `PublicationError`."""
        with translated(PublicationError), open_reader(self._home) as reader:
            cancel_task(reader, self._home, self.id)

    @property
    def _node_label(self) -> str:
        """Names the node whose steps are shown. In a testnet, that is one of several."""
        return self._home.root.name if self.is_approved else "this node"

    @property
    def _resuming(self) -> str:
        if self.is_approved:
            return "The task goes on only while the testnet runs: if it does, call wait() again."
        return f"The task goes on: call wait() again, or later connect(home).{self._LOOKUP}({self.number}).wait()."

    def _wait(self, outcome: Callable[[Reader, Task], Outcome | str], timeout: float | None) -> Outcome:
        """Report the progress. `outcome` gives an ended task's result, or a line about the remaining step."""
        if timeout is not None and not timeout >= 0:
            raise ValueError(f"timeout is {timeout}: give seconds from 0 on, or None")
        began, timeout_s = time.monotonic(), math.inf if timeout is None else timeout

        def attempt() -> Outcome:
            with open_reader(self._home) as reader:
                return self._await_results(reader, outcome, began, timeout_s)

        try:
            return self._reconnecting(attempt, began + timeout_s)
        except KeyboardInterrupt:
            self._report(f"Interrupted. {self._resuming}")
            raise
        except UnreachableError as error:
            error.add_note(self._resuming)
            raise

    def _reconnecting(self, attempt: Callable[[], Outcome], deadline: float) -> Outcome:
        with translated():
            return self._reconnection.run(attempt, deadline, RECONNECT_S)

    def _await_results(
        self, reader: Reader, outcome: Callable[[Reader, Task], Outcome | str], began: float, timeout_s: float
    ) -> Outcome:
        changed = time.monotonic()
        said, number, phases = "", -1, PhaseLines(self._report)
        while True:
            task, now = reader.task(reference=self.id), time.monotonic()
            if task["round"] != number:
                number, changed = task["round"], now
            is_late = now - began >= timeout_s
            if task["status"] not in ENDED:
                self._check(task)
                line = self._progress(reader, task, names_sites=is_late or now - changed > SLOW_ROUND_S)
            elif isinstance(found := outcome(reader, task), str):
                line = found
            else:
                for phrase, absent in absence_groups(task["attendance"]).items():
                    self._report(f"Warning: the result lacks the data{self._named(absent)}, which {phrase}.")
                return found
            if not reader.is_running:
                raise UnreachableError(
                    f"no node runs on {self._home.root}, which lacks the result of task {self.name}: "
                    f"{self._home.how_to_start}"
                )
            self._reconnection.note_answer()
            if is_late:
                raise TimeoutError(f"no result after {timeout_s:g} s. Task {self.name}: {line}. {self._resuming}")
            is_routine = self.is_approved and task["status"] == "registration" and now - began < FIRST_LINE_S
            if line != said and not is_routine:
                said = line
                self._report(f"{self.name}: {line}")
            heading = f"{self.name}: round {number}" if task["status"] == "running" else self.name
            phases.follow(task.get("progress"), heading, self._node_label, reader)
            time.sleep(min(POLL_S, timeout_s - (now - began)))

    def _progress(self, reader: Reader, task: Task, *, names_sites: bool) -> str:
        if task["status"] == "proposed":
            awaited = [one["account"] for one in task["acceptance"]["awaited"]] if task["acceptance"] else []
            reason = f"; {printable(task['status_reason'])}" if task.get("status_reason") else ""
            return f"waiting for validators to accept it{self._named(awaited) if names_sites else ''}{reason}"
        if task["status"] == "registration" and self.is_approved:
            return "waiting for the sites to register"
        if task["status"] == "registration":
            joined = {one["account"] for one in task["participants"] if not one["is_leaving"]}
            sites = task["cohort"] or [one["account"] for one in reader.decisions()["members"]]
            if task["attendance"]["start"]:
                sites = task["attendance"]["awaited"]
            others = self._named([account for account in sites if account not in joined])
            command = f"bflnode task approve {self.number}{self._approval_flags(task)}"
            needed = task["specification"]["clients_start"]
            # The chain has no record of approvals, and a site may take minutes from its approval to its registration.
            awaited_step = f"the registration that follows `{command}`{others}"
            return f"{len(joined)} of {needed} sites have registered; waiting for {awaited_step}"
        if task["status"] in ENDED:
            return task["status"]
        awaited = task.get("waiting_for", []) if names_sites else []
        sites_text = f"; waiting{self._named(awaited)}" if awaited else ""
        return self._round_text(task) + sites_text + self._obstacle_text(reader, task)

    def _obstacle_text(self, reader: Reader, task: Task) -> str:
        """The reason why this home's node, though registered, sends nothing. A testnet reports that for every site."""
        if self.is_approved or not task["obstacle"]:
            return ""
        registered = {one["account"] for one in task["participants"] if not one["is_leaving"]}
        return f"; at this site: {printable(task['obstacle'])}" if reader.account()["account"] in registered else ""

    @abstractmethod
    def _approval_flags(self, task: Task) -> str: ...

    @abstractmethod
    def _round_text(self, task: Task) -> str: ...

    def _check(self, _task: Task, /) -> None:
        """Raise if the open task cannot succeed."""
        return

    def _named(self, accounts: list[str]) -> str:
        """Such as " at north (3fa9…), south (77c1…)", by the owner's names or else those of decisions."""
        if not accounts:
            return ""
        names = known_names(self._home)
        return printable(f" at {', '.join(sorted(named_account(account, names) for account in accounts))}")

    def __repr__(self) -> str:
        return f"Task {task_title(self.number, self.name)}"


class AnalysisTask(PublishedTask):
    """A published analysis or plan."""

    def wait(self, timeout: float | None = None) -> Results:
        """Report the progress and then the cautions, and return the results. An interrupt does not stop the task.

        Args:
            timeout: the most seconds to wait; 0 only fetches a result that is there.

        Raises:
            AnalysisFailed: no analysis has a result. If only some failed, they are reported instead.
            TimeoutError: the time has passed.
            UnreachableError: the result is not on this disk, and the node is stopped or stays away for five minutes.
        """
        results: Results = self._wait(self._outcome, timeout)
        for reason in own_objections(self._home, self.id):
            self._report(printable(f"Only at this site: it objected anonymously to {reason}."))
        try:
            require_success(results.findings, self.name)
        except AnalysisFailed as error:
            error.add_note("Publishing the same analyses returns this task. To run them again, give another name.")
            raise
        for label, message in results.failures.items():
            self._report(printable(f"Warning: analysis {label} failed: {message}"))
        for heading, cautions in results.cautions.items():
            self._report(printable(f"Cautions for {heading}:"))
            for caution in cautions:
                self._report(printable(f"- {caution['text']}"))
        return results

    def _outcome(self, reader: Reader, task: Task) -> Results | str:
        found = reader.analysis(task["id"])
        if found["status"] == "unavailable":
            return "ended, but this node has yet to fetch the result from its peers"
        if found["status"] == "running":
            raise StudyError(f"task {self.name} has ended without a result: see `bflnode task show {self.number}`")
        return Results(found, self.name)

    def _approval_flags(self, task: Task) -> str:
        return "" if (task["terms"] or {}).get("epsilon_milli") else " --exact"

    def _round_text(self, task: Task) -> str:
        return f"round {task['round']} of at most {task['rounds']}, including disclosure checks"
