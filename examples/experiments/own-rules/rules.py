"""A mechanism and an attack for experiment.toml; docs/how-to/own-rules.md explains them."""

import numpy as np
from sklearn.cluster import KMeans

from bflnode.methods import Attack, Bfln


class Merit(Bfln):
    """BFLN with its clustering, pay and election replaced."""

    name = "merit"
    memory: float = 0.7

    def cluster(self, gathered):
        """Cluster the updates by their directions."""
        deltas = np.array([update.delta for update in gathered.sent])
        directions = deltas / (np.linalg.norm(deltas, axis=1, keepdims=True) + 1e-12)
        clusters = min(self.clusters, len(directions))
        return KMeans(clusters, n_init=3, random_state=gathered.seed).fit_predict(directions)

    def pay(self, gathered, result):
        """Pay by a running share of the rounds in which a client's update lowered the validation loss."""
        merit = gathered.state.setdefault("merit", np.full(gathered.clients, 0.5))
        for update in gathered.sent:
            has_helped = gathered.loss(update.with_delta(update.delta / 10)) < gathered.loss(update.received)
            merit[update.client] = self.memory * merit[update.client] + (1 - self.memory) * has_helped
        return {update.client: merit[update.client] for update in gathered.sent}

    def elect(self, gathered, result):
        """Draw the next aggregator in proportion to merit."""
        merit = gathered.state["merit"]
        return np.random.default_rng(gathered.seed).choice(gathered.clients, p=merit / merit.sum())


class FreeRider(Attack):
    """Sends the mean update of the last three rounds, disguised by noise."""

    name = "free-rider"
    history_rounds = 3

    def send(self, seen):
        deltas = [update.delta for updates in seen.history for update in updates]
        mean = np.mean(deltas, axis=0) if deltas else 0
        noise = np.random.default_rng(seen.seed).normal(0, self.strength / 1000, len(seen.own.delta))
        return seen.own.with_delta(mean + noise)
