"""When a requester's node cancels its task because a site disagrees with the others.

Publishing leaves an empty file `TASK.cancel` beside the task's findings if the plan has announced the cancellation.
Without that file the node only warns. Before it cancels, the node writes the site's account into the file.
"""

from contextlib import suppress
from pathlib import Path

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.task import Phase, Task, TaskStatus
from bflnode.consensus.chain.terms import Terms
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId, Hash
from bflnode.consensus.state.archive import registrations
from bflnode.consensus.state.membership import lineage
from bflnode.consensus.state.tables import all_tasks, round_of
from bflnode.consensus.state.tree import StateReader
from bflnode.node.config.home import KEY_MODE, Home
from bflnode.node.findings.disagreement import BLIND_SPOTS, MIN_SITES, NAMED, comparison_obstacle
from bflnode.node.findings.record import findings_folder, stored_findings
from bflnode.node.privacy.guarantee import cost_of, rounds_share
from bflnode.node.support.private_files import make_private_folder
from bflnode.node.task_profile import profile_of, task_profile
from bflnode.storage.durable import write_durably
from bflnode.storage.errors import disk_errors

MAX_SHARE = 1 / 3
"""The largest share of a task's privacy budget that a cancellation may cost. The default limit holds 3.4 default tasks,
so one cancellation leaves three."""


def spent_share(specification: TaskSpecification, terms: Terms | None, rounds: int, count: int = 1) -> float:
    """The part of a task's privacy loss mu² that a site of `count` persons has spent after so many rounds."""
    cost, share = cost_of(terms, count), rounds_share(terms, specification.rounds, range(1, rounds + 1))
    return (cost.count + share * cost.models) / (cost.count + cost.models)


def task_share(state: StateReader, task: Task) -> float:
    """The largest `spent_share` of a task's sites at the end of its current round."""
    count = max((one.samples for one in registrations(state, task.id)), default=1)
    return spent_share(task.specification, task.terms, task.round, count)


def settings_obstacle(specification: TaskSpecification, terms: Terms | None) -> str:
    """Why a compared task whose terms are in force is never cancelled; empty if it may be."""
    profile = task_profile(specification, terms)
    if not profile.is_cancelled_early:
        return "only gam tasks that were published in edition 12 or later are cancelled automatically"
    # A cancellation lets the running round finish.
    if (share := spent_share(specification, terms, profile.compared_round + 1)) >= MAX_SHARE:
        return f"with these rounds and this epsilon, a cancellation would cost {share:.0%} of the privacy budget"
    return ""


def publishing_obstacle(home: Home, specification: TaskSpecification, terms: Terms | None, *, is_wanted: bool) -> str:
    """Why this home would not cancel a new task whose terms are in force; empty if it would."""
    if obstacle := comparison_obstacle(specification, terms) or settings_obstacle(specification, terms):
        return obstacle
    if not is_wanted:
        return "automatic cancellation is turned off"
    if home.load_remote_key() is not None:
        return "its remote signer signs a cancellation only with its operator's permission"
    return ""


def comparison_text(home: Home, specification: TaskSpecification, terms: Terms | None, *, is_wanted: bool) -> str:
    """The plan's line on the comparison of the sites, for a task whose terms are in force."""
    if obstacle := comparison_obstacle(specification, terms):
        return f"none, because {obstacle}"
    number = task_profile(specification, terms).compared_round
    if obstacle := publishing_obstacle(home, specification, terms, is_wanted=is_wanted):
        action = f"can only warn, because {obstacle}"
    else:
        share = spent_share(specification, terms, number + 1)
        exceptions = "unless auto_cancel = false, or an earlier task of yours has named that site"
        action = f"cancels the task, for {share:.0%} of its privacy budget ({exceptions})"
    return (
        f"if one of at least {MIN_SITES} sites disagrees with the others in round {number}, this node names it and "
        f"{action}; a site that misses that round is compared in its first, usually too late to cancel; {BLIND_SPOTS}"
    )


def allow_cancellation(home: Home, task: Hash) -> None:
    """Let the node cancel a task that is about to be published; raises `StorageError`."""
    _write(home, task, "")


def note_cancellation(home: Home, task: Hash, site: AccountId) -> None:
    """Record the site for which the node cancels a task; raises `StorageError`."""
    _write(home, task, account_text(site))


def cancelled_for(home: Home, task: Hash) -> str | None:
    """The account of `note_cancellation`, or else empty; None if the node may not cancel the task."""
    with suppress(OSError):
        return _path(home, task).read_text("ascii", "replace")
    return None


def published_choice(home: Home, task: Hash, specification: TaskSpecification, terms: Terms | None) -> bool | None:
    """The setting `auto_cancel` of a task that this home has published; None if the setting had no effect."""
    if cancelled_for(home, task) is not None:
        return True
    return None if publishing_obstacle(home, specification, terms, is_wanted=True) else False


def standing_obstacle(state: StateReader, task: Task, site: AccountId, home: Home) -> str:
    """Why the requester's node does not cancel a task for a site, however early it is; empty if it does."""
    if obstacle := settings_obstacle(task.specification, task.terms):
        return obstacle
    if cancelled_for(home, task.id) is None:
        return "the task was published without automatic cancellation"
    if (before := _task_that_named(state, task, site, home)) is None:
        return ""
    if cancelled_for(home, before.id):
        return f"it has already cancelled task {before.number} for this site"
    return f"task {before.number} has already named this site"


def is_in_time(state: StateReader, task: Task) -> bool:
    """Whether a cancellation that is sent now costs under `MAX_SHARE`. In the last phase, it may miss the round."""
    current = round_of(state, task.id)
    is_open = task.status in (TaskStatus.REGISTRATION, TaskStatus.RUNNING)
    return is_open and task_share(state, task) < MAX_SHARE and (current is None or current.phase < Phase.ATTEST)


def _task_that_named(state: StateReader, task: Task, site: AccountId, home: Home) -> Task | None:
    """The requester's latest earlier task of this kind whose finding on a site still stands.

    A requester who lets such a task finish has accepted that the site differs. The finding of a cancelled task lapses
    once the site has finished a task without one, as it does after correcting its data.
    """
    own, keys, has_finished = lineage(state, task.requester), lineage(state, site), False
    accounts = set(map(account_text, keys))
    for other in reversed(all_tasks(state)[: task.number]):
        if other.requester not in own or not profile_of(other).is_cancelled_early:
            continue
        is_finished = other.status is TaskStatus.DONE
        named = {one.site for one in stored_findings(home, other.id) if one.kind == NAMED}
        if accounts & {*named, cancelled_for(home, other.id)} and (is_finished or not has_finished):
            return other
        has_finished |= is_finished and any(one.account in keys for one in registrations(state, other.id))
    return None


def _write(home: Home, task: Hash, content: str) -> None:
    path = _path(home, task)
    with disk_errors(path, "recording the task's automatic cancellation"):
        make_private_folder(path.parent)
        write_durably(path, content.encode("ascii"), mode=KEY_MODE)


def _path(home: Home, task: Hash) -> Path:
    return findings_folder(home) / f"{task.hex()}.cancel"
