"""Times a quick task on three nodes: alone, and beside a task whose worker processes are suspended at every node."""

import os
import signal
from dataclasses import dataclass
from statistics import median

import trio

from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.state.tables import all_tasks
from tests.node.nodes import by_command, running, small_network, until, until_done

from .alerts import training_process

REPEATS = 3


@dataclass(frozen=True, slots=True)
class Outcome:
    """Seconds from publication to the end of five rounds."""

    alone_s: list[float]
    beside_s: list[float]
    verdict: str


async def publish(node, folder, settings):
    number, path = len(all_tasks(node.chain.tree)), folder / "task.toml"
    path.write_text(f'name = "t{number}"\narchitecture = "mlp/1x8x8/10"\nreward = 0.01\nparticipants = 3\n{settings}')
    result = await by_command(node, "task", "publish", path, "--yes")
    assert result.exit_code == 0, result.output
    return number


async def quick_task_s(node, folder):
    started_s = trio.current_time()
    number = await publish(node, folder, "rounds = 5\n[training]\nepochs = 1")
    await until(node, lambda: all_tasks(node.chain.tree)[number].status is TaskStatus.DONE)
    return round(trio.current_time() - started_s, 2)


async def measure(folder, seed):
    async with running(small_network(folder, validators=3, seed=seed).homes) as nodes:
        await until_done(nodes)
        alone_s = [await quick_task_s(nodes[0], folder) for _ in range(REPEATS)]
        slow = await publish(
            nodes[1], folder, "rounds = 1\nwait_for_all = true\n[training]\nepochs = 1000\nbatch_size = 1"
        )
        for node in nodes:
            os.kill(await training_process(node), signal.SIGSTOP)
        beside_s = [await quick_task_s(nodes[0], folder) for _ in range(REPEATS)]
        assert all_tasks(nodes[0].chain.tree)[slow].status is TaskStatus.RUNNING
    return alone_s, beside_s


def run(directory, *, seed, say):
    directory.mkdir(parents=True, exist_ok=True)
    alone_s, beside_s = trio.run(measure, directory, seed)
    say(f"alone: {alone_s} s; beside the silent task: {beside_s} s")
    ratio = median(beside_s) / median(alone_s)
    verdict = f"the quick task took {ratio:.2f} times its usual time"
    assert ratio <= 2, verdict
    return Outcome(alone_s, beside_s, verdict)
