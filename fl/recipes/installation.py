"""The plain values that describe a call of a recipe: where it is installed, its settings, and its failure."""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .runner.channel import Fault

SECRET_SEEDS = "secret seeds"
"""The note in the privacy ledger on a recipe's model. Version 0.3.0 trained with public seeds, and wrote no note."""


class RecipeError(ValueError):
    """A recipe that cannot be used, or that failed.

    The message is one line and never quotes the recipe's output, which may contain records.

    Attributes:
        output: what the recipe printed during the failed call, with the traceback. For the data owner only.
        fault: the kind of failure of a call; None if the recipe did not run.
    """

    def __init__(self, message: str, output: str = "", fault: "Fault | None" = None) -> None:
        super().__init__(message)
        self.output = output
        self.fault = fault


@dataclass(frozen=True, slots=True)
class Sandbox:
    """The absolute paths that define a sandbox. A running process is kept when only the protected paths change.

    Attributes:
        readable: files and folders that the owner has named.
        hidden: the home and other secrets, which stay invisible inside any readable folder.
        datasets: those of the home, which are invisible too, except for the data of the call.
    """

    readable: tuple[str, ...] = ()
    hidden: tuple[str, ...] = field(default=(), compare=False)
    datasets: tuple[str, ...] = field(default=(), compare=False)


@dataclass(frozen=True, slots=True)
class Installation:
    """A recipe at one site. Installations that differ only in `state` and `node_config` share a process.

    Attributes:
        folder: the recipe's files.
        digest: the hash that the files must have.
        python: the interpreter; empty for the one that runs bflnode.
        state: a folder that the recipe keeps between rounds; created on first use.
        log: the file that receives the recipe's output and tracebacks.
        node_config: a JSON object with the site's own settings, such as Flower's `partition-id`.
        settings: a JSON object with the task's values for the recipe's declared settings, which every call checks.
        data_version: identifies the dataset's content. Another version gets a new process and an empty state, because
            both can hold records, and a sandbox keeps a replaced file mounted. Empty for data that never changes.
        sandbox: None if the recipe runs with the rights of its caller.
        frozen: the task's `ModuleSpec.frozen`, which the model must have; None without a task or such a module.
        client: names a simulated client, which shares its process with no other. Its caller limits their number.
        module: the task's `ModuleSpec` as JSON, which the model follows; empty without a task or such a module.
    """

    folder: str
    digest: str
    python: str
    state: str
    log: str
    node_config: str = "{}"
    settings: str = "{}"
    data_version: str = ""
    sandbox: Sandbox | None = None
    frozen: tuple[int, ...] | None = None
    client: str = ""
    module: str = ""


@dataclass(frozen=True, slots=True)
class RecipeConfig:
    """The settings of one call.

    Attributes:
        round: the task's learning round, from 1.
        epochs: local epochs.
        batch_size: samples per step.
        learning_rate: the local optimiser's.
        seed: the recipe's `config.seed`; without `entropy` it also seeds Python, NumPy and PyTorch.
        device: `auto`, `cpu` or `cuda`.
        threads: for numeric libraries.
        timeout_s: the process is killed after this time, which includes its start.
        entropy: a secret from which these generators are seeded for training and evaluation; empty for none.
        rounds: the task's number of rounds; 0 without a task.
        is_published: other members can read the trained model, because the task has no secure aggregation.
        loader_workers: as in `devices.Batching`, for a recipe without `train`.
        precision: likewise.
    """

    round: int = 1
    epochs: int = 1
    batch_size: int = 32
    learning_rate: float = 0.01
    seed: int = 0
    device: str = "auto"
    threads: int = 1
    timeout_s: float = 3600.0
    entropy: str = field(default="", repr=False)
    rounds: int = 0
    is_published: bool = False
    loader_workers: int = 0
    precision: str = "float32"
