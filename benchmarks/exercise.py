"""What each framework is given to learn: the same clients, initial model, batches and training.

`frameworks` writes one; a program in another environment reads it, trains round by round, says so after each, and
leaves the accuracies of the last. Needs `bflnode.fl` alone.
"""

import json
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Self

import torch

from bflnode.fl.models.architectures import Architecture, architecture
from bflnode.fl.simulation.population import Population, PopulationOptions, load_data, make_population


@dataclass(frozen=True, kw_only=True)
class Exercise:
    """FedAvg of clients that count equally.

    Attributes:
        kind: of data.
        path: of the data, where the kind needs one.
        model: id of its architecture.
        population: settings of `PopulationOptions`.
        training: epochs, batch size and learning rate of Adam.
        seeds: of the batches, by round and client.
        initial: file with the weights that everybody starts from.
        results: file that accuracies go to.
        device: "cpu" or "cuda".
        workers: processes that train.
        is_mixed: whether layers compute in bfloat16 (autocast) and weights stay float32.
        has_own_clients: whether clients train with `bflnode.fl` instead of plain PyTorch.
        optimiser: "sgd" only for the comparison of weights, in PFLlib and pfl-research.
        table: the table that `path` was encoded from, and its target. bflnode reads this one, for its defaults.
    """

    kind: str
    path: str | None
    model: str
    population: dict[str, float]
    training: dict[str, float]
    seeds: list[list[int]]
    initial: str
    results: str
    device: str = "cpu"
    workers: int = 1
    is_mixed: bool = False
    has_own_clients: bool = False
    optimiser: str = "adam"
    table: tuple[str, str] | None = None

    @classmethod
    def read(cls, path: str) -> Self:
        return cls(**json.loads(Path(path).read_text()))

    def write(self, path: Path) -> None:
        path.write_text(json.dumps(asdict(self)))

    @property
    def architecture(self) -> Architecture:
        return architecture(self.model)

    def clients(self) -> Population:
        path = None if self.path is None else Path(self.path)
        options = PopulationOptions(**self.population)  # type: ignore[arg-type]  # read from JSON
        return make_population(load_data(self.kind, path), options)

    def initial_state(self) -> dict[str, torch.Tensor]:
        return self.architecture.load(Path(self.initial).read_bytes()).state_dict()

    def end_round(self, number: int) -> None:
        """Tell `frameworks` that a round, from 1, has ended."""
        print(f"round {number} of {len(self.seeds)}", flush=True)

    def finish(self, received: float, post: float) -> None:
        """Leave the mean accuracies of the last round, before and after training."""
        Path(self.results).write_text(json.dumps({"received": received, "post": post}))
