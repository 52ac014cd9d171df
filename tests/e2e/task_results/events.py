"""The events that disturb a task. Each function approves a published task at the sites, and lets its event happen."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from bflnode.consensus.chain.task import Phase
from tests.e2e.task_results.consortium import REQUESTER, SITES, WITNESS, Consortium, wait
from tests.e2e.task_results.kinds import Kind
from tests.e2e.test_first_year import catch_up, do
from tests.node.command_line import run

ROUND = 2
"""Events happen after the first settled round."""


@dataclass(frozen=True)
class Case:
    network: Consortium
    task: str
    kind: Kind

    def approve(self, *sites: str) -> None:
        for site in sites:
            catch_up(site, REQUESTER)
            line = f"task approve {self.task} {self.kind.approval} --home {site}".split()
            try:
                wait(f"{site} has the task's files", lambda line=line: run(*line).exit_code == 0)
            except AssertionError as error:
                raise AssertionError(run(*line).output) from error

    def run_until_killed(self, victim: str, phase: Phase = Phase.COMMIT, sites: tuple[str, ...] = SITES) -> None:
        """The round then waits for the victim, which gives other events a fixed place."""
        self.network.set_trap(victim, ROUND, phase)
        self.approve(*sites)
        self.network.wait_for_death(victim)


def undisturbed(case: Case) -> None:
    case.approve(*SITES)


def kill(phase: Phase, case: Case) -> None:
    victim = "north" if phase <= Phase.REVEAL else case.network.validator
    case.run_until_killed(victim, phase)
    case.network.start(victim)


def late(case: Case) -> None:
    """A masked task waits for its third site, and any other starts without it."""
    if case.kind.is_masked:
        case.approve("north", WITNESS)
        case.network.wait_for_task(case.task, lambda task: task["clients"] == 2)
        case.approve("east")
        return
    case.run_until_killed("north", sites=("north", WITNESS))
    case.approve("east")
    case.network.wait_for_task(case.task, lambda task: task["clients"] == 3)
    case.network.start("north")


def misses(case: Case) -> None:
    case.run_until_killed("north")
    case.network.wait_for_task(
        case.task, lambda task: (task["round"], task["attempt"]) > (ROUND, 0) or not task["escrow"]
    )
    case.network.start("north")


def leaves(case: Case) -> None:
    case.run_until_killed("north")
    do("east", f"task leave {case.task}")
    case.network.start("north")
    task = case.network.wait_for_task(case.task, lambda task: task["status"] != "running")
    if task["status"] == "registration":  # too few sites are left
        do(REQUESTER, f"task cancel {case.task}")


def cancelled(case: Case) -> None:
    case.run_until_killed("north")
    do(REQUESTER, f"task cancel {case.task}")
    case.network.start("north")


def new_validator(case: Case) -> None:
    case.run_until_killed("north")
    case.network.replace_validator(case.task)
    case.network.start("north")


EVENTS: dict[str, Callable[[Case], None]] = {
    "undisturbed": undisturbed,
    **{f"kill-{phase.name.lower()}": partial(kill, phase) for phase in Phase},
    "late": late,
    "misses": misses,
    "leaves": leaves,
    "cancelled": cancelled,
    "new-validator": new_validator,
}

MAY_CHANGE_THE_RESULT = ("late", "misses", "leaves", "cancelled", "kill-reveal")
"""A round waits only briefly for a REVEAL."""


def event_settings(event: str, kind: Kind) -> str:
    """The task settings that let an event happen."""
    fewest = 3 if kind.is_masked else 2
    settings = f"participants = {fewest if event == 'late' else 3}\nmin_participants = {fewest}\nwait_for_all = true\n"
    return settings + f"times.training = {10 if event == 'misses' else 600}\n"
