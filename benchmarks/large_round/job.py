"""A user's script that fine-tunes all of DistilBERT with the default method. It runs on any release since 0.6.0.

    python job.py FOLDER ROUNDS [plain | short]

It writes the testnet and `result.json` into the working directory. With `plain`, it only trains one site's rounds
in plain PyTorch. With `short`, the sites train no local-only baselines, which would follow the task.
"""

import json
import sys
import time
from pathlib import Path
from typing import Any

import pandas as pd
import torch
from transformers import AutoModelForSequenceClassification, AutoTokenizer

from bflnode.studies import start_testnet

BASE = "distilbert/distilbert-base-uncased"
SITES, QUESTIONS, TOKENS, BATCH_SIZE, LEARNING_RATE = 4, 160, 20, 8, 5e-5
STEPS = 4
"""The optimiser steps per site and round, after a fifth of the questions is held out."""


def build_model() -> Any:
    return AutoModelForSequenceClassification.from_pretrained(BASE, num_labels=4)


def read(folder: Path, split: str) -> dict[str, torch.Tensor]:
    """Questions of four intents, as tokens and labels."""
    rows = pd.read_csv(folder / f"banking77-{split}.csv", header=0, names=["text", "label"])
    intents = sorted(set(rows.label))[::20]
    rows = rows[rows.label.isin(intents)].sample(frac=1, random_state=0)[:QUESTIONS]
    tokens = AutoTokenizer.from_pretrained(BASE)(
        rows.text.tolist(),
        padding="max_length",
        max_length=TOKENS,
        truncation=True,
        return_tensors="pt",
        return_token_type_ids=False,
    )
    return {**tokens, "labels": torch.tensor([intents.index(intent) for intent in rows.label])}


def federate(folder: Path, rounds: int) -> dict[str, float]:
    started_s = time.monotonic()

    def report(line: object) -> None:
        print(f"{time.monotonic() - started_s:4.0f} s  {line}", flush=True)

    data, config = read(folder, "train"), {"training": {"control": sys.argv[3:] != ["short"]}}
    with start_testnet(data, sites=SITES, alpha=100, config=config, directory="net", report=report) as net:
        task = net.train(build_model, rounds=rounds, epochs=1, batch_size=BATCH_SIZE, learning_rate=LEARNING_RATE)
        results = task.wait()
        result_s = time.monotonic() - started_s
        report(results.accuracy())
    test, asked_s = read(folder, "test"), time.monotonic()
    classifier = results.model().classifier
    model_s = time.monotonic() - asked_s
    with torch.no_grad():
        is_right = classifier(**test).logits.argmax(1) == test["labels"]
    return {"result_s": result_s, "model_s": model_s, "accuracy": is_right.double().mean().item()}


def train_plainly(folder: Path, rounds: int) -> dict[str, float]:
    """The CPU time of the last round, in which nothing warms up."""
    torch.set_num_threads(1)
    model, samples = build_model().train(), read(folder, "train")
    for _ in range(rounds):
        started_s, optimiser = time.process_time(), torch.optim.Adam(model.parameters(), LEARNING_RATE)
        for batch in torch.randperm(QUESTIONS)[: STEPS * BATCH_SIZE].split(BATCH_SIZE):
            optimiser.zero_grad()
            model(**{name: values[batch] for name, values in samples.items()}).loss.backward()
            optimiser.step()
    return {"site_cpu_s": time.process_time() - started_s}


if __name__ == "__main__":
    work = train_plainly if sys.argv[3:] == ["plain"] else federate
    Path("result.json").write_text(json.dumps(work(Path(sys.argv[1]), int(sys.argv[2]))))
