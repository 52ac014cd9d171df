"""The arguments of an own model, and the comparison of its recipe with the live code."""

import os
from pathlib import Path

import numpy as np
import pytest
import torch
import trio
from torch import nn

from bflnode.fl.recipes import calls, check_steps
from bflnode.node.api.errors import UnreachableError
from bflnode.node.config.settings import change_settings
from bflnode.node.daemon import _started, _write_address_file
from bflnode.node.rpc import server as rpc
from bflnode.node.studies.capture import recipe_check
from bflnode.node.studies.own_code import own_code
from bflnode.node.studies.training_request import training_settings
from bflnode.node.testnets.folder import free_ports
from bflnode.studies import SettingsError, connect
from tests.node.command_line import read
from tests.node.nodes import running
from tests.node.studies.capture.test_recipe_source import notebook

MARK = 0.8125

NET = """
import argparse, math
from torch import nn
args, calls = argparse.Namespace(widths=[4]), 0
class Net(nn.Sequential):
    built = 0
    def __init__(self):
        global calls
        super().__init__(nn.Linear(args.widths[0], 2))
        args.widths.append(2)
        calls, Net.built, args.done = calls + 1, Net.built + 1, True
    def forward(self, x):
        getattr(math, "seen", []).append(x.max().item())
        return super().forward(x.flatten(1) * math.tau)
"""

FEATURE_DROPOUT = """
from torch import nn
def build():
    features = nn.Conv2d(1, 8, 3), nn.ReLU(), nn.Conv2d(8, 16, 3), nn.MaxPool2d(2), nn.Dropout(0.25)
    return nn.Sequential(*features, nn.Flatten(), nn.Linear(64, 2))
"""

STEPPING = """
from torch import nn
class Stepping(nn.Sequential):
    def __init__(self):
        super().__init__(nn.Flatten(), nn.Linear(4, 2))
    def training_step(self, batch, index):
        return nn.functional.cross_entropy(self(batch[0]), batch[1])
    def validation_step(self, batch, index):
        pass
"""


COUNTING = """
import os
from torch import nn
def build():
    with open(LOG, "a") as file:
        print(os.getpid(), file=file)
    return nn.Sequential(nn.Flatten(), nn.Linear(4, 2))
def train(model, data, config):
    model[1].bias.data += 1
"""


