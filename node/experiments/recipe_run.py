"""Runs with a recipe: the clients' dataset files, and aggregation from tensors alone. Imports torch."""

import json
import logging
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from bflnode.fl.aggregate.strategies import AggregationRule, Contribution, outputs
from bflnode.fl.aggregate.update_similarity import update_correlations
from bflnode.fl.data.samples import Shard, save_shard
from bflnode.fl.methods.baselines import LocalOnly
from bflnode.fl.methods.mechanism import Decision
from bflnode.fl.methods.method import AggregationResult, ClientUpdate, Method, by_cluster
from bflnode.fl.methods.paa import Paa
from bflnode.fl.models.task_model import RecipeModel
from bflnode.fl.recipes.declaration import Declaration, declare, logged_alerts
from bflnode.fl.recipes.installation import Installation, RecipeConfig
from bflnode.fl.recipes.learner import count_samples, describe, stop_processes
from bflnode.fl.recipes.runner.apps import is_nvflare
from bflnode.fl.simulation.attacks import Attack, changes_data
from bflnode.fl.simulation.population import Population, PopulationOptions, require_one_client_per_site
from bflnode.fl.simulation.recipe_round import RecipeCohort, client_installations, local_model
from bflnode.fl.support.devices import visible_gpus
from bflnode.fl.tensors.weights import Tensors, parse, serialize
from bflnode.node.config.home import expanded
from bflnode.node.config.memory import memory_limits

from .chain import Registration
from .classifier_run import sample_counts
from .file import ExperimentError, RunPlan
from .pool import Pool
from .round import Simulation, cluster_exactly
from .store import ExperimentFolder
from .weighting import weighs_samples

_log = logging.getLogger(__name__)

RECIPE_LOG = "recipe.log"


def site_datasets(folder: ExperimentFolder, scratch: Path, attack: Attack | None = None) -> tuple[Path, ...]:
    """The sites' datasets as a testnet gives them to a recipe: each an .npz or an unparsed folder."""
    from bflnode.node.membership.founding.sites import recipe_sites

    experiment = folder.experiment
    sites = recipe_sites(folder.source / expanded(experiment.data.path), scratch)
    require_one_client_per_site(len(sites), experiment.clients)
    if experiment.shift.model_fields_set or (attack and attack.share and changes_data(attack)):
        name = "label-flip" if attack is None else attack.name
        raise ExperimentError(f"shift and {name} cannot change the data of a recipe's sites: leave them out")
    return tuple(site.path if site.read is None else _saved(scratch / f"{site.name}.npz", site.read) for site in sites)


@contextmanager
def recipe_cohort(
    folder: ExperimentFolder, digest: str, options: PopulationOptions, data: Population | None
) -> Iterator[RecipeCohort]:
    """The clients of a recipe with this hash, with temporary files. Without `data` they are the experiment's sites."""
    experiment, log = folder.experiment, str(folder.path.absolute() / RECIPE_LOG)
    python = str(folder.source / expanded(experiment.python)) if "/" in experiment.python else experiment.python
    config = RecipeConfig(seed=options.seed, device=experiment.training.device)
    with tempfile.TemporaryDirectory(prefix="bflnode-experiment-") as scratch:
        installation = Installation(str(folder.source / expanded(experiment.recipe)), digest, python, scratch, log)
        if experiment.task is not None:
            installation = replace(installation, settings=json.dumps(experiment.task_settings.settings))
        installations, clients = client_installations(installation, options.clients), range(options.clients)
        try:
            if data is not None:
                folder.save_metadata(**sample_counts(data))
                datasets = tuple(_saved(Path(scratch, f"{client}.npz"), data.shard((client,))) for client in clients)
                samples = tuple(map(data.sample_count, clients))
                global_test = _saved(Path(scratch, "global.npz"), Shard(data.held.global_test, data.held.global_test))
            else:
                datasets, global_test = site_datasets(folder, Path(scratch), options.attack), None
                counting = (replace(installations[client], state=f"{scratch}/count-{client}") for client in clients)
                samples = tuple(_count(own, path, config) for own, path in zip(counting, datasets, strict=True))
            spec, tensors = describe(installations[0], config, datasets[0])
            if spec.module is not None:
                kind = "classifier" if spec.module.head else "loss"
                raise ExperimentError(f'the recipe has no train, which its source hides: set recipe_kind = "{kind}"')
            declaration = declare(installations[0], config, datasets[0])
            _note_strategy(declaration)
            if is_nvflare(Path(installation.folder)):
                _log.warning("in an experiment, the script loses its variables, such as local layers, after each round")
            stop_processes(log)  # forked workers cannot use this process's
            spare = _memory_check(config.device)
            yield RecipeCohort(options, installations, spec, serialize(tensors), datasets, samples, global_test, spare)
            for text in logged_alerts(Path(log)):
                if text not in declaration.notes:
                    _log.warning("%s", text)
        finally:
            stop_processes(log)


