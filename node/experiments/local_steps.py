"""The length of each client's local training in a run: the file's epochs, raised to a minimum of optimiser steps."""

from dataclasses import dataclass
from functools import cached_property
from math import ceil

from bflnode.fl.simulation.population import SimulatedClients
from bflnode.fl.train.settings import epochs_for_steps

from .file import Training


@dataclass(frozen=True)
class LocalSteps:
    """The epochs and steps of a run's clients.

    Attributes:
        cohort: the clients.
        training: the experiment's settings.
        minimum: the steps to which epochs are raised before the method sees them.
        method_minimum: the steps to which the method then raises them itself.
        is_pooled: whether one client has all data. It processes as many samples as all clients would together.
    """

    cohort: SimulatedClients
    training: Training
    minimum: int
    method_minimum: int
    is_pooled: bool

    def epochs(self, client: int) -> int:
        """The epochs that the method is given for a client."""
        if not self.minimum:
            return self.training.epochs
        return self._pooled_epochs if self.is_pooled else self._own_epochs(client)

    def count(self, client: int) -> int:
        """A client's optimiser steps in one round."""
        samples = sum(self._sample_counts) if self.is_pooled else self.cohort.sample_count(client)
        batch_size = self.cohort.batch_size(client, self.training.batch_size)
        epochs = epochs_for_steps(self.method_minimum, self.epochs(client), batch_size, samples)
        return epochs * ceil(samples / batch_size)

    def _own_epochs(self, client: int) -> int:
        batch_size = self.cohort.batch_size(client, self.training.batch_size)
        return epochs_for_steps(self.minimum, self.training.epochs, batch_size, self.cohort.sample_count(client))

    @cached_property
    def _sample_counts(self) -> list[int]:
        return list(map(self.cohort.sample_count, range(self.cohort.options.clients)))

    @cached_property
    def _pooled_epochs(self) -> int:
        counts = self._sample_counts
        return ceil(sum(count * self._own_epochs(client) for client, count in enumerate(counts)) / sum(counts))
