"""A user's script that trains DistilBERT at two sites, and notes when each step ends. It runs since 0.7.0.

    python site_job.py ROUNDS LAYERS WIDTH

It writes the testnet, `steps.txt` and `result.json` into the working directory. Weights and tokens are random, which
changes no time and needs no download.
"""

import json
import os
import sys
import time
from pathlib import Path
from typing import Any

import torch
from transformers import DistilBertConfig, DistilBertForSequenceClassification

from bflnode.studies import start_testnet

QUESTIONS, TOKENS, BATCH_SIZE, LEARNING_RATE, CLASSES = 80, 20, 8, 5e-5, 4
"""As in `job.py`: four steps per site and round, after a fifth of the questions is held out."""


def build_model() -> Any:
    """A recipe shares its process with the training loop, and inherits the variables that begin with RECIPE_."""
    from bflnode.fl.train import fitting  # only now has that process loaded the node's own version

    def timed_step(*arguments: Any, step: Any = fitting._step) -> Any:
        loss = step(*arguments)
        with Path(os.environ["RECIPE_STEPS"]).open("a") as file:
            print(time.time(), os.environ["RECIPE_STATE"], file=file)
        return loss

    if fitting._step.__name__ != "timed_step":
        vars(fitting)["_step"] = timed_step
    layers, width = int(os.environ["RECIPE_LAYERS"]), int(os.environ["RECIPE_WIDTH"])
    sizes: dict[str, Any] = {"n_layers": layers, "dim": width, "hidden_dim": 4 * width, "num_labels": CLASSES}
    return DistilBertForSequenceClassification(DistilBertConfig(**sizes))


def train(rounds: int) -> dict[str, Any]:
    torch.manual_seed(0)
    tokens = torch.randint(1000, 30000, (QUESTIONS, TOKENS))
    data = {"input_ids": tokens, "attention_mask": torch.ones_like(tokens), "labels": torch.arange(QUESTIONS) % CLASSES}
    config = {"training": {"control": False}}
    with start_testnet(data, sites=2, alpha=0, seed=0, config=config, directory="net") as net:
        net.train(build_model, rounds=rounds, epochs=1, batch_size=BATCH_SIZE, learning_rate=LEARNING_RATE).wait()
    (model,) = Path("net").glob(f"node0/data/own/*.{rounds}.*.personal")
    return {"personal_model": model.name.split(".")[2]}


if __name__ == "__main__":
    os.environ.update(RECIPE_STEPS=str(Path("steps.txt").absolute()), RECIPE_LAYERS=sys.argv[2])
    os.environ.update(RECIPE_WIDTH=sys.argv[3])
    Path("result.json").write_text(json.dumps(train(int(sys.argv[1]))))
