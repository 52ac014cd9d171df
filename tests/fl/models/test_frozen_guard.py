"""The check that training has left the frozen tensors alone."""

import pytest
import torch
from torch import nn
from torch.overrides import TorchFunctionMode

from bflnode.fl.models import frozen_guard
from bflnode.fl.models.frozen_guard import CHUNK_WORDS, FrozenGuard
from bflnode.fl.models.own_network import OwnModelError
from tests.strict_gpu import StrictGpu


def guarded(values):
    model = nn.Module()
    model.register_buffer("base", values)
    return model, FrozenGuard.of(model, (), frozenset(), ())


@pytest.mark.parametrize("dtype", [torch.bool, torch.bfloat16, torch.float32, torch.float64, torch.complex64])
@pytest.mark.parametrize("shift", [1, CHUNK_WORDS])
def test_moved_values_are_noticed(dtype, shift):
    model, guard = guarded((torch.arange(2 * CHUNK_WORDS) == 5).to(dtype))
    guard.require_unchanged(model)
    model.base = model.base.roll(shift)
    with pytest.raises(OwnModelError, match=r"training changes .*base"):
        guard.require_unchanged(model)


def test_only_the_checksums_leave_the_gpu():
    downloaded = []

    class Downloads(TorchFunctionMode):
        def __torch_function__(self, function, types, args=(), kwargs=None):
            if function.__name__ in ("cpu", "numpy", "tolist", "item", "__bool__"):
                downloaded.append(args[0].numel())
            return function(*args, **kwargs or {})

    model, guard = guarded(torch.randn(100))
    with StrictGpu().installed():
        model.to("cuda")
        with Downloads():
            guard.require_unchanged(model)
    frozen_guard._coefficients.cache_clear()
    assert downloaded == [1]
