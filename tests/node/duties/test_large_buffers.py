"""BatchNorm statistics of raw values pass momentum, compression, screening and aggregation; masks refuse them."""

import pytest
from safetensors.numpy import load

from bflnode.fl.models.architectures import architecture
from bflnode.fl.sums.task import MEAN, SumTask
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.fl.train.clipping import variances
from bflnode.node.workers.jobs import StatisticJob, SumRound
from bflnode.node.workers.sum_jobs import run_statistic
from tests.node.duties.test_own_models import write_recipe
from tests.node.nodes import by_command, running, settled_rounds, small_network, until_done

pytestmark = pytest.mark.slow

INCOMES = """
import torch
from torch import nn

def build_model():
    model = nn.Sequential(nn.BatchNorm1d(2), nn.Linear(2, 2))
    model.register_buffer("price", torch.tensor([4_800_000.0]))
    return model

def load_data(path, split):
    values = torch.randn(256, 2)
    return 20_000 * values + 5_000_000, (values[:, 0] > 0).long()
"""


def network(folder, **settings):
    recipe = str(write_recipe(folder / "own", INCOMES))
    agreed = {"recipe": recipe, "wait_for_all": True, "training": {"epochs": 5, "learning_rate": 0.05}, **settings}
    return small_network(folder, validators=3, rounds=2, recipe=recipe, agreed=agreed).homes


async def test_large_buffers_reach_the_result(tmp_path):
    async with running(network(tmp_path, compression="int8", screen="on")) as nodes:
        await until_done(nodes)
        result = load(nodes[0].blobs.get(settled_rounds(nodes[0])[-1].aggregation.outputs[-1]))
        assert result["price"] == 4_800_000
        assert result["0.running_mean"] == pytest.approx(5e6, rel=0.01)
        assert result["0.running_var"] == pytest.approx(4e8, rel=0.3)
        assert nodes[0].journal.entries()[-1].received_accuracy > 0.8

        file = tmp_path / "task.toml"
        for setting, note in (
            ("secure_aggregation = true", "cannot sum the variance"),
            ('combination = "krum"', "hide the weights"),
        ):
            file.write_text(f'name = "again"\nrecipe = "own"\nreward = 0.1\nparticipants = 3\n{setting}')
            assert note in (await by_command(nodes[0], "task", "publish", file, "--dry-run")).output


def test_secure_aggregation_names_a_buffer_that_it_cannot_sum(tmp_path):
    model, base, trained = architecture("resnet18/1x16x16/2"), tmp_path / "base", tmp_path / "trained"
    tensors = parse(model.initial_weights(0), model.table)
    name = min(variances(tensors))
    base.write_bytes(serialize(tensors))
    trained.write_bytes(serialize(tensors | {name: tensors[name] * 4e8}))
    current = SumRound(SumTask(method=MEAN, architecture_id=model.id), 1, str(base))
    with pytest.raises(ValueError, match=f"the buffer {name} changes by more than 67,108,864"):
        run_statistic(StatisticJob(current, str(trained), str(tmp_path / "vector")))
