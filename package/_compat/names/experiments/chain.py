"""Retired names of `bflnode.node.experiments.chain`."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from bflnode.consensus.chain.edition import FIRST_EDITION
from bflnode.consensus.chain.genesis import DEFAULT_HOSTILE_PERMILLE
from bflnode.consensus.chain.specification import PERMILLE, Combination, Rule, Similarity
from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.codec.types import MAX_CLIENTS, TOKEN, BlobId
from bflnode.node.experiments.task import TASK_EDITION
from bflnode.node.tasks.builder import TaskInputs
from bflnode.node.tasks.task_file import MICRO, TaskSettings, Training
from bflnode.node.workers.aggregation_jobs import choice_name


@dataclass(frozen=True, slots=True, kw_only=True)
class ChainOptions:
    """The released description of a run's ledger. Its properties let `VirtualChain` read it as a `ChainSetup`.

    Attributes:
        name: of the run.
        seed: of keys and of the first beacon.
        clients: number of accounts; the first 256 of them are the validators.
        per_round: clients in a learning round.
        rounds: learning rounds.
        clusters: that clustering looks for.
        psi: samples of a probe.
        reward: micro-tokens a learning round.
        rho: exponent of the cluster size in payouts.
        architecture: id of the models.
        classes: of the data.
        model_bytes: size of a model.
        initial_model: its id.
        probe_set: its id.
        epochs: of local training, as is the rest: advice that a task carries.
        batch_size: of local training.
        learning_rate_micro: of local training.
        rule: what becomes of models, as is the rest: settings of the task.
        combination: how one model is made of several.
        hostile_permille: share of the models that it counts on being hostile.
        clip_permille: longest step under norm clipping.
        step_permille: how far an output goes from what was received.
        momentum_permille: how far clients look ahead before they train.
        shared_permille: part of everybody's model in each cluster's output.
        similarity: what clients are compared by.
        settings: the task's settings, which replace those above; the ledger then has `TASK_EDITION`.
        validation_set: id of the samples for contribution evaluation.
        own_probe: gives the id of a client's probe samples in a round, if aggregators use their own data.
        manifest: id of the task's manifest, if it has one.
        compressed_bytes: size of an update, if the settings ask for compression.
    """

    name: str
    seed: int
    clients: int
    per_round: int
    rounds: int
    clusters: int
    psi: int
    reward: int
    rho: int
    architecture: str
    classes: int
    model_bytes: int
    initial_model: BlobId
    probe_set: BlobId
    epochs: int
    batch_size: int
    learning_rate_micro: int
    rule: Rule = Rule.PAA
    combination: Combination = Combination.MEAN
    hostile_permille: int = DEFAULT_HOSTILE_PERMILLE
    clip_permille: int = PERMILLE
    step_permille: int = PERMILLE
    momentum_permille: int = 0
    shared_permille: int = PERMILLE
    similarity: Similarity = Similarity.PROTOTYPES
    settings: TaskSettings | None = None
    validation_set: BlobId = NO_BLOB
    own_probe: Callable[[int, int], BlobId] | None = None
    manifest: BlobId = NO_BLOB
    compressed_bytes: int = 0

    @property
    def edition(self) -> int:
        """The consensus rules version."""
        return FIRST_EDITION if self.settings is None else TASK_EDITION

    @property
    def keeps_default_terms(self) -> bool:
        """A task with only default terms has none on these editions."""
        return False

    @property
    def inputs(self) -> TaskInputs:
        """The model, and the ids of the task's files."""
        return TaskInputs(
            self.architecture,
            self.classes,
            self.model_bytes,
            self.initial_model,
            self.probe_set,
            self.validation_set,
            manifest=self.manifest,
            compressed_bytes=self.compressed_bytes,
        )

    @property
    def task(self) -> TaskSettings:
        """The options as task settings. They are not validated here, because the ledger validates its genesis."""
        if self.settings is not None:
            return self.settings
        choices: dict[str, Any] = {
            key: choice_name(getattr(self, key).name) for key in ("rule", "combination", "similarity")
        }
        return TaskSettings.model_construct(
            name=self.name[:64],
            architecture=self.architecture,
            rounds=self.rounds,
            reward=self.reward / TOKEN,
            participants=self.per_round,
            min_participants=1,
            max_participants=MAX_CLIENTS,
            clusters=self.clusters,
            rho=self.rho,
            psi=self.psi,
            hostile=self.hostile_permille / PERMILLE,
            clip=self.clip_permille / PERMILLE,
            server_step=self.step_permille / PERMILLE,
            momentum=self.momentum_permille / PERMILLE,
            shared=self.shared_permille / PERMILLE,
            training=Training.model_construct(
                epochs=self.epochs, batch_size=self.batch_size, learning_rate=self.learning_rate_micro / MICRO
            ),
            **choices,
        )
