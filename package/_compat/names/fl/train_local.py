"""Retired names of `bflnode.fl.train.local`. Nodes call its `measured_round`."""

from bflnode.fl.data.samples import Shard
from bflnode.fl.models.architectures import Architecture
from bflnode.fl.tensors.weights import Tensors, parse
from bflnode.fl.train.fitting import ProgressCallback, TrainingConfig
from bflnode.fl.train.local import TrainingResult, measured_round
from bflnode.fl.train.personal import MovingAverage
from bflnode.fl.train.settings import SiteTraining
from bflnode.fl.train.site_round import SiteRound


def train(
    architecture: Architecture,
    base: bytes,
    shard: Shard,
    config: TrainingConfig,
    on_progress: ProgressCallback | None = None,
    *,
    before: bytes | None = None,
    has_prior: bool = False,
    share: float = 1.0,
) -> TrainingResult:
    """`measured_round` for serialised weights; `has_prior` trains and evaluates with the local label prior."""
    start, other = parse(base, architecture.table), None if before is None else parse(before, architecture.table)
    return train_tensors(
        architecture, start, shard, config, on_progress, before=other, has_prior=has_prior, share=share
    )


def train_tensors(
    architecture: Architecture,
    base: Tensors,
    shard: Shard,
    config: TrainingConfig,
    on_progress: ProgressCallback | None = None,
    *,
    before: Tensors | None = None,
    has_prior: bool = False,
    share: float = 1.0,
    personalises: bool = False,
    average: MovingAverage | None = None,
) -> TrainingResult:
    """`train` for models that are parsed already.

    With `personalises`, which needs the prior, `personal.personalise` continues `average` and replaces `share`.
    """
    site = SiteRound(architecture, shard.train, config, SiteTraining(has_prior=has_prior, personalises=personalises))
    return measured_round(site, base, shard.test, on_progress, before=before, share=share, average=average)
