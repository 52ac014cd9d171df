"""Simulate how often the verdict tells two equally good models apart. Each outcome should have at most 2.5 %.

    python -m benchmarks.verdict_level

For a binary outcome, the federated model predicts twice its rate, and the local-only model the lower constant with the
same expected log loss. That is an unfavourable case: a sample with few events steadily favours the lower one.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial

import numpy as np
from scipy.optimize import brentq

from bflnode.fl.scoring.verdict import Measured, compare_with_alone

DRAWS = 2000
Pair = list[Measured]


def measured(losses: np.ndarray) -> Measured:
    return Measured({"loss": float(losses.mean())}, len(losses), losses)


def normal(rows: int, random: np.random.Generator) -> Pair:
    return [measured(losses) for losses in random.normal(size=(2, rows))]


def unequal_persons(count: int, random: np.random.Generator) -> Pair:
    """A person's rows have one loss, and their number is geometric with mean 5."""
    units = np.repeat(np.arange(count), random.geometric(0.2, count))
    return [replace(measured(losses[units]), units=units) for losses in random.normal(size=(2, count))]


def log_loss(truth: np.ndarray | float, risk: float) -> np.ndarray:
    return np.asarray(-truth * np.log(risk) - (1 - truth) * np.log(1 - risk))


def binary(rate: float, rows: int, random: np.random.Generator) -> Pair:
    lower = brentq(lambda risk: log_loss(rate, risk) - log_loss(rate, 2 * rate), 1e-9, rate)
    labels = random.binomial(1, rate, rows)
    return [replace(measured(log_loss(labels, risk)), binary_labels=labels) for risk in (2 * rate, lower)]


def outcome(federated: Measured, alone: Measured) -> str:
    found = compare_with_alone(federated, alone, model="global", round_number=None, is_table=True)
    assert found is not None, "both models have a loss"
    return found.outcome


def print_row(title: str, draw: Callable[[np.random.Generator], Pair]) -> None:
    random = np.random.default_rng(0)
    pairs = [draw(random) for _ in range(DRAWS)]
    outcomes = [outcome(*pair) for pair in pairs]
    unchecked = [outcome(replace(federated, binary_labels=None), alone) for federated, alone in pairs]
    counts = outcomes.count("worse"), outcomes.count("better"), unchecked.count("worse")
    print(f"| {title} | {' | '.join(f'{100 * count / DRAWS:.1f}' for count in counts)} |")


def main() -> None:
    print("| losses | `worse`, % | `better`, % | `worse` without the minimum per class, % |\n|---|---|---|---|")
    for rows in (20, 100):
        print_row(f"normal, {rows} rows", partial(normal, rows))
    for rate, sizes in ((0.2, (20, 100, 200)), (0.05, (20, 50, 100, 400, 700, 1000))):
        for rows in sizes:
            print_row(f"outcome of {100 * rate:.0f} %, {rows} rows", partial(binary, rate, rows))
    print_row("25 persons with unequal numbers of rows", partial(unequal_persons, 25))


if __name__ == "__main__":
    main()
