"""Our optimisers against torch's: the same bits."""

import subprocess
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
import torch
from torch import nn

from bflnode.fl.train.optimisers import Adam, GradientDescent, Optimiser
from tests.ready_python import ready_python

SHAPES = ((8, 1, 5, 5), (8,), (32, 784), (10, 32), ())


def _twins() -> tuple[list[nn.Parameter], list[nn.Parameter]]:
    generator = torch.Generator().manual_seed(1)
    values = [torch.randn(shape, generator=generator) for shape in SHAPES]
    return [nn.Parameter(value.clone()) for value in values], [nn.Parameter(value.clone()) for value in values]


def _bits(parameters: list[nn.Parameter]) -> list[bytes]:
    return [parameter.detach().numpy().tobytes() for parameter in parameters]


@pytest.mark.parametrize(
    ("optimiser", "reference"),
    [(Adam, partial(torch.optim.Adam, fused=True)), (GradientDescent, torch.optim.SGD)],
)
@pytest.mark.parametrize("absent", [None, 1])
def test_steps_have_the_bits_of_torchs_optimiser(
    optimiser: type[Adam | GradientDescent], reference: Callable[..., torch.optim.Optimizer], absent: int | None
) -> None:
    ours, theirs = _twins()
    mine: Optimiser = optimiser(ours, 0.01)
    other = reference(theirs, lr=0.01)
    generator = torch.Generator().manual_seed(2)
    for step in range(50):
        mine.zero_grad()
        other.zero_grad()
        for place, (left, right) in enumerate(zip(ours, theirs, strict=True)):
            if place == absent and step % 3 == 0:  # this one has a gradient in some steps only
                continue
            left.grad = torch.randn(left.shape, generator=generator) * 10.0 ** -(step % 8)
            right.grad = left.grad.clone()
        mine.step()
        other.step()
    assert _bits(ours) == _bits(theirs)


def test_parameters_without_gradients_stay() -> None:
    ours, theirs = _twins()
    for optimiser in (Adam(ours, 0.01), GradientDescent(ours, 0.01)):
        optimiser.step()
    assert _bits(ours) == _bits(theirs)


def test_training_imports_no_compiler(tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(
        "import sys, numpy as np\n"
        "from bflnode.fl.models.architectures import architecture\n"
        "from bflnode.fl.data.samples import LabelledData\n"
        "from bflnode.fl.tensors.weights import parse\n"
        "from bflnode.fl.train.site_round import SiteRound, TrainingConfig\n"
        "from bflnode.fl.train.settings import SiteTraining\n"
        "chosen = architecture('cnn/1x8x8/2')\n"
        "data = LabelledData(np.zeros((4, 1, 8, 8), np.float32), np.array([0, 1, 0, 1]), ('a', 'b'))\n"
        "site = SiteRound(chosen, data, TrainingConfig(epochs=1), SiteTraining())\n"
        "site.run(parse(chosen.initial_weights(1), chosen.table), site.test_on(data))\n"
        "print(*({'torch._dynamo', 'torch._inductor', 'sympy', 'torchvision'} & sys.modules.keys()))"
    )
    command = [ready_python(), "-P", tmp_path / "program.py"]
    answer = subprocess.run(command, check=True, capture_output=True, text=True)
    tolerated = {"sympy"} if torch.__version__ < "2.14" else set()  # torch 2.9 imports it for the meta device
    assert set(answer.stdout.split()) <= tolerated
