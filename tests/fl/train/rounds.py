"""A classifier's round in this process."""

from typing import Any

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.scoring.evaluation import Evaluation
from bflnode.fl.tensors.weights import Tensors
from bflnode.fl.train.site_round import RoundResult, SiteRound


def run_round(site: SiteRound, start: Tensors, test: LabelledData, **options: Any) -> RoundResult[Evaluation]:
    return site.run(start, site.test_on(test), **options)
