"""Measure how single-class clients affect the other clients under `prior-rows`.

    python benchmarks/one_class.py

Digits are partitioned so unevenly that some clients have one class, eight times per setting. Each partition trains for
ten rounds with and without those clients. The benchmark prints the other clients' POST, and the accuracy of their
received models on all test data. It takes a minute.

Recorded change in the accuracy of the received models: +.013 to -.046 in round 10, and down to -.104 before.
"""

from collections.abc import Iterator
from itertools import count, islice

import numpy as np

from bflnode.consensus.rounds.clustering import cluster
from bflnode.fl.aggregate.robust import RobustRule
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.methods.method import Gathered, Sent
from bflnode.fl.methods.registry import make_method
from bflnode.fl.models.architectures import architecture
from bflnode.fl.simulation.client_round import NO_TENSORS, ClientJob, Player, read_tensors, write_tensors
from bflnode.fl.simulation.population import Population, PopulationOptions, load_data, make_population
from bflnode.fl.train.fitting import TrainingConfig

SETTINGS = ((10, 0.1, 0.01), (8, 0.02, 0.01), (6, 0.05, 0.001))
"""Clients, alpha, learning rate."""

SPREADS, ROUNDS, SHOWN = 8, 10, (3, 5, 10)
MLP = architecture("mlp/1x8x8/10")
METHOD = make_method("prior-rows", {"clusters": 2, "local_training": "regularised"})


def populations(clients: int, alpha: float) -> Iterator[tuple[Population, set[int]]]:
    """Spreads in which some clients have one class, and who has."""
    digits = load_data("digits", None)
    for seed in count(1):
        try:
            population = make_population(digits, PopulationOptions(clients=clients, alpha=alpha, seed=seed))
        except DatasetError:
            continue
        single = {client for client in range(clients) if np.count_nonzero(population.histogram(client)) == 1}
        if 0 < len(single) < clients:
            yield population, single


def play(population: Population, left_out: set[int], measured: set[int], rate: float) -> list[tuple[float, float]]:
    """POST and GLOBAL of the measured clients, in each learning round."""
    player, seed = Player(population), population.options.seed
    clients = [client for client in range(population.options.clients) if client not in left_out]
    received = dict.fromkeys(clients, MLP.initial_weights(seed))
    kept = dict.fromkeys(clients, NO_TENSORS)
    found = []
    for number in range(1, ROUNDS + 1):
        sent, post, known = [], [], []
        for client in clients:
            job = ClientJob(
                method=METHOD,
                architecture_id=MLP.id,
                round=number,
                owners=(client,),
                measured=(client,),
                config=TrainingConfig(learning_rate=rate, seed=1000 * number + client),
                received=received[client],
                kept=kept[client],
                measures_global=client in measured,
            )
            result = player.play(job)
            kept[client] = result.kept
            if result.global_accuracy is not None:
                known.append(result.global_accuracy)
                post.append(result.post_accuracies[0])
            model, given = read_tensors(result.sent), read_tensors(received[client])
            sent.append(
                Sent(client=client, samples=result.samples, histogram=result.histogram, received=given, tensors=model)
            )
        gathered = Gathered(
            round=number,
            seed=0,
            architecture=MLP,
            clients=population.options.clients,
            sent=tuple(sent),
            probe=population.held.probe,
            cluster=lambda matrix, clusters: cluster(matrix.astype(np.int64), clusters),
            combine=RobustRule(),
        )
        received = dict(zip(clients, map(write_tensors, METHOD.aggregate(gathered).received), strict=True))
        found.append((float(np.mean(post)), float(np.mean(known))))
    return found


def main() -> None:
    """Print a line for each setting, way and learning round that is shown."""
    for clients, alpha, rate in SETTINGS:
        spreads = list(islice(populations(clients, alpha), SPREADS))
        for way in ("left out", "taking part"):
            results = np.mean(
                [
                    play(population, single if way == "left out" else set(), set(range(clients)) - single, rate)
                    for population, single in spreads
                ],
                axis=0,
            )
            for number in SHOWN:
                post, known = results[number - 1]
                print(
                    f"{clients} clients, alpha {alpha}, rate {rate}, one class {way:11s} round {number:2d}: "
                    f"POST {post:.3f}, GLOBAL {known:.3f}",
                    flush=True,
                )


if __name__ == "__main__":
    main()
