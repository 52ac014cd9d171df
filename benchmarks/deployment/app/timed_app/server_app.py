"""FedAvg over all sites. On Flower it writes the final model and the end of each round to the output folder."""

import json
import time
from collections.abc import Iterable
from pathlib import Path

import numpy as np
import torch
from flwr.app import ArrayRecord, ConfigRecord, Context, Message
from flwr.serverapp import Grid, ServerApp
from flwr.serverapp.strategy import FedAvg

from . import models

app = ServerApp()


class ShortWarmUp(FedAvg):
    """FedAvg without an evaluation in the first round, which is not timed."""

    def configure_evaluate(
        self, server_round: int, arrays: ArrayRecord, config: ConfigRecord, grid: Grid
    ) -> Iterable[Message]:
        return super().configure_evaluate(server_round, arrays, config, grid) if server_round > 1 else []


@app.main()
def main(grid: Grid, context: Context) -> None:
    settings, ends = context.run_config, []
    torch.manual_seed(0)
    initial = ArrayRecord(models.build(settings["model"]).state_dict())
    strategy = ShortWarmUp(
        fraction_evaluate=float(settings["evaluations-in-train"] < 2),
        min_train_nodes=settings["sites"],
        min_evaluate_nodes=settings["sites"],
        min_available_nodes=settings["sites"],
    )
    result = strategy.start(
        grid, initial, settings["num-server-rounds"], evaluate_fn=lambda *_: ends.append(time.time())
    )
    output = Path(settings["output"])
    np.savez(output / "model.npz", **{name: array.numpy() for name, array in result.arrays.items()})
    (output / "ends.partial").write_text(json.dumps(ends[1:]))
    (output / "ends.partial").rename(output / "ends.json")
