"""Private models keep the mean of a skewed outcome. The tasks run on a real ledger."""

from dataclasses import replace

import numpy as np
import pytest

from benchmarks.scorecard.grid.sum_sites import Consortium
from benchmarks.scorecard.grid.sum_task import Memo, Setup, SumRun, honest_sites
from bflnode.fl.data.samples import Shard
from bflnode.fl.scoring.site_scores import Assessment
from bflnode.fl.sums.table_outputs import OUTPUTS
from bflnode.fl.tables.schemas.columns import NumberColumn
from tests.fl.sums.gam.tables import sample, schema_of

pytestmark = pytest.mark.slow

ROWS = 12_000


def trained_outputs(kind, data, schema):
    sites = tuple(Shard(data.take(np.arange(site, ROWS, 3)), data) for site in range(3))
    consortium = Consortium(sites, data, schema)
    run = SumRun(Setup(kind, 0), consortium, honest_sites(consortium), Memo()).play()
    return OUTPUTS[kind](run.model, data.inputs)


@pytest.mark.parametrize("kind", ["linear", "gam"])
def test_the_mean_of_rare_claims_is_kept(kind):
    generator, (data, _) = np.random.default_rng(0), sample(1, ROWS)
    has_claim = generator.random(ROWS) < 0.03 + 0.03 * (data.inputs[:, 0, 0, 0] > 0)
    data = replace(data, targets=(has_claim * generator.gamma(2, 2000, ROWS)).astype("f4"))
    schema = replace(schema_of(1), numeric_target=NumberColumn(name="y", centre=0, scale=1000))
    found = Assessment.of(trained_outputs(kind, data, schema), Shard(data, data)).mean_check

    assert 0.8 < found.predicted / found.observed < 1.25
