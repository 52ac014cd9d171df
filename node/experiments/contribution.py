"""Contribution evaluation in an experiment, with the jobs that a computing centre runs."""

from collections.abc import Sequence
from dataclasses import replace
from math import inf

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.task import SettledRound
from bflnode.consensus.chain.terms import Terms
from bflnode.consensus.economy.shapley import Coalition, coalitions, is_complete, packed
from bflnode.consensus.economy.shapley_phases import players
from bflnode.node.workers.aggregation.coalitions import all_files, coalitions_job
from bflnode.node.workers.handlers import run_job
from bflnode.node.workers.jobs import CoalitionsResult, RecipeRun

from .file import ExperimentError
from .store import RunFolder


def coalition_losses(
    folder: RunFolder,
    specification: TaskSpecification,
    rounds: Sequence[SettledRound],
    *,
    manifest: bytes = b"",
    recipe: RecipeRun | None = None,
    terms: Terms | None = None,
) -> bytes:
    """All coalition losses that the ledger requires. The folder holds the rounds' models and the validation set.

    Raises:
        ExperimentError: a stored model is missing or damaged.
    """
    paths = {blob: str(folder.model_path(blob.hex())) for blob in all_files(rounds)}
    data = folder.model_path(specification.validation_set.hex())
    clients, losses = players(rounds), b""
    known: dict[Coalition, int] = {}
    while not is_complete(clients, losses):
        wanted = coalitions(clients, losses)
        while missing := [coalition for coalition in dict.fromkeys(wanted) if coalition not in known]:
            batch = [coalition for coalition in missing if coalition.round == missing[0].round]
            job = coalitions_job(specification, rounds, batch, paths, data, time_s=inf, terms=terms)
            try:
                result = run_job(replace(job, manifest=manifest, recipe=recipe), lambda *_: None, threads=1)
            except (OSError, ValueError) as error:
                raise ExperimentError(f"cannot evaluate contributions ({error}): {folder.remedy}") from error
            assert isinstance(result, CoalitionsResult)
            known.update(zip(batch, result.losses, strict=True))
        losses = packed(known[coalition] for coalition in wanted)
    return losses
