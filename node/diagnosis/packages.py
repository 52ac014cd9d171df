"""The checks of `doctor` on torch and torchvision. They read the packages' metadata, and import neither."""

from collections.abc import Iterator

from bflnode.fl.support.dependencies import REINSTALL_PAIR, installed_version, is_installed, version_conflict
from bflnode.node.task_model import validation_obstacle

from .checks import THIS_NODE, Check, InspectedNode, failed, ok, warning


def torch_checks(node: InspectedNode) -> list[Check]:
    """Whether torch and torchvision fit each other, or else whether this node can do without them."""
    if not is_installed("torch"):
        text = "not installed: this node validates, but cannot train networks or compute their prototypes and losses"
        return [ok("torch", THIS_NODE, text), *_founding_task_checks(node)]
    torch = installed_version("torch")
    if not is_installed("torchvision"):
        text = f"torch {torch} is installed without torchvision, which ResNet-18 and some datasets need"
        return [warning("torch", THIS_NODE, text, REINSTALL_PAIR)]
    if conflict := version_conflict():
        return [failed("torch", THIS_NODE, conflict, REINSTALL_PAIR)]
    return [ok("torch", THIS_NODE, f"torch {torch} with torchvision {installed_version('torchvision')}")]


def _founding_task_checks(node: InspectedNode) -> Iterator[Check]:
    """Validators cannot decline the tasks of the genesis. These are warnings, because a task may have ended."""
    for task in node.genesis.tasks:
        if obstacle := validation_obstacle(task.specification, task.terms):
            text, _, advice = obstacle.rpartition(": ")
            yield warning("task", THIS_NODE, f"cannot validate task {task.specification.name!r}: {text}", advice)
