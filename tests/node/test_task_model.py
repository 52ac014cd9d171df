import sys

import pytest

from bflnode.node.task_model import training_obstacle, validation_obstacle
from tests.e2e.network import make_network

NO_TORCH = "needs torch, which is not installed: pip install torch torchvision"


@pytest.mark.parametrize(
    ("options", "validation"),
    [
        ((), ""),
        (("--secure-aggregation",), ""),
        (("--rule", "paa"), f"computing prototypes {NO_TORCH}"),
        (("--pay", "shapley"), f"contribution evaluation {NO_TORCH}"),
    ],
)
def test_only_duties_that_run_a_network_need_torch(short_path, monkeypatch, options, validation):
    network = make_network(short_path / "net", "-v", "3", "--samples", "300", *options)
    (task,) = network.testnet.homes[0].load_genesis().tasks

    def obstacles():
        return [obstacle(task.specification, task.terms) for obstacle in (training_obstacle, validation_obstacle)]

    assert obstacles() == ["", ""]
    monkeypatch.setitem(sys.modules, "torch", None)
    assert obstacles() == [f"training {NO_TORCH}", validation]
