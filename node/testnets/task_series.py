"""The successive tasks of `--tasks`, and of `testnet up --pay shapley`.

Reputation changes only when a task ends, so a race needs several. The first task is in the genesis. Its requester
publishes each later one as `task publish` does. A Shapley task reveals its validation set when it ends, so each task
of a run gets other samples. An endless series takes a few sets in turn.
"""

import logging
import os
import time
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path

from bflnode.consensus.codec.keys import account_text
from bflnode.fl.data.planted_groups import split_evenly
from bflnode.fl.data.samples import LabelledData, Shard, save_shard
from bflnode.node.actions.publishing.drafting import draft_task
from bflnode.node.actions.publishing.publish import publish_draft
from bflnode.node.api.errors import QuestionError
from bflnode.node.chain.testnet_series import series_name
from bflnode.node.config.home import Home, HomeError
from bflnode.node.queries.reader import open_reader
from bflnode.node.tasks.builder import TaskSettingsError, needs_probe_set
from bflnode.node.tasks.task_file import TaskSettings
from bflnode.node.workers.launcher_messages import StartProcess
from bflnode.storage.errors import InUseError, StorageError
from bflnode.storage.home_lock import HomeLock, running_pid

from . import processes
from .demo import MAX_TASKS
from .folder import Testnet, TestnetOptions, load_testnet
from .task import task_settings

_log = logging.getLogger(__name__)

LIVE_VALIDATION_SETS = 4
"""More would leave twenty nodes with too few test samples."""

LIVE_TASKS = 10_000
"""The tasks that the requester of a live testnet can pay for: several days of them."""

PUBLISH_INTERVAL_S = 2.0
"""Between two checks whether a live testnet's task has ended. A round takes about as long."""

_PUBLISHER = "publisher"


def is_endless(options: TestnetOptions) -> bool:
    """Whether a process publishes the next task whenever one ends, because the chain cannot repeat it."""
    return options.is_live and options.has_planted_groups and options.pay == "shapley" and options.tasks == 1


def later_tasks(options: TestnetOptions) -> int:
    """The number of tasks that the requester pays for after the first."""
    return (LIVE_TASKS if is_endless(options) else options.tasks) - 1


def validation_sets(options: TestnetOptions) -> int:
    """The number of validation sets that a testnet with Shapley pay holds out."""
    return LIVE_VALIDATION_SETS if is_endless(options) else options.tasks


def check_series(options: TestnetOptions) -> None:
    """Raise `TaskSettingsError` if a testnet cannot run its number of tasks."""
    if options.tasks == 1:
        return
    if not 1 <= options.tasks <= MAX_TASKS:
        raise TaskSettingsError(f"--tasks is {options.tasks}: give 1 to {MAX_TASKS}")
    if not options.has_planted_groups:
        raise TaskSettingsError(
            "--tasks needs the demo's data: add --demo, or start the testnet with `bflnode testnet init` and `up`, "
            "and add tasks with `bflnode task publish`"
        )
    if task_settings(options).probe_mode != "public":
        raise TaskSettingsError("a published task needs a public probe set: leave out --probe-mode or --tasks")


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
    with open_reader(_requester_home(testnet)) as reader:
        names = {task["name"] for task in reader.tasks() if task["requester"] == account_text(first.requester)}
    return next(number for number in count(1) if series_name(first.specification.name, number) not in names)


def publish_task(testnet: Testnet, number: int) -> int:
    """Publish the task with this number, from 1, and wait for its block. The earlier tasks have ended.

    Returns:
        The number of all tasks on the chain.

    Raises:
        HomeError: the task cannot be drafted, or the chain refuses it.
    """
    home = _requester_home(testnet)
    with open_reader(home) as reader:
        scores = reader.reputation(requester=account_text(home.load_account()))["accounts"]
        barred = {one["account"] for one in scores if one["is_barred"]}
        running = (one for one in (*testnet.homes, *testnet.guests.values()) if running_pid(one.root) is not None)
        sites = running if testnet.options.is_live else testnet.homes[: testnet.options.nodes]
        participants = sum(account_text(one.load_account()) not in barred for one in sites)
        draft = draft_task(home, _later_settings(testnet, number, participants), testnet.directory)
        publish_draft(reader, home, draft)
        return len(reader.tasks())


def _requester_home(testnet: Testnet) -> Home:
    requester = testnet.homes[0].load_genesis().tasks[0].requester
    return next(home for home in testnet.homes if home.load_account() == requester)


def _later_settings(testnet: Testnet, number: int, participants: int) -> TaskSettings:
    """The first task's settings with other initial weights. The task waits for `participants` sites."""
    settings, first = task_settings(testnet.options), testnet.homes[0].load_genesis().tasks[0].specification
    changes = {
        "name": series_name(first.name, number),
        "architecture": first.architecture,
        "seed": settings.seed + number,
        "participants": participants,
        "max_participants": first.clients_max,
        "auto_cancel": False,  # a trial shows the whole task
        "min_participants": min(first.clients_min, participants),
    }
    if needs_probe_set(settings):
        changes["probe"] = f"npz:{testnet.directory / 'test.npz'}"
    if settings.pay == "shapley":
        turn = 1 + (number - 1) % (validation_sets(testnet.options) - 1)
        changes["validation"] = f"npz:{_validation_file(testnet.directory, turn)}"
    return settings.model_copy(update=changes)


def keep_publishing(testnet: Testnet) -> None:
    """Start the process that publishes a live testnet's series, unless it runs. It ends with the launcher."""
    if testnet.options.is_live and later_tasks(testnet.options) and running_pid(testnet.run / _PUBLISHER) is None:
        log = testnet.run / f"{_PUBLISHER}.log"
        request = StartProcess(_PUBLISHER, f"{__name__}:_publisher_main", (str(testnet.directory),), str(log))
        processes.ensure_launcher(testnet).start(request)


def _publisher_main(arguments: Sequence[str]) -> int:
    """Entry of the launcher: `DIR`. It also ends if the launcher was killed."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    testnet, launcher, last_error = load_testnet(Path(arguments[0])), os.getppid(), ""
    with suppress(InUseError), HomeLock(testnet.run / _PUBLISHER):
        while os.getppid() == launcher:
            try:
                _publish_if_idle(load_testnet(testnet.directory))
            except (HomeError, StorageError, QuestionError) as error:
                if str(error) != last_error:
                    _log.warning("cannot publish the next task, and will try again: %s", error)
                last_error = str(error)
            time.sleep(PUBLISH_INTERVAL_S)
    return 0


def _publish_if_idle(testnet: Testnet) -> None:
    home = _requester_home(testnet)
    if running_pid(home.root) is None:
        return
    with open_reader(home) as reader:
        own = [task for task in reader.tasks() if task["requester"] == account_text(home.load_account())]
    is_idle = all(task["status"] in ("done", "cancelled") for task in own)
    if is_idle and (number := published_tasks(testnet)) <= later_tasks(testnet.options):
        publish_task(testnet, number)
        _log.info("published task %d of the series", number)
