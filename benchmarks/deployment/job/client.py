"""Evaluates the received model, trains for one epoch, and appends the times and the loss to `calls.jsonl`."""

import json
import os
import sys
import time
from pathlib import Path

import models
import nvflare.client as flare
import torch

name, output, *shards = sys.argv[1:]
torch.set_num_threads(1)
flare.init()
site = int(flare.get_site_name().removeprefix("site-")) - 1
data = Path(os.environ.get("RECIPE_DATA") or shards[site])
training, test, model = models.load_samples(data, "train"), models.load_samples(data, "test"), models.Named(name)
while flare.is_running():
    received, start = flare.receive(), time.time()
    model.load_state_dict(received.params)
    metrics = models.evaluate(model, test)
    models.train_epoch(model, training, models.LEARNING_RATES[name], 1000 * received.current_round + site)
    call = {"site": site, "round": received.current_round + 1, "start": start, "end": time.time(), **metrics}
    with Path(output, "calls.jsonl").open("a") as file:
        file.write(json.dumps(call) + "\n")
    meta = {"NUM_STEPS_CURRENT_ROUND": len(training[1])}
    flare.send(flare.FLModel(params=model.state_dict(), metrics=metrics, meta=meta))
