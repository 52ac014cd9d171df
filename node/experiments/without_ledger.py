"""A round of an experiment without a ledger: the method aggregates, and a running hash replaces the blocks."""

import json
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.rounds.clustering.base_models import AbsenceRule
from bflnode.fl.methods.mechanism import Decision
from bflnode.fl.methods.method import Method
from bflnode.fl.methods.paa import Paa
from bflnode.fl.methods.prior_rows import PriorRows
from bflnode.fl.methods.state import decode_state, encode_state
from bflnode.fl.tensors.weights import Tensors

from .file import Experiment, ExperimentError, RunPlan
from .own_pay import own_payout_rows
from .results import Outcome
from .store import RunFolder, RunState


@dataclass(frozen=True, slots=True)
class RoundWithoutLedger:
    """The round after the checkpoint `before`."""

    experiment: Experiment
    plan: RunPlan
    folder: RunFolder
    before: RunState
    method: Method
    has_group_models: bool

    def aggregate(
        self,
        combine: Callable[[dict[Any, Any]], Decision],
        put: Callable[[Tensors], str],
        bases: Mapping[int, str],
        unshared: Sequence[bytes],
    ) -> Outcome:
        """`combine` gets the method's state, and `put` stores a model.

        `bases` has the id of the model that each client has trained from, and `unshared` are ids of models never sent.
        """
        number, method_state = self.before.round + 1, self._method_state()
        decision = combine(method_state)
        if method_state:
            self.folder.put_method_state(number, encode_state(method_state))
        ids, labels, newcomers = {}, {}, self.before.newcomers
        if (result := decision.result) is not None:
            distinct = {id(tensors): tensors for tensors in (*result.received, result.newcomers)}
            stored = {key: put(tensors) for key, tensors in distinct.items()}
            ids = {client: stored[id(one)] for client, one in zip(decision.accepted, result.received, strict=False)}
            labels = {} if result.labels is None else dict(zip(decision.accepted, result.labels, strict=True))
            newcomers = stored[id(result.newcomers)]

        parts = [bytes.fromhex(self.before.head), number.to_bytes(8, "big"), bytes.fromhex(newcomers)]
        head = tagged_hash("experiment-round", *parts, *(bytes.fromhex(model) for model in ids.values()))
        tokens = self.experiment.chain.reward
        if rows := own_payout_rows(self.plan, number, decision, clients=bases, labels=labels, tokens=tokens):
            head = tagged_hash("experiment-round", head, json.dumps([row[4:] for row in rows]).encode())
        if unshared:
            head = tagged_hash("experiment-round", head, *unshared)

        received, stores = self._absent_bases(bases, ids, labels, newcomers) | ids, bool(method_state)
        state = RunState(round=number, head=head.hex(), newcomers=newcomers, received=received, has_method_state=stores)
        state = replace(state, bases=self._offered_bases(ids, labels))
        if (own := decision.incentives) is None:
            return Outcome(state, labels)
        state = replace(state, next_aggregator=own.next_aggregator, next_clients=own.next_clients)
        return Outcome(state, labels, own.aggregator, rows)

    def _method_state(self) -> dict[Any, Any]:
        if not self.before.has_method_state:
            return {}
        try:
            return dict(decode_state(self.folder.method_state(self.before.round)))
        except (TypeError, ValueError) as error:
            raise ExperimentError(f"the method's stored state is damaged ({error}): {self.folder.remedy}") from error

    def _offered_bases(self, ids: Mapping[int, str], labels: Mapping[int, int]) -> tuple[str, ...]:
        """The models among which a new client of the next round chooses, under the methods that a ledger has too."""
        if not isinstance(self.method, Paa | PriorRows):
            return ()
        if not ids:
            return self.before.bases
        sizes, fewest = Counter(labels.values()), 2 if self.has_group_models else 1
        return tuple(dict.fromkeys(ids[client] for client, label in labels.items() if sizes[label] >= fewest))

    def _absent_bases(
        self, bases: Mapping[int, str], ids: Mapping[int, str], labels: Mapping[int, int], newcomers: str
    ) -> dict[int, str]:
        """The next base models of clients that have trained before; any other absent client gets `newcomers`."""
        earlier, default = self.before.received, self.before.newcomers
        if not ids:
            return earlier
        if not labels:
            return {}
        has_one_model = len({*earlier.values(), default}) == len({*ids.values(), newcomers}) == 1
        rule = AbsenceRule(
            ((bases[client], label, client not in earlier) for client, label in labels.items()),
            counts_newcomers=self.has_group_models or has_one_model,
            is_shrunk=isinstance(self.method, PriorRows) and not self.has_group_models,
        )
        outputs = {label: ids[client] for client, label in labels.items()}
        return {client: rule.next_base(base, outputs, newcomers) for client, base in earlier.items()}
