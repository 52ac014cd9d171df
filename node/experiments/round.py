"""One run of an experiment: a method on one population, learning round by learning round, with checkpoints in between.

The aggregation is that of `fl.methods`; for methods of the chain (`file.CHAIN_METHODS`) it is the
validators' own (`aggregation`) on a real ledger (`chain`), and what clients receive next is what that ledger says.
torch is imported when a round is played.
"""

import json
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.specification import PERMILLE, Combination, Rule, Similarity, earliest_edition
from bflnode.consensus.chain.terms import has_group_models, optimiser_of
from bflnode.consensus.chain.transaction import AggregateBody
from bflnode.consensus.codec.blob import BlobHasher
from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.codec.types import BlobId, Hash
from bflnode.consensus.rounds.clustering import cluster
from bflnode.consensus.rounds.duties import Train
from bflnode.consensus.rounds.groups.bases import successors
from bflnode.consensus.rounds.registration import largest_cluster
from bflnode.consensus.rounds.sums import state_among
from bflnode.fl.aggregate.robust import RobustRule
from bflnode.fl.models.architectures import Architecture
from bflnode.fl.models.task_model import TaskModel, compressed_format, manifest_bytes
from bflnode.fl.simulation._rule_checks import meant_to_run
from bflnode.fl.simulation.attacks import AttackInput, forged_tensors
from bflnode.fl.simulation.population import Cohort, Population, default_architecture, fitting_architecture
from bflnode.fl.support._usage import Event, Usage, Used, record, recording
from bflnode.fl.tensors.weights import Tensors
from bflnode.node.tasks.builder import TaskInputs, uses_prototypes
from bflnode.node.tasks.initial_model import default_model, initial_network
from bflnode.node.tasks.publish import complete_architecture
from bflnode.node.tasks.task_file import DEFAULTS, MICRO, MILLI
from bflnode.node.workers.aggregation_jobs import choice_name, choice_value
from bflnode.node.workers.worker_protocol import RecipeRun

from ._divergence import divergence
from ._old_runs import resumable_state
from ._own_pay import own_payout_rows
from ._screening import ScreeningRecord
from .chain import NO_BLOB, ChainSetup, FinalPayout, Offer, Registration, VirtualChain
from .compression import Residuals, compressed_updates, encoded_update
from .file import CENTRALISED, MAX_SCORED_CLIENTS, SAMPLING_EDITION, Experiment, ExperimentError, RunPlan, Training
from .label_check import LabelChecks
from .pool import Pool
from .results import (
    ClientMeasures,
    client_rows,
    contribution_rows,
    mean_metrics,
    mean_of,
    measure_rows,
    metric_rows,
    payout_rows,
    round_row,
    row_start,
)
from .run_task import BASELINE_EDITION, method_settings, run_settings
from .store import ExperimentFolder, RunFolder, RunState
from .task import TASK_EDITION, TASK_LABEL

if TYPE_CHECKING:
    from bflnode.fl.methods._mechanism import Decision
    from bflnode.fl.methods.method import Method, Sent
    from bflnode.fl.methods.private import PrivateClient
    from bflnode.fl.simulation.client_round import ClientJob, ClientResult
    from bflnode.fl.train.fitting import TrainingConfig

    from .aggregation import Aggregator


CHECKPOINT_INTERVAL_S = 1.0
"""Between checkpoints at least: one takes several times as long as a round of small models. So a kill loses the
round that is played, and those that ended within a second of the last checkpoint."""


@dataclass(frozen=True, slots=True)
class RoundRecord:
    """A learning round that has ended."""

    number: int
    received: float
    post: float
    seconds: float
    metrics: Mapping[str, float] = field(default_factory=dict)


