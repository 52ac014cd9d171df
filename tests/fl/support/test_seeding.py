"""A seeded block leaves the caller's random generators as they were, also before CUDA is initialised."""

import random

import numpy as np
import pytest
import torch

from bflnode.fl.loaders.torch_datasets import read_dataset
from bflnode.fl.recipes.runner.adapter import seed_all
from bflnode.fl.support.seeding import seeded


@pytest.fixture
def start_cuda(monkeypatch):
    """Runs the end of torch's `_lazy_init` on torch's own queue, with a CPU generator as the GPU's, and returns it."""
    monkeypatch.setattr(torch.cuda, "_lazy_seed_tracker", type(torch.cuda._lazy_seed_tracker)())
    monkeypatch.setattr(torch.cuda, "_initialized", False)
    monkeypatch.setattr(torch.cuda, "default_generators", ())
    monkeypatch.setattr(torch.cuda.random, "device_count", lambda: 1)
    monkeypatch.setattr(torch.cuda.random, "current_device", lambda: 0)

    def start():
        torch.cuda.default_generators = (generator := torch.Generator(),)
        generator.seed()
        for call, _ in filter(None, torch.cuda._lazy_seed_tracker.get_calls()):
            call()
        torch.cuda._initialized = True
        return generator

    return start


def draws():
    return random.random(), np.random.random(), torch.rand(1).item()


def test_a_block_repeats_its_draws_and_the_callers_continue():
    seed_all(5)
    expected = [draws(), draws()]
    seed_all(5)
    first = draws()
    with seeded(5):
        assert draws() == first
    assert [first, draws()] == expected


@pytest.mark.parametrize("set_seed", [torch.manual_seed, torch.cuda.manual_seed])
def test_the_callers_queued_gpu_seed_outlasts_a_block_that_seeds(start_cuda, set_seed):
    set_seed(7)
    with seeded(0):
        seed_all(0)
    assert start_cuda().initial_seed() == 7


def test_a_block_that_starts_cuda_has_its_own_seed_and_the_caller_gets_the_queued_one(start_cuda):
    torch.manual_seed(7)
    with seeded(1), seeded(3):
        generator = start_cuda()
        assert generator.initial_seed() == 3
    assert generator.initial_seed() == 7


@pytest.mark.parametrize("starts_inside", [False, True])
def test_an_unseeded_gpu_stays_random(start_cuda, starts_inside):
    with seeded(0):
        seed_all(0)
        generator = starts_inside and start_cuda()
    assert (generator or start_cuda()).initial_seed() != 0


def test_a_running_gpu_generator_continues(start_cuda):
    generator = start_cuda()
    state = generator.get_state()
    with seeded(3):
        assert generator.initial_seed() == 3
    assert generator.get_state().equal(state)


def test_a_dataset_that_seeds_each_sample_leaves_the_gpu_seed(start_cuda):
    class Seeding(list):
        def __getitem__(self, index):
            torch.manual_seed(index)
            return torch.rand(2), index

    torch.manual_seed(7)
    read_dataset(Seeding(range(2)), 0)
    assert start_cuda().initial_seed() == 7
