"""Evaluates the received model, trains for one epoch, and appends the times and the loss to `calls.jsonl`.

The first site also keeps the first aggregate, without copying it, and saves it after the timed rounds.
"""

import json
import os
import sys
import time
from pathlib import Path

import models
import numpy as np
import nvflare.client as flare
import torch

name, output, *shards = sys.argv[1:]
torch.set_num_threads(1)
flare.init()
site = int(flare.get_site_name().removeprefix("site-")) - 1
data = Path(os.environ.get("RECIPE_DATA") or shards[site])
training, test, model = models.load_samples(data, "train"), models.load_samples(data, "test"), models.Named(name)
first_aggregate = {}
while flare.is_running():
    received, start = flare.receive(), time.time()
    model.load_state_dict(received.params)
    metrics = models.evaluate(model, test)
    models.train_epoch(model, training, models.LEARNING_RATES[name], 1000 * received.current_round + site)
    call = {"site": site, "round": received.current_round + 1, "start": start, "end": time.time(), **metrics}
    if site == 0 and call["round"] == 2:
        first_aggregate = dict(received.params)
    if first_aggregate and call["round"] == received.total_rounds:
        np.savez(Path(output, "aggregate.npz"), **{key: np.asarray(one) for key, one in first_aggregate.items()})
    with Path(output, "calls.jsonl").open("a") as file:
        file.write(json.dumps(call) + "\n")
    meta = {"NUM_STEPS_CURRENT_ROUND": len(training[1])}
    flare.send(flare.FLModel(params=model.state_dict(), metrics=metrics, meta=meta))
