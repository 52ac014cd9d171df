"""Runs trainings, each in the loop that suits it.

    together([work, ...]):  work --Fit--> fit_all --losses--> work --Fit--> ... --> its result

`eager` trains any module, and `stacked_training` many small dense models at once. Importing this imports torch.
"""

from collections.abc import Iterable, Sequence

import numpy as np
from torch import nn

from bflnode.fl.data.samples import LabelledData

from .eager import train_eagerly
from .fitting import Fit, Losses, ProgressCallback, Result, TrainingConfig, TrainingLog, Work
from .objectives import Objective, cross_entropy
from .stacked_training import stack_key, train_stack


def together(works: Iterable[Work[Result]]) -> list[Result]:
    """Do several works, each training of all of them at once; a result depends on the others in last bits alone.

    Raises:
        TrainingError: training diverged.
    """
    results: dict[int, Result] = {}
    waiting: dict[int, tuple[Work[Result], Losses | None]] = {at: (work, None) for at, work in enumerate(works)}
    while waiting:
        wanted: dict[int, tuple[Work[Result], Fit]] = {}
        for at, (work, losses) in waiting.items():
            try:
                wanted[at] = (work, next(work) if losses is None else work.send(losses))
            except StopIteration as end:
                results[at] = end.value
        answers = fit_all([fit for _, fit in wanted.values()])
        waiting = {at: (work, losses) for (at, (work, _)), losses in zip(wanted.items(), answers, strict=True)}
    return [results[at] for at in sorted(results)]


def fit(
    module: nn.Module,
    data: LabelledData,
    config: TrainingConfig,
    objective: Objective = cross_entropy,
    *,
    parameters: Iterable[nn.Parameter] | None = None,
    on_progress: ProgressCallback | None = None,
) -> Losses:
    """Train one module in place; arguments as in `Fit`.

    Returns:
        The mean of the objective in each epoch.

    Raises:
        TrainingError: training diverged.
    """
    trained = None if parameters is None else tuple(parameters)
    return fit_all([Fit(module, data, config, objective, trained, on_progress)])[0]


def fit_all(fits: Sequence[Fit]) -> list[Losses]:
    """Train all modules. Small dense models with equal layers and settings train at once.

    Raises:
        TrainingError: training diverged.
    """
    logs = [TrainingLog(fit) for fit in fits]
    groups: dict[object, list[int]] = {}
    for index, fit in enumerate(fits):
        groups.setdefault(stack_key(fit) or index, []).append(index)
    has_changed: dict[int, bool] = {}
    for key, members in groups.items():
        if isinstance(key, int):
            has_changed[key] = _train_alone(fits[key], logs[key])
        else:
            changes = train_stack([fits[index] for index in members], [logs[index] for index in members])
            has_changed.update(zip(members, changes, strict=True))
    if fallbacks := [fit.otherwise() for index, fit in enumerate(fits) if fit.otherwise and not has_changed[index]]:
        fit_all(fallbacks)
    return [tuple(log.losses) for log in logs]


def _train_alone(fit: Fit, log: TrainingLog) -> bool:
    """Train one module. With `otherwise`, returns whether that has changed a parameter."""
    watched = fit.trained if fit.otherwise else ()
    before = [fit.initial[tensor] if tensor in fit.initial else tensor.numpy(force=True).copy() for tensor in watched]
    train_eagerly(fit, log)
    after = (tensor.numpy(force=True) for tensor in watched)
    return not all(map(np.array_equal, before, after))
