"""The successive tasks of `testnet run --tasks`. Reputation changes only when a task ends, so a race needs several.

The first task is in the genesis. Its requester publishes each later one as `task publish` does. A Shapley task reveals
its validation set when it ends, so each task gets other samples.
"""

from collections.abc import Sequence
from itertools import count
from pathlib import Path

from bflnode.consensus.codec.keys import account_text
from bflnode.fl.data.planted_groups import split_evenly
from bflnode.fl.data.samples import LabelledData, Shard, save_shard
from bflnode.node.operations.drafting import draft_task
from bflnode.node.operations.publishing import publish_draft
from bflnode.node.queries.reader import open_reader
from bflnode.node.tasks.builder import OrderError, needs_probe_set
from bflnode.node.tasks.task_file import TaskSettings

from .demo import MAX_TASKS
from .folder import Testnet, TestnetOptions
from .task import task_settings


def check_series(options: TestnetOptions) -> None:
    """Raise `OrderError` if a testnet cannot run its number of tasks."""
    if options.tasks == 1:
        return
    if not 1 <= options.tasks <= MAX_TASKS:
        raise OrderError(f"--tasks is {options.tasks}: give 1 to {MAX_TASKS}")
    if not options.has_planted_groups:
        raise OrderError(
            "--tasks needs the demo's data: leave out the options about data, model, training and size, or start the "
            "testnet with `bflnode testnet init` and `up`, and add tasks with `bflnode task publish`"
        )
    if task_settings(options).probe_mode != "public":
        raise OrderError("a published task needs a public probe set: leave out --probe-mode or --tasks")


def save_later_validation(directory: Path, sets: Sequence[LabelledData]) -> None:
    """Keep the validation sets of tasks 1, 2, ... where only the testnet's owner can read them."""
    for number, samples in enumerate(sets, start=1):
        train, test = split_evenly(samples, 2)  # a shard needs both parts, and publishing joins them
        save_shard(_validation_file(directory, number), Shard(train, test))


def _validation_file(directory: Path, number: int) -> Path:
    return directory / "spare" / f"validation{number}.npz"


def published_tasks(testnet: Testnet) -> int:
    """How many tasks of the series are on the chain. Tasks that were published by hand do not count."""
    first = testnet.homes[0].load_genesis().tasks[0]
    with open_reader(testnet.homes[0]) as reader:
        names = {task["name"] for task in reader.tasks() if task["requester"] == account_text(first.requester)}
    return next(number for number in count(1) if _task_name(first.specification.name, number) not in names)


def _task_name(first: str, number: int) -> str:
    return f"{first}-{number}"


def publish_task(testnet: Testnet, number: int) -> int:
    """Publish the task with this number, from 1, and wait for its block. The earlier tasks have ended.

    Returns:
        The number of all tasks on the chain.

    Raises:
        HomeError: the task cannot be drafted, or the chain refuses it.
    """
    requester = testnet.homes[0].load_genesis().tasks[0].requester
    home = next(home for home in testnet.homes if home.load_account() == requester)
    with open_reader(home) as reader:
        barred = sum(one["is_barred"] for one in reader.reputation(requester=account_text(requester))["accounts"])
        draft = draft_task(home, _later_settings(testnet, number, barred), testnet.directory)
        publish_draft(reader, home, draft)
        return len(reader.tasks())


def _later_settings(testnet: Testnet, number: int, barred: int) -> TaskSettings:
    """The first task's settings with other initial weights. The task does not wait for nodes that are barred."""
    settings, first = task_settings(testnet.options), testnet.homes[0].load_genesis().tasks[0].specification
    participants = testnet.options.nodes - barred
    changes = {
        "name": _task_name(first.name, number),
        "architecture": first.architecture,
        "seed": settings.seed + number,
        "participants": participants,
        "auto_cancel": False,  # a trial shows the whole task
        "min_participants": min(first.clients_min, participants),
    }
    if needs_probe_set(settings):
        changes["probe"] = f"npz:{testnet.directory / 'test.npz'}"
    if settings.pay == "shapley":
        changes["validation"] = f"npz:{_validation_file(testnet.directory, number)}"
    return settings.model_copy(update=changes)