class Simulation(ABC):
    """The rounds, checkpoints and ledger of a run, for any kind of model.

    A subclass sets `_initial`, then calls `_open`.

    Attributes:
        chain: its ledger, None where the method has none.
    """

    chain: VirtualChain | None = None

    def __init__(
        self, folder: ExperimentFolder, plan: RunPlan, method: "Method", cohort: Cohort, pool: Pool, model: TaskModel
    ) -> None:
        self._experiment = folder.experiment
        self._plan = plan
        self._method = method
        self._cohort = cohort
        self._pool = pool
        self._model = model
        self._folder: RunFolder = folder.run(plan)
        self._screening = ScreeningRecord(folder, plan)
        self._settings = run_settings(folder.experiment, model, plan.seed)
        self._task = self._settings if folder.experiment.task is not None and plan.entry.title == TASK_LABEL else None
        self._format = compressed_format(model) if self._task and self._task.compression != "none" else None
        self._initial = self._validation = b""
        self._parsed: dict[str, Tensors] = {}
        self._chosen_bases: dict[int, BlobId] = {}

    def _open(self) -> None:
        """Start the run, or resume it from its checkpoint."""
        from bflnode.fl.methods._own_hooks import record_calls

        record_calls(type(self._method))
        record_calls(type(self._cohort.options.attack))
        saved = resumable_state(self._folder, self._model, self._method, self._cohort.options.attack)
        self._folder.prepare(saved)
        is_on_chain = self._experiment.is_on_chain(self._plan.entry)
        self.chain = VirtualChain(self._chain_setup(), self._registration) if is_on_chain else None
        hostile, confirming = self._cohort.hostile, self._experiment.confirm_labels
        self._labels = LabelChecks(self.chain, self._folder, self._model, hostile, confirming) if self.chain else None
        self._private = self._private_client()
        with recording() as self._first_usage:
            self._state = self._first_state() if saved is None else saved
        self._saved_round, self._saved_s = self._state.round, -CHECKPOINT_INTERVAL_S
        if self.chain is not None:
            self._resume_chain(self.chain)

    @abstractmethod
    def _start(self) -> Tensors:
        """The tensors that clients receive for round 1."""

    @abstractmethod
    def _registration(self, client: int) -> Registration:
        """The counts that a client publishes."""

    @abstractmethod
    def _combine(self, number: int, sent: "tuple[Sent, ...]", state: dict[Any, Any], /) -> "Decision":
        """Aggregate without a ledger. The method may change its `state`."""

    def _aggregator(self) -> "Aggregator":
        """The aggregation on a ledger. A model with prototypes adds its probes to it."""
        from .aggregation import Aggregator, RunFiles

        manifest = manifest_bytes(self._model)
        return Aggregator(RunFiles(self._folder, model_id(manifest), manifest))

    def rounds(self) -> Iterator[RoundRecord]:
        """Play the rounds that are left; `save` keeps the last of them. A round that diverges ends the run."""
        while self._state.round < self._experiment.rounds and not self._state.divergence:
            try:
                with recording() as usage:
                    played = self._play(self._state.round + 1, usage)
            except Exception as error:
                if not (reason := divergence(error)):
                    raise
                self._state = replace(self._state, divergence=reason, **self._facts(usage))
                self._folder.save(self._state)
                self._saved_round = self._state.round
                return
            if time.monotonic() - self._saved_s >= CHECKPOINT_INTERVAL_S:
                self.save()
            yield played

    def save(self) -> None:
        """Write a checkpoint, unless there is one of the last round that ended."""
        if self._saved_round < self._state.round:
            self._folder.save(self._state)
            self._saved_round, self._saved_s = self._state.round, time.monotonic()

    def _private_client(self) -> "PrivateClient | None":
        """The local training of a task with epsilon, which replaces that of the aggregation strategy."""
        from bflnode.fl.methods.private import PrivateClient

        if self.chain is None or (terms := self.chain.task.terms) is None or not terms.epsilon_milli:
            return None
        specification = self.chain.task.specification
        return PrivateClient(
            epsilon=terms.epsilon_milli / MILLI,
            steps=specification.epochs,
            learning_rate=specification.learning_rate_micro / MICRO,
            momentum=specification.momentum_permille / PERMILLE,
            edition=self._experiment.edition,
            seed=self._plan.seed,
        )

    def _play(self, number: int, usage: Usage) -> RoundRecord:
        self._screening.add_round(number, self.chain, self._method)
        clients = self._state.next_clients or self._clients(number)
        results: dict[int, ClientResult] = {}
        kept, unshared = dict(self._state.kept), []
        owners = [clients] if self._is_centralised else [(client,) for client in clients]
        jobs = self._jobs(number, owners)
        duties = self._group_duties(clients)
        if duties:
            jobs = (self._with_group(job, duties.get(job.owners[0])) for job in jobs)
        # First, while the ledger still offers this round's base models.
        absent = self._score_absent(number, clients, usage) if number == self._experiment.rounds else []
        started = time.perf_counter()
        if self._labels is not None:
            jobs = map(self._labels.added_to, jobs)
        for own, result in zip(owners, self._pool.play(jobs), strict=True):
            if self._has_something(result.kept):
                self._folder.put_kept(own[0], number, result.kept)
                kept[own[0]] = number
                if not self._has_something(result.sent):
                    unshared.append(model_id(self._local_model(result.kept)))
            results[own[0]] = replace(result, kept=b"")
            usage |= result.usage
        if self._labels is not None:
            self._labels.collect(self._plan.name, results)
        self._chosen_bases = {
            client: duties[client].other_bases[result.chosen_base]
            for client, result in results.items()
            if result.chosen_base is not None
        }
        sent = self._gather(number, results)
        if self.chain is None:
            revealed: dict[int, BlobId] = {}
            given, head, settled = self._aggregate_by_method(number, sent)
        else:
            revealed = self._reveal(sent, Residuals(self._folder, kept, self._experiment.clients, number))
            given, head, settled = self._aggregate_on_chain(self.chain, number, revealed, results)
        if given.labels:
            record(Used.CLUSTERS, str(len(set(given.labels.values()))))
        if unshared and self._experiment.edition >= BASELINE_EDITION:  # older runs keep their heads
            head = tagged_hash("experiment-round", head, *unshared)
        retained, final = self._retain_models(number, revealed), []
        if self.chain is not None:
            if self._validation and number == self._experiment.rounds:
                with recording(is_separate=True):  # coalitions are not the method's aggregation
                    retained, final = (), self._pay_contributions(self.chain)
            head = self.chain.head
            self._folder.put_blocks(number, self.chain.take_blocks())
        state, measures = self._next_state(number, results, given), self._measures(owners, results, given)
        seconds = time.perf_counter() - started
        scored, hostile = [*measures, *absent], self._cohort.hostile
        aggregators = () if given.aggregator is None else (given.aggregator,)
        rows: dict[str, Sequence[Sequence[object]]] = {
            "clients.csv": client_rows(self._plan, number, measures),
            "measures.csv": measure_rows(self._plan, number, scored),
            "metrics.csv": metric_rows(self._plan, number, scored),
            "rounds.csv": [round_row(self._plan, number, measures, seconds, head.hex(), absent)],
            "absent.csv": client_rows(self._plan, number, absent),
            "aggregators.csv": [(*row_start(self._plan, number), one, int(one in hostile)) for one in aggregators],
            "payouts.csv": settled,
            "contributions.csv": contribution_rows(self._plan, number, final),
        }
        self._folder.append(rows, number)
        self._chosen_bases = {}
        self._state = replace(
            state,
            head=head.hex(),
            kept=kept,
            retained=retained,
            seconds=self._state.seconds + seconds,
            device=next(iter(results.values())).device,
            **self._facts(usage),
        )
        received, post = (mean_of(scored, what) for what in ("received", "post"))
        return RoundRecord(number, received or 0.0, post or 0.0, seconds, mean_metrics(scored, "post"))

    def _facts(self, usage: Usage) -> dict[str, Any]:
        """The checkpoint's record of what has run, with one more round."""
        counts = {kind: dict(names) for kind, names in (self._state.usage or {}).items()}
        attack = self._cohort.options.attack if self._cohort.hostile else None
        defined = {(str(Used.DEFINED), name) for rule in (self._method, attack) for name in meant_to_run(type(rule))}
        for kind, name in sorted(usage | defined | (set() if self._state.round else self._first_usage)):
            counts.setdefault(kind, {})[name] = counts.get(kind, {}).get(name, 0) + 1
        return {"usage": counts, "attackers": tuple(sorted(self._cohort.hostile))}

    def _score_absent(self, number: int, present: Sequence[int], usage: Usage) -> list[ClientMeasures]:
        """Measure the honest clients that take no part in a round. They train as if drawn, but nothing is kept."""
        experiment = self._experiment
        is_sampled = bool(experiment.sample or self._state.next_clients) and not self._is_centralised
        if experiment.edition < SAMPLING_EDITION or not is_sampled:
            return []
        drawn = self._cohort.sampled(0, min(experiment.clients, MAX_SCORED_CLIENTS))
        owners = [(client,) for client in sorted(set(drawn).difference(present, self._cohort.hostile))]
        jobs = self._jobs(number, owners)
        if self.chain is not None and self._has_group_models:
            chain, newcomers = self.chain, BlobId(bytes.fromhex(self._state.newcomers))
            jobs = (self._with_group(job, chain.training_if_drawn(job.owners[0], newcomers)) for job in jobs)
        measures = []
        for own, result in zip(owners, self._pool.play(jobs), strict=True):
            usage |= result.usage
            measures += self._measures([own], {own[0]: result}, _Given({}, "", {}))
        return [replace(one, bytes_up=0, bytes_down=0) for one in measures]

    @property
    def _has_group_models(self) -> bool:
        return self.chain is not None and has_group_models(self.chain.task.terms)

    def _group_duties(self, clients: Sequence[int]) -> dict[int, Train]:
        """The clients' duties, if the ledger's task has group models."""
        if self.chain is None or not self._has_group_models:
            return {}
        return {client: duty for client in clients if (duty := self.chain.training(client))}

    def _with_group(self, job: "ClientJob", duty: Train | None) -> "ClientJob":
        if duty is None:
            return job
        others = tuple(self._folder.model(base.hex()) for base in duty.other_bases if duty.is_newcomer)
        return replace(job, other_bases=others, restarts_momentum=duty.restarts_momentum)

    def _retain_models(self, number: int, revealed: Mapping[int, BlobId]) -> tuple[str, ...]:
        """The ids of the models retained so far, with this round's if it will be evaluated."""
        if self._task is None or not self._validation or 0 < self._task.valued < number:
            return self._state.retained
        updates = (blob.hex() for blob in revealed.values())
        return tuple(sorted({*self._state.retained, *updates, *map(self._received_id, revealed)}))

    def _pay_contributions(self, chain: VirtualChain, approved: RecipeRun | None = None, /) -> list[FinalPayout]:
        from .contribution import coalition_losses

        specification = chain.task.specification
        self._folder.put_model(specification.validation_set.hex(), self._validation)
        manifest, terms = manifest_bytes(self._model), chain.terms_in_force
        losses = partial(coalition_losses, self._folder, specification, manifest=manifest, recipe=approved, terms=terms)
        return chain.pay_contributions(losses)

    @property
    def _combination(self) -> RobustRule:
        robust = self._experiment.robust_of(self._plan.entry)
        return RobustRule(name=robust.name, hostile=robust.hostile, clip=robust.clip)

    @property
    def _is_centralised(self) -> bool:
        return self._plan.entry.name == CENTRALISED

    @property
    def _similarity(self) -> str:
        """What the ledger compares clients by."""
        if self._task is not None:
            return "prototypes" if uses_prototypes(self._task) else "updates"
        return getattr(self._method, "similarity", choice_name(Similarity.PROTOTYPES.name))

    def _clients(self, number: int) -> tuple[int, ...]:
        sample = 0 if self._is_centralised else self._experiment.sample
        return self._cohort.sampled(number, sample)

    def _jobs(self, number: int, owners: Sequence[tuple[int, ...]]) -> "Iterator[ClientJob]":
        from bflnode.fl.simulation.client_round import NO_TENSORS, ClientJob

        is_last = number == self._experiment.rounds
        for own in owners:
            kept = self._state.kept.get(own[0])
            yield ClientJob(
                method=self._private or self._method,
                architecture_id=self._model.id,
                round=number,
                rounds=self._experiment.rounds,
                owners=own,
                measured=own,
                config=self._training_config(number, own[0]),
                received=self._folder.model(self._received_id(own[0])),
                kept=NO_TENSORS if kept is None else self._folder.kept(own[0], kept),
                measures_global=is_last or number % self._experiment.evaluate_every == 0,
            )

    def _training_config(self, number: int, client: int) -> "TrainingConfig":
        config, attack = training_config(self._experiment.training), self._cohort.options.attack
        if attack is not None and client in self._cohort.hostile:
            config = replace(config, learning_rate=config.learning_rate * attack.learning_rate_factor)
        return replace(config, seed=drawn_seed("training", self._plan.seed, number, client))

    def _gather(self, number: int, results: "Mapping[int, ClientResult]") -> "dict[int, Sent]":
        """What the aggregator has: of hostile clients what they say they have trained."""
        from bflnode.fl.methods._statistics import statistic_names
        from bflnode.fl.methods.method import Sent
        from bflnode.fl.simulation.client_round import read_tensors

        names, statistics = {spec.name for spec in self._model.table.tensors}, self._model.roles.statistics
        registered = {
            client: self._registration(client) if self._private else Registration(result.samples, result.histogram)
            for client, result in results.items()
        }
        sent = {
            client: Sent(
                client=client,
                samples=entry.samples,
                histogram=entry.histogram,
                received=self._tensors(self._received_id(client)),
                tensors=(tensors := read_tensors(results[client].sent)),
                statistics=statistic_names(tensors, names, statistics) if statistics else statistics,
            )
            for client, entry in registered.items()
        }
        hostile, attack = self._cohort.hostile, self._cohort.options.attack
        if attack is None or self._is_centralised:
            return sent
        honest = tuple(one for client, one in sent.items() if client not in hostile)
        attackers = tuple(one for client, one in sent.items() if client in hostile)
        for own in attackers:
            seed = drawn_seed("attack", self._plan.seed, number, own.client)
            seen = AttackInput(round=number, seed=seed, own=own, honest=honest, attackers=attackers)
            sent[own.client] = replace(own, tensors=forged_tensors(attack, seen))
        return sent

    def _aggregate_by_method(
        self, number: int, sent: "dict[int, Sent]"
    ) -> "tuple[_Given, Hash, list[Sequence[object]]]":
        """The clients' next base models, the run's head hash, and the payouts if the method has its own pay."""
        from bflnode.fl.methods._state import encode_state

        state = self._method_state()
        decision = self._combine(number, tuple(sent.values()), state)
        if state:
            self._folder.put_method_state(number, encode_state(state))
        ids, labels, newcomers = {}, {}, self._state.newcomers
        if (result := decision.result) is not None:
            *received, newcomers = self._put_all([*result.received, result.newcomers])
            ids = dict(zip(decision.accepted, received, strict=False))
            labels = {} if result.labels is None else dict(zip(decision.accepted, result.labels, strict=True))
        parts = [bytes.fromhex(self._state.head), number.to_bytes(8, "big"), bytes.fromhex(newcomers)]
        head = tagged_hash("experiment-round", *parts, *(bytes.fromhex(model) for model in ids.values()))
        given = _Given(self._absent_bases(ids, labels, newcomers) | ids, newcomers, labels, has_state=bool(state))
        if (incentives := decision.incentives) is None:
            return given, head, []
        tokens = self._experiment.chain.reward
        rows = own_payout_rows(self._plan, number, decision, clients=sent, labels=labels, tokens=tokens)
        head = tagged_hash("experiment-round", head, json.dumps([row[4:] for row in rows]).encode())
        given = replace(
            given,
            aggregator=incentives.aggregator,
            next_aggregator=incentives.next_aggregator,
            next_clients=incentives.next_clients,
        )
        return given, head, rows

    def _method_state(self) -> dict[Any, Any]:
        from bflnode.fl.methods._state import decode_state

        if not self._state.has_method_state:
            return {}
        try:
            return dict(decode_state(self._folder.method_state(self._state.round)))
        except (TypeError, ValueError) as error:
            raise ExperimentError(f"the method's stored state is damaged ({error}): {self._folder.remedy}") from error

    def _absent_bases(self, ids: Mapping[int, str], labels: Mapping[int, int], newcomers: str) -> dict[int, str]:
        """The next base models of clients that have trained before; any other absent client gets `newcomers`.

        An absent client follows most of the aggregated clients that had its model, and keeps it if there were none.
        With shrinkage it then gets `newcomers`, as on a ledger.
        """
        from bflnode.fl.methods.prior_rows import PriorRows

        earlier = self._state.received
        if not ids:
            return earlier
        if not labels or not (self._has_group_models or self._experiment.edition >= SAMPLING_EDITION):
            return {}
        if self._has_group_models:
            voters = list(ids)
        elif len({*earlier.values(), self._state.newcomers}) == len({*ids.values(), newcomers}) == 1:
            return dict.fromkeys(earlier, newcomers)
        else:  # a newcomer only borrowed the largest cluster's model
            voters = [client for client in ids if client in earlier]
        went_to = successors(map(self._received_id, voters), (labels[client] for client in voters))
        models = {label: ids[client] for client, label in labels.items()}
        is_shrunk = isinstance(self._method, PriorRows) and not self._has_group_models
        kept = dict.fromkeys(earlier, newcomers) if is_shrunk else earlier
        return kept | {client: models[went_to[base][0]] for client, base in earlier.items() if base in went_to}

    def _reveal(self, sent: "Mapping[int, Sent]", residuals: Residuals) -> dict[int, BlobId]:
        """Store the file that each client reveals, and return its id."""
        if self._format is not None and rules_of(self._experiment.edition).has_second_training_version:
            return {client: self._put_file(encoded_update(self._format, entry)) for client, entry in sent.items()}
        if self._format is not None:  # older runs keep their heads, which depend on the ids of decoded models
            sent = compressed_updates(self._format, sent, residuals)
        return {client: BlobId(bytes.fromhex(self._put(entry.tensors))) for client, entry in sent.items()}

    def _aggregate_offer(self, offer: Offer) -> AggregateBody:
        return self._aggregator().aggregate(offer)

    def _aggregate_on_chain(
        self, chain: VirtualChain, number: int, revealed: Mapping[int, BlobId], results: "Mapping[int, ClientResult]"
    ) -> "tuple[_Given, Hash, list[Sequence[object]]]":
        """The clients' next base models, the chain's head hash, and the payouts."""
        models = {client: (blob, self._sent_bytes(results[client].sent)) for client, blob in revealed.items()}
        later = self._clients(number + 1) if number < self._experiment.rounds else ()
        assert self._labels is not None, "the run has a ledger"
        settled = chain.play_round(models, later, self._aggregate_offer, self._labels.reports, self._chosen_bases)
        self._labels.keep_models(later, {})
        assert settled.aggregation is not None, "a round that is not void has one"
        if chain.task.terms is not None and chain.task.terms.adapts_clusters:
            record(Used.EVENT, Event.AUTOMATIC_CLUSTERS)
        labels = {chain.number_of(client.account): client.cluster for client in settled.clients if client.cluster >= 0}
        newcomers = settled.aggregation.outputs[largest_cluster(settled.aggregation.labels)].hex()
        known = chain.participants() if chain.keeps_bases else revealed
        received = {client: chain.base(client).hex() for client in known}
        moments = state_among(settled.aggregation.outputs) if optimiser_of(chain.task.terms) else NO_BLOB
        given = _Given(received, newcomers, labels, () if moments == NO_BLOB else (moments.hex(),))
        given = replace(given, aggregator=chain.number_of(settled.aggregation.aggregator))
        return given, chain.head, payout_rows(self._plan, settled, chain.number_of)

    def _next_state(self, number: int, results: "Mapping[int, ClientResult]", given: "_Given") -> RunState:
        now = {client: self._received_id(client) for client in results}
        is_screened = self.chain is not None and self.chain.is_screening
        checked = () if self._labels is None else self._labels.needed
        screened = {*now.values(), *checked} if is_screened else ()
        settled = self.chain.settled(number) if self.chain is not None and self.chain.has_stable_groups else None
        result = [settled.aggregation.outputs[-1].hex()] if settled and settled.aggregation else []
        return RunState(
            round=number,
            head=self._state.head,
            newcomers=given.newcomers,
            received=given.received,
            given={**self._state.given, **now},
            bases=tuple(sorted({*screened, *given.moments, *result})),
            has_method_state=given.has_state,
            next_aggregator=given.next_aggregator,
            next_clients=given.next_clients,
        )

    def _measures(
        self, owners: Sequence[tuple[int, ...]], results: "Mapping[int, ClientResult]", given: "_Given"
    ) -> list[ClientMeasures]:
        from bflnode.fl.simulation.client_round import tensor_bytes

        measures = []
        for own in owners:
            result = results[own[0]]
            received = self._received_id(own[0])
            is_new = self._state.given.get(own[0]) != received and not self._is_centralised
            down = tensor_bytes(self._folder.model(received)) if is_new else 0
            for place, client in enumerate(own):
                measures.append(
                    ClientMeasures(
                        client=client,
                        is_hostile=client in self._cohort.hostile,
                        samples=self._cohort.sample_count(client),
                        cluster=given.labels.get(client),
                        received=result.received_accuracies[place],
                        post=result.post_accuracies[place],
                        general=result.global_accuracy,
                        loss=result.loss,
                        bytes_up=0 if self._is_centralised else self._sent_bytes(result.sent),
                        bytes_down=down,
                        seconds=result.seconds / len(own),
                        before=result.received[place] if result.received else None,
                        after=result.post[place] if result.post else None,
                        metrics=result.metrics,
                    )
                )
        return measures

    def _first_state(self) -> RunState:
        first = self._put(self._start())
        head = tagged_hash("experiment", *self._place(0), bytes.fromhex(first))
        return RunState(round=0, head=head.hex(), newcomers=first)

    def _chain_setup(self) -> ChainSetup:
        experiment, model = self._experiment, self._model
        manifest = b"" if self._task is None else manifest_bytes(model)
        inputs = TaskInputs(
            model.id,
            model.classes,
            len(self._initial),
            model_id(self._initial),
            validation_set=model_id(self._validation) if self._validation else NO_BLOB,
            manifest=model_id(manifest) if manifest else NO_BLOB,
            compressed_bytes=0 if self._format is None else self._format.size_bytes,
        )
        task = self._task or method_settings(experiment, self._plan.entry, self._method, self._similarity)
        needed = earliest_edition(Rule[choice_value(task.rule)], Combination[choice_value(task.combination)])
        is_baseline = self._task is None and task.rule != DEFAULTS.rule  # the papers' methods have no screen
        allows_terms = rules_of(experiment.edition).screens_updates and task.probe_mode == "public"
        return ChainSetup(
            name=experiment.name,
            seed=self._plan.seed,
            clients=experiment.clients,
            task=task,
            inputs=inputs,
            edition=needed if self._task is None and experiment.edition == TASK_EDITION else experiment.edition,
            keeps_default_terms=allows_terms and not is_baseline,
        )

    def _resume_chain(self, chain: VirtualChain) -> None:
        """Open the chain, or execute its blocks again, which checks all of them."""
        if not self._state.round:
            chain.open(self._clients(1))
            return
        chain.replay(self._folder.blocks(self._state.round), self._folder.remedy)
        if chain.head.hex() != self._state.head:
            raise ExperimentError(f"the run's blocks end in another head than its state: {self._folder.remedy}")

    def _received_id(self, client: int) -> str:
        if client in self._chosen_bases:
            return self._chosen_bases[client].hex()
        return self._state.received.get(client, self._state.newcomers)

    def _tensors(self, identifier: str) -> Tensors:
        """What has this id, parsed once a round: equal models are one object."""
        from bflnode.fl.simulation.client_round import read_tensors

        if identifier not in self._parsed:
            live = {self._state.newcomers, *self._state.received.values(), *self._state.bases}
            self._parsed = {key: tensors for key, tensors in self._parsed.items() if key in live}
            self._parsed[identifier] = read_tensors(self._folder.model(identifier))
        return self._parsed[identifier]

    def _put_all(self, given: Sequence[Tensors]) -> list[str]:
        ids: dict[int, str] = {}
        for tensors in given:
            if id(tensors) not in ids:
                ids[id(tensors)] = self._put(tensors)
        return [ids[id(tensors)] for tensors in given]

    def _put(self, tensors: Tensors) -> str:
        from bflnode.fl.simulation.client_round import write_tensors

        return self._put_file(write_tensors(tensors)).hex()

    def _put_file(self, content: bytes) -> BlobId:
        identifier = model_id(content)
        self._folder.put_model(identifier.hex(), content)
        return identifier

    def _sent_bytes(self, sent: bytes) -> int:
        from bflnode.fl.simulation.client_round import tensor_bytes

        return tensor_bytes(sent) if self._format is None else self._format.size_bytes

    def _local_model(self, kept: bytes) -> bytes:
        """The model within the state of a client that sends nothing."""
        return kept

    def _has_something(self, kept: bytes) -> bool:
        from bflnode.fl.simulation.client_round import tensor_bytes

        return tensor_bytes(kept) > 0

    def _place(self, number: int) -> tuple[bytes, bytes]:
        return self._plan.seed.to_bytes(8, "big"), number.to_bytes(8, "big")


