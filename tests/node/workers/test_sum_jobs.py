"""Contribution evaluation of Newton's method, from the sites' vectors and a sample file to each site's value."""

import math

import pytest

from bflnode.consensus.economy.shapley import approximate_shapley_values, coalitions, is_complete, packed
from bflnode.fl.aggregate.paa_prototypes import serialize_samples
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.newton.engine import newton_engine
from bflnode.fl.sums.noise import noisy_words
from bflnode.fl.sums.task import NEWTON, SumTask
from bflnode.fl.tensors.weights import serialize
from bflnode.node.workers.handlers import run_job
from bflnode.node.workers.jobs import CoalitionsJob, SumRound, ValuedClient
from tests.fl.sums.linear_data import sample, schema_of, sites_of, true_model


@pytest.mark.parametrize("classes", [1, 2, 3])
def test_only_useful_gradients_earn_contribution_pay(tmp_path, classes):
    def stored(name, content):
        (tmp_path / name).write_bytes(content)
        return str(tmp_path / name)

    truth, architecture = true_model(classes, offset=-2), f"linear/1x1x4/{classes}"
    task = SumTask(method=NEWTON, architecture_id=architecture, schema=schema_of(classes).to_bytes(), is_private=True)
    sites, start = sites_of(sample(truth, 2000), 4), RoundStart(1, {name: 0 * abs(truth[name]) for name in truth})
    sites[-1].train.inputs[:] = 1 - sites[-1].train.inputs
    statistics = [newton_engine(task).statistic(start, site) for site in sites]
    vectors = [noisy_words(one, 4.0, bytes([at]) * 32).tobytes() for at, one in enumerate(statistics)]
    vectors.append(bytes(len(vectors[0])))
    base, validation = stored("base", serialize(start.model)), sample(truth, 1000, 1)
    data = stored("data", serialize_samples(validation.inputs, validation.labels, validation.targets))
    clients = tuple(ValuedClient(stored(str(at), vector), base, None) for at, vector in enumerate(vectors))
    players, losses = [tuple(range(len(clients)))], b""
    while not is_complete(players, losses):
        members = tuple(bytes([one.members]) for one in coalitions(players, losses))
        job = CoalitionsJob(architecture, clients, data, members, math.inf, sums=SumRound(task, 1, base, ""))
        losses = packed(run_job(job, print, 1).losses)
    *honest, misleading, free_rider = approximate_shapley_values(players, losses).values()
    assert misleading < free_rider == 0 < min(honest)
