"""The aggregation strategy `prior-rows`. Its clients' side is in `fl.train.prior`."""

from collections.abc import Sequence
from functools import cached_property
from math import prod
from typing import cast

import numpy as np

from bflnode.fl.tensors.arithmetic import mean, moved, stepped
from bflnode.fl.tensors.parts import Part, elements, row_of, rows_in, shape_of, sizes, spans
from bflnode.fl.tensors.weights import Tensor, Tensors

from .strategies import AggregationRule, ClusterAveraging, Contribution, Group, fitted_combination, parts_of


class PriorRowsAveraging(ClusterAveraging):
    """Combines each row of the classifier head over the clients that have its class, and all else over all clients.

    A cluster takes the rows of the classes that it lacks from the global model; without group models, the whole head.
    The row of a class that no client has becomes the mean of the other rows, so that this class never has the largest
    logit. Left unchanged, it soon would, since training lowers the other logits. With fewer than two other rows, it
    stays as received.

    Norm clipping and Krum judge a client by the row alone when a row is combined, and otherwise by its whole model.
    """

    def __init__(self, rule: AggregationRule, contributions: Sequence[Contribution]) -> None:
        super().__init__(rule, contributions)
        first = contributions[0].sent
        head = [name for name, size in sizes(first).items() if size and name in self.roles.class_rows]
        self._widths = {name: prod(shape_of(first, name)[1:]) for name in head}
        classes = range(len(contributions[0].holds) if self._widths else 0)
        self._combines = {
            category: fitted_combination(rule, [self._row(entry, category) for entry in holders])
            for category in classes
            if (holders := [entry for entry in contributions if entry.holds[category]])
        }
        self._unheld = set(classes) - set(self._combines)
        self._of_members: dict[tuple[int, ...], PriorRowsAveraging] = {}

    @cached_property
    def _mean_rows(self) -> dict[str, Tensor]:
        """Computed on demand, because `own_model` does not need those of a cluster."""
        is_needed = self._unheld and len(self._combines) >= 2
        return {name: self._mean_row(name) for name in self._widths} if is_needed else {}

    def global_model(self, part: Part, entries: Sequence[Contribution]) -> dict[str, Tensor]:
        """One part of the global model."""
        result = self._stepped(part, entries)
        for name in self._mean_rows.keys() & part.keys():
            flat = result[name].reshape(-1)
            for category, place, columns in rows_in(part[name] or slice(0, flat.size), self._widths[name]):
                if category in self._unheld:
                    flat[place] = self._mean_rows[name][columns]
        return result

    def reads_global_model(self, part: Part) -> bool:
        """A group model takes only rows of the classifier head from it."""
        return not self.rule.has_group_models or not self._widths.keys().isdisjoint(part)

    def cluster_model(self, cluster: Group, entries: Sequence[Contribution], common: Tensors) -> dict[str, Tensor]:
        """The global classifier head, and the cluster's feature extractor moved towards the global one by `shared`."""
        own = self.group_model(cluster, entries)
        return moved({name: own[name] for name in own if name not in self._widths}, common, self.rule.shared)

    def own_model(
        self, cluster: Group, part: Part, entries: Sequence[Contribution], common: Tensors
    ) -> dict[str, Tensor]:
        """The global model that the members would have by themselves, with the rows that they lack from `common`."""
        key = tuple(cluster.members)
        if key not in self._of_members:
            self._of_members[key] = PriorRowsAveraging(self.rule, [self.contributions[index] for index in key])
        members = self._of_members[key]
        result = members._stepped(part, [entries[index] for index in key])
        for name in self._widths.keys() & part.keys():
            flat = result[name].reshape(-1)
            for category, place, _ in rows_in(part[name] or slice(0, flat.size), self._widths[name]):
                if category in members._unheld:
                    flat[place] = common[name].reshape(-1)[place]
        return result

    def _stepped(self, part: Part, entries: Sequence[Contribution]) -> dict[str, Tensor]:
        """One part of the global model, in which rows without holders are still as received."""
        if self._widths.keys().isdisjoint(part):
            return self.group_model(self.everybody, entries)
        others = {name: None for name in part if name not in self._widths}
        received = self.everybody.received(entries)
        rest = self.everybody.combined(parts_of(entries, others)) if others else {}
        combined = {name: rest[name] if name in others else received[name].copy() for name in part}
        for name in self._widths.keys() & part.keys():
            flat = combined[name].reshape(-1)
            for category, place, _ in rows_in(part[name] or slice(0, flat.size), self._widths[name]):
                if category in self._combines:
                    holders = parts_of([entry for entry in entries if entry.holds[category]], {name: place})
                    rows = self._combines[category]([one.sent for one in holders], [one.received for one in holders])
                    flat[place] = rows[name]
        if self.rule.server_step == 1:
            return combined
        return stepped(received, combined, self.rule.server_step, self.roles.statistics)

    def _mean_row(self, name: str) -> Tensor:
        """The mean of a tensor's rows that have holders, flat."""
        width = self._widths[name]
        result = np.empty(width, elements(self.contributions[0].sent, name, slice(0, 1)).dtype)
        for columns in spans(width):
            parts = ({name: slice(row * width + columns.start, row * width + columns.stop)} for row in self._combines)
            rows = [self._stepped(part, parts_of(self.contributions, part)) for part in parts]
            result[columns] = mean(rows, [1] * len(rows))[name]
        return cast(Tensor, result)

    def _row(self, entry: Contribution, category: int) -> Contribution:
        sent, received = (row_of(model, self._widths, category) for model in (entry.sent, entry.received))
        return Contribution(sent=sent, received=received, weight=entry.weight)