@dataclass(frozen=True, slots=True)
class _Given:
    """What clients of a round receive next, what everybody else does, and clusters, where there are some."""

    received: dict[int, str]
    newcomers: str
    labels: dict[int, int]
    moments: tuple[str, ...] = ()
    """The id of a server optimiser's state, if the task has one."""
    has_state: bool = False
    """Whether the method has stored a state."""
    aggregator: int | None = None
    next_aggregator: int | None = None
    next_clients: tuple[int, ...] = ()
    """The choices of a method that has its own election and client selection."""


def training_config(training: Training) -> "TrainingConfig":
    """How clients train, but for the seed, which is another one for each client and round."""
    from bflnode.fl.train.fitting import TrainingConfig

    return TrainingConfig(
        learning_rate=training.learning_rate,
        batch_size=training.batch_size,
        epochs=training.epochs,
        optimiser=training.optimiser,
        device=training.device,
    )


def architecture_of(
    experiment: Experiment, population: Population, folder: Path = Path(), stored: str = ""
) -> Architecture:
    """The model of all methods of an experiment, whose file is in `folder`. Up to edition 7, images default to `cnn`.

    From edition 8, sites' own arrays and images get the model that their nodes would choose. An experiment that has
    begun keeps the id `stored` instead, because the defaults of its release may have been others.

    Raises:
        UnknownArchitecture: no such model.
        DatasetError: it doesn't fit the data.
    """
    from bflnode.node.founding.network_file import fitting_model

    kind, rest = experiment.data.kind, population.held.rest
    task, is_second_version = experiment.task_settings, rules_of(experiment.edition).has_second_training_version
    follows_nodes = is_second_version and experiment.has_sites and not (rest.schema or experiment.encoder)
    default = stored or default_model(
        fitting_model([rest])[0] if follows_nodes else default_architecture(kind, rest),
        initial=initial_network(task.initial, folder),
        is_private=bool(task.epsilon) or any(entry.name == "private" for entry in experiment.methods),
        has_convnet=is_second_version,
    )
    return fitting_architecture(complete_architecture(experiment.architecture, default), kind, rest)


def drawn_seed(what: str, run_seed: int, number: int, client: int = 0) -> int:
    """A seed for something in a learning round: the same for all methods, so that they differ in nothing else."""
    parts = (run_seed, number, client)
    drawn = tagged_hash(f"experiment-{what}", *(part.to_bytes(8, "big") for part in parts))
    return int.from_bytes(drawn[:4], "big")


def model_id(content: bytes) -> BlobId:
    """The id that the network gives to a file."""
    hasher = BlobHasher()
    hasher.update(content)
    return hasher.manifest().id


def cluster_exactly(matrix: Any, clusters: int) -> tuple[int, ...]:
    """The chain's clustering of correlations as `fl.aggregate.prototypes` has them."""
    return cluster(matrix.astype("int64"), clusters)
