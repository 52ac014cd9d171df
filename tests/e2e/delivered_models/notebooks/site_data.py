"""Synthetic records of one site. Classes are imbalanced, and the site with seed 1 lacks the third."""

import numpy as np
import pandas as pd

ROWS = 120


def features(seed):
    draw = np.random.default_rng(seed)
    labels = draw.choice(3, ROWS, p=(0.7, 0.3, 0) if seed == 1 else (0.5, 0.25, 0.25))
    return draw.normal(2 * np.eye(4)[labels]).astype("float32"), labels


def images(seed, channels=1, side=8):
    signal, labels = features(seed)
    pixels = np.kron(signal.reshape(-1, 1, 2, 2), np.ones((1, channels, side // 2, side // 2)))
    return (0.4 + pixels / 8).clip(0, 1).astype("float32"), labels


def patients(seed):
    signal, labels = features(seed)
    frame = pd.DataFrame(signal * [10, 4, 15, 1] + [55, 26, 120, 5], columns=["age", "bmi", "pressure", "glucose"])
    return frame.assign(ill=labels > 0, diagnosis=np.array(["none", "flu", "asthma"])[labels])


def sentences(seed):
    draw, labels = np.random.default_rng(seed), features(seed)[1]
    return [draw.integers(1 + 6 * label, 11 + 6 * label, draw.integers(3, 9)).tolist() for label in labels], labels


def encodings(seed):
    tokens, labels = sentences(seed)
    ids = np.array([one + [0] * (8 - len(one)) for one in tokens])
    return {"input_ids": ids, "attention_mask": (ids > 0).astype(int), "labels": labels}
