"""Measure the global model of `prior-rows` when no client holds one of the task's classes.

    python benchmarks/unheld_class.py [plain]

Four clients share the digits without the 3 evenly, and train for 40 epochs per round. Accuracy is that of the global
model without a label prior, on test data of the other nine classes. It takes half a minute.

Recorded in rounds 5 and 20: .970 and .986; with plain local training .961 and .959 (one seed).
"""

import sys

import numpy as np

from bflnode.fl.aggregate.robust import RobustRule
from bflnode.fl.data.samples import Shard
from bflnode.fl.methods.method import Gathered, Local, Sent, load
from bflnode.fl.methods.registry import make_method
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.inference import repeatable_torch
from bflnode.fl.simulation.population import load_data
from bflnode.fl.tensors.weights import Tensors, parse
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.local import measure

UNHELD, CLIENTS, ROUNDS, EPOCHS, SEED = 3, 4, 30, 40, 1


def main() -> None:
    """Print accuracy over rounds."""
    digits = load_data("digits", None)
    order = np.flatnonzero(digits.train.labels != UNHELD)
    np.random.default_rng(SEED).shuffle(order)
    parts = [digits.train.take(np.sort(part)) for part in np.array_split(order, CLIENTS)]
    test = digits.test.take(np.flatnonzero(digits.test.labels != UNHELD))
    mlp = architecture("mlp/1x8x8/10")
    method = make_method("prior-rows", {"local_training": sys.argv[1] if sys.argv[1:] else "regularised"})
    received = dict(parse(mlp.initial_weights(SEED), mlp.table))
    kept: list[Tensors] = [{} for _ in parts]
    for number in range(1, ROUNDS + 1):
        sent = []
        for client, part in enumerate(parts):
            local = Local(
                client=client,
                round=number,
                architecture=mlp,
                shard=Shard(part, part),
                config=TrainingConfig(epochs=EPOCHS, seed=100 * number + client),
                received=received,
                kept=kept[client],
            )
            update = method.train(local)
            kept[client] = update.kept
            histogram = part.histogram()
            sent.append(
                Sent(client=client, samples=len(part), histogram=histogram, received=received, tensors=update.sent)
            )
        gathered = Gathered(
            round=number,
            seed=0,
            architecture=mlp,
            clients=CLIENTS,
            sent=tuple(sent),
            probe=test,
            cluster=lambda _, __: (0,) * CLIENTS,
            combine=RobustRule(),
        )
        received = dict(method.aggregate(gathered).newcomers)
        if number == 1 or number % 5 == 0:
            print(f"round {number:2d}: {measure(load(mlp, received), test).accuracy:.3f}", flush=True)


if __name__ == "__main__":
    with repeatable_torch(1):
        main()