@pytest.fixture
def node(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BFLNODE_HOME", "north")
    np.savez("rows.npz", x=np.full((60, 1, 2, 2), MARK, "f"), y=np.arange(60) % 2)
    read("found", "--name", "north", "--port", free_ports(0, 1)[0], "--rpc-port", 0, "--yes", "--home", "north")
    change_settings(connect("north").home, {"training": {"sandbox": False}})
    return connect("north")


@pytest.mark.slow
def test_a_recipe_with_another_loss_than_the_live_code_is_refused(node, monkeypatch):
    read("data", "add", "rows", "rows.npz")
    monkeypatch.setattr("math.tau", 1.0)
    with pytest.raises(SettingsError, match="the losses on one batch differ"):
        node.train(notebook(NET)["Net"])


@pytest.mark.slow
def test_a_notebook_with_tf32_passes_the_comparison_and_keeps_its_precision(node):
    """A CPU has no TF32, so the model's output depends on the setting itself."""
    read("data", "add", "rows", "rows.npz")
    scale = "(2 if torch.backends.cuda.matmul.fp32_precision == 'tf32' else 1)"
    model = notebook("import torch" + NET.replace("math.tau", scale))["Net"]
    torch.set_float32_matmul_precision("high")
    try:
        lines = []
        training_settings(node.home, model, "", {}, lines.append)
        assert torch.get_float32_matmul_precision() == "high"
    finally:
        torch.set_float32_matmul_precision("highest")
    assert [line[:18] for line in lines if "compar" in line] == ["building the model"]


@pytest.mark.slow
def test_dropout_on_a_feature_map_passes_the_comparison(node):
    np.savez("images.npz", x=np.random.default_rng(0).random((60, 1, 8, 8), "f"), y=np.arange(60) % 2)
    read("data", "add", "images", "images.npz")
    lines = []
    training_settings(node.home, notebook(FEATURE_DROPOUT)["build"], "", {}, lines.append)
    assert any("comparing the recipe" in line for line in lines)
    assert not any("not compared" in line for line in lines)


@pytest.mark.slow
def test_losses_from_two_devices_are_not_compared(node, monkeypatch):
    read("data", "add", "rows", "rows.npz")
    monkeypatch.setattr("math.tau", 1.0)
    monkeypatch.setattr(recipe_check, "live_device", lambda: "cuda")
    lines = []
    training_settings(node.home, notebook(NET)["Net"], "", {}, lines.append)
    assert lines[-1].endswith("because your code ran on cuda, and the recipe on cpu.")


@pytest.mark.slow
def test_the_comparison_reads_no_protected_record_and_leaves_the_variables_unchanged(node, monkeypatch):
    model, lines, seen = notebook(NET)["Net"], [], []
    first = training_settings(node.home, model, "", {}, lines.append)[0]["recipe"]
    assert "no batch is available" in lines[-1]

    read("data", "add", "rows", "rows.npz", "--privacy", "required")
    monkeypatch.setattr("math.seen", seen, raising=False)
    training_settings(node.home, model, "", {}, lines.append)
    assert "not compared" not in lines[-1]
    assert seen
    assert MARK not in seen
    assert own_code(model, {}).written().text == Path(first, "recipe.py").read_text()


@pytest.mark.slow
def test_the_exception_has_the_cause_of_a_failure(node):
    read("data", "add", "rows", "rows.npz")
    with pytest.raises(SettingsError, match=r"cannot be used: the model fails .* shapes cannot be multiplied"):
        node.train(lambda: nn.Linear(5, 2))


def test_an_optimiser_instance_gives_its_settings():
    given = torch.optim.AdamW(nn.Linear(1, 1).parameters(), betas=(0.8, 0.9), weight_decay=0.3)
    recipe = notebook(own_code(nn.Identity, {"optimiser": given}).written().text)

    assert recipe["optimiser"](nn.Linear(1, 1).parameters()).defaults == given.defaults


def test_unusable_arguments_are_refused_with_their_remedy(node):
    scheduled = torch.optim.lr_scheduler.StepLR(torch.optim.SGD(nn.Linear(1, 1).parameters()), 1).optimizer
    refusals = {
        "is built already": {"model": nn.Linear(1, 1)},
        r"Linear takes \(in_features, out_features\): give `lambda": {"model": nn.Linear},
        "such as torch.optim.AdamW": {"optimizer": "adamw"},
        "has a scheduler": {"optimizer": scheduled},
        "give only one": {"optimizer": torch.optim.SGD, "optimiser": torch.optim.SGD},
        r"define evaluate\(model, data, config\)": {"evaluate": lambda _model, _loader: 0},
        "give an instance": {"loss": nn.MSELoss},
        "would be unused": {"loss": nn.MSELoss(), "step": max},
        "give it as `loss`": {"criterion": nn.MSELoss()},
    }
    for message, arguments in refusals.items():
        with pytest.raises(SettingsError, match=message):
            node.train(**{"model": nn.Identity, **arguments})


@pytest.mark.slow
@pytest.mark.parametrize(("has_own_loop", "gpus", "processes"), [(False, (), 1), (True, (), 1), (False, ("0",), 2)])
def test_all_trials_of_a_model_share_a_process_unless_one_may_use_a_gpu(
    node, monkeypatch, has_own_loop, gpus, processes
):
    monkeypatch.setattr(check_steps, "gpu_devices", list)
    monkeypatch.setattr(check_steps, "visible_gpus", lambda: gpus)
    read("data", "add", "rows", "rows.npz")
    monkeypatch.setattr("bflnode.node.support.wait_notices.NOTICE_S", 0.01)
    log, said, earlier = Path("builds").absolute(), [], set(calls._processes)
    code = notebook(COUNTING.replace("LOG", repr(str(log))))

    with pytest.raises(UnreachableError, match="no node runs"):
        connect("north", report=said.append).train(code["build"], seed=0, train=code["train"] if has_own_loop else None)

    builds = [pid for pid in log.read_text().split() if int(pid) != os.getpid()]
    assert len(set(builds)) == processes
    assert any(line.startswith("Trying one round" if has_own_loop else "trying the recipe") for line in said)
    if processes == 2:  # each of these steps starts a process
        for step in ("running the recipe on that batch", "running the recipe to prepare the task"):
            assert any(line.startswith(step) for line in said)
    assert set(calls._processes) <= earlier


@pytest.mark.slow
async def test_the_notebook_shows_what_the_trial_has_found(node):
    read("data", "add", "rows", "rows.npz")
    model, said = notebook(STEPPING)["Stepping"], []
    async with running([node.home], training={"enabled": False}) as (daemon,), trio.open_nursery() as nursery:
        _write_address_file(node.home, _started(daemon, await nursery.start(rpc.serve, daemon)))
        await trio.to_thread.run_sync(connect("north", report=said.append).train, model)
        nursery.cancel_scope.cancel()

    assert "does not call these methods of the model: validation_step" in "".join(said)