def _count(installation: Installation, data: Path, config: RecipeConfig) -> int:
    samples = count_samples(installation, data, config)
    stop_processes(installation.log)
    return samples


def _memory_check(device: str) -> Callable[[], bool]:
    """Idle clients may take half of the memory that is available now, and none of a GPU's."""
    if device != "cpu" and visible_gpus():
        return lambda: False
    reserve_bytes = _available_bytes() // 2
    return lambda: _available_bytes() > reserve_bytes


def _available_bytes() -> int:
    return min((limit.available_bytes for limit in memory_limits()), default=0)


def _note_strategy(declaration: Declaration) -> None:
    for note in declaration.notes:
        _log.warning("%s", note)
    if declaration.refusal or declaration.settings.keys() - {"rounds"}:
        _log.warning("the experiment's methods replace the aggregation of %s", declaration.strategy)


def _saved(path: Path, shard: Shard) -> Path:
    save_shard(path, shard)
    return path


class RecipeRun(Simulation):
    """A run of FedAvg, of PAA with clusters by updates, or of the local-only baseline."""

    def __init__(
        self, folder: ExperimentFolder, plan: RunPlan, method: Method, cohort: RecipeCohort, pool: Pool
    ) -> None:
        super().__init__(folder, plan, method, cohort, pool, RecipeModel(cohort.spec, cohort.spec.table))
        self._initial = cohort.initial
        self._open()

    def _start(self) -> Tensors:
        return parse(self._initial, self._model.table)

    def _local_model(self, kept: bytes) -> bytes:
        return local_model(kept)

    def _registration(self, client: int) -> Registration:
        samples = self._cohort.sample_count(client)
        return Registration(samples, (samples,))

    def _combine(self, _number: int, sent: tuple[ClientUpdate, ...], _state: dict[Any, Any], /) -> Decision:
        return Decision(tuple(one.client for one in sent), self._aggregated(sent))

    def _aggregated(self, sent: tuple[ClientUpdate, ...]) -> AggregationResult:
        if isinstance(self._method, Paa):
            labels = self._clusters(sent, self._method.clusters)
            return by_cluster(labels, self._outputs(sent, labels))
        model = sent[0].received if isinstance(self._method, LocalOnly) else self._outputs(sent, [0] * len(sent))[0]
        return AggregationResult(received=(model,) * len(sent), newcomers=model)

    def _clusters(self, sent: Sequence[ClientUpdate], clusters: int) -> tuple[int, ...]:
        matrix = update_correlations([one.tensors for one in sent], [one.received for one in sent], self._model.roles)
        return cluster_exactly(matrix, min(clusters, len(sent)))

    def _outputs(self, sent: Sequence[ClientUpdate], labels: Sequence[int]) -> dict[int, Tensors]:
        rule = AggregationRule(combination=self._combination, roles=self._model.roles)
        is_weighted = weighs_samples(self._experiment, self._plan.entry, self._method)
        entries = [
            Contribution(sent=one.tensors, received=one.received, weight=one.samples if is_weighted else 1)
            for one in sent
        ]
        return dict(outputs(rule, entries, labels))
