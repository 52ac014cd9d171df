"""Trains and evaluates, and appends the start and end of every call to `calls.jsonl` in the output folder."""

import json
import os
import time
from collections.abc import Callable
from pathlib import Path

import torch
from flwr.app import ArrayRecord, Context, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp

from . import models

torch.set_num_threads(1)


def timed(message: Message, context: Context, call_next: Callable[[Message, Context], Message]) -> Message:
    start = time.time()
    reply = call_next(message, context)
    call = {
        "site": context.node_config["partition-id"],
        "round": message.content["config"]["server-round"],
        "process": os.getpid(),
        "start": start,
        "end": time.time(),
    }
    with Path(context.run_config["output"], "calls.jsonl").open("a") as file:
        file.write(json.dumps(call) + "\n")
    return reply


app = ClientApp(mods=[timed])


@app.train()
def train(message: Message, context: Context) -> Message:
    """One epoch. It also runs the round's evaluations for which the runtime sends no message."""
    name, evaluations = context.run_config["model"], context.run_config["evaluations-in-train"]
    model, data = models.loaded(name, message.content["arrays"].to_torch_state_dict()), context.node_config["data-path"]
    samples = models.load_samples(data, "train")
    metrics = {"num-examples": len(samples[1])}
    if evaluations > 1:
        metrics["received-loss"] = models.evaluate(model, models.load_samples(data, "test"))["loss"]
    seed = 1000 * message.content["config"]["server-round"] + context.node_config["partition-id"]
    models.train_epoch(model, samples, models.LEARNING_RATES[name], seed)
    if evaluations > 0:
        metrics["trained-loss"] = models.evaluate(model, models.load_samples(data, "test"))["loss"]
    content = {"arrays": ArrayRecord(model.state_dict()), "metrics": MetricRecord(metrics)}
    return Message(RecordDict(content), reply_to=message)


@app.evaluate()
def evaluate(message: Message, context: Context) -> Message:
    model = models.loaded(context.run_config["model"], message.content["arrays"].to_torch_state_dict())
    samples = models.load_samples(context.node_config["data-path"], "test")
    metrics = MetricRecord({**models.evaluate(model, samples), "num-examples": len(samples[1])})
    return Message(RecordDict({"metrics": metrics}), reply_to=message)
