"""Real worker processes on simulated GPUs."""

from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from bflnode.fl.data.samples import save_shard
from bflnode.fl.loaders.datasets import load_digits
from bflnode.fl.models.architectures import architecture
from bflnode.fl.recipes.installation import RecipeError
from bflnode.fl.recipes.runner.channel import Fault
from bflnode.fl.support.devices import GPU_OUT_OF_MEMORY, visible_gpus
from bflnode.node.workers import gpus as gpus_module
from bflnode.node.workers import handle as trainer_module
from bflnode.node.workers.device_jobs import gpu_failure
from bflnode.node.workers.gpus import Gpus
from bflnode.node.workers.handle import JobError, make_worker
from bflnode.node.workers.jobs import Noise, RefusalReason, TrainJob, WarmUpJob
from tests.simulated_gpu import CONDITIONS, Machine
from tests.strict_gpu import NAME
from tests.waiting import DEADLINE_S

ARCHITECTURE = "linear/1x8x8/10"


class Site:
    """Two trainers that share GPUs, like a node's trainer and its baseline's."""

    def __init__(self, folder, stack, setting, count):
        self.machine, self.gpus = Machine(folder, count), Gpus(setting)
        self.trainer, self.other = (
            make_worker(folder / name, self.machine.start_worker, stack, self.gpus) for name in "ab"
        )
        save_shard(folder / "shard.npz", load_digits())
        (folder / "base").write_bytes(architecture(ARCHITECTURE).initial_weights(0))
        self.job = TrainJob(
            ARCHITECTURE, *(str(folder / name) for name in ("base", "shard.npz", "out")), epochs=1, device=setting
        )

    async def train(self, **changes):
        """The device and reason that `status` shows afterwards."""
        await self.trainer.run(replace(self.job, **changes))
        return self.shown

    @property
    def shown(self):
        return self.trainer.status().device, self.trainer.status().device_reason


@pytest.fixture
async def site(tmp_path, monkeypatch):
    async with AsyncExitStack() as stack:

        def make(setting, count=1):
            monkeypatch.setenv("CUDA_VISIBLE_DEVICES", ",".join(map(str, range(count))))
            return Site(tmp_path, stack, setting, count)

        yield make


async def test_a_job_survives_a_fatal_error_in_a_new_process(site):
    at = site("cuda")
    await at.train()
    model = Path(at.job.output_path).read_bytes()
    Path(at.job.output_path).unlink()
    at.machine.set("crashing once")

    assert await at.train() == ("cuda", f"GPU 0: {NAME}")
    assert len(at.machine.users()) == 2
    assert Path(at.job.output_path).read_bytes() == model


async def test_auto_suspends_a_gpu_that_keeps_failing_and_returns_to_it(site):
    at = site("auto")
    at.machine.set("crashing")
    for _ in range(3):
        assert await at.train() == ("cpu", f"{CONDITIONS['crashing']}; the GPU is tried again later")
    assert len(at.machine.users()) == 2

    at.machine.set("")
    at.gpus.choose(None).avoided_until_s -= gpus_module.SUSPENSION_S
    assert await at.train() == ("cuda", f"GPU 0: {NAME}")


async def test_a_job_that_is_too_large_uses_the_cpu_only_with_auto_and_leaves_the_gpu_to_others(site):
    at = site("auto")
    at.machine.set("small")
    assert await at.train() == ("cpu", f"{GPU_OUT_OF_MEMORY}; the GPU is tried again later")
    with pytest.raises(JobError) as refused:
        await at.train(device="cuda")
    assert (refused.value.reason, at.shown) == (RefusalReason.OUT_OF_MEMORY, ("none", GPU_OUT_OF_MEMORY))

    at.machine.set("")
    assert (await at.train())[0] == "cuda"


async def test_a_failed_gpu_test_is_reported_and_repeated(site):
    at = site("auto")
    at.machine.set("occupied")
    assert await at.train() == ("cpu", f"torch cannot compute on the GPU ({GPU_OUT_OF_MEMORY})")
    at.machine.set("")
    assert (await at.train())[0] == "cuda"


async def test_status_knows_of_a_missing_gpu_before_the_first_training(site):
    at = site("cuda", count=0)
    await at.trainer.run(WarmUpJob())
    assert at.shown[0] == "none"


async def test_the_cpu_setting_hides_the_gpu_even_from_a_job_that_asks_for_it(site):
    at = site("cpu")
    assert await at.train(device="auto") == ("cpu", 'training.device is "cpu"')
    assert at.machine.users() == []


async def test_private_training_says_that_it_uses_the_cpu(site):
    at = site("cuda")
    assert await at.train(noise=Noise(0.0, b"")) == ("cpu", "training with differential privacy always runs on the CPU")
    assert at.machine.users() == []


async def test_parallel_jobs_use_different_gpus_and_avoid_one_that_fails(site):
    at = site("cuda", count=2)
    await at.gpus.discover()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(at.train)
        nursery.start_soon(at.other.run, replace(at.job, output_path=f"{at.job.output_path}-2"))
    first, second = (trainer.status().process_id for trainer in (at.trainer, at.other))
    own = int(at.machine.users(1) == [first])
    assert (at.machine.users(own), at.machine.users(1 - own)) == ([first], [second])

    at.machine.set("crashing", own)
    for _ in range(2):
        assert await at.train() == ("cuda", f"GPU {1 - own}, one of 2: {NAME}")
    assert (at.machine.users(own), len(at.machine.users(1 - own))) == ([first], 2)


async def test_an_idle_process_that_used_the_gpu_gives_way_to_one_that_has_not(site, monkeypatch):
    at = site("auto")
    await at.trainer.run(WarmUpJob())
    await at.other.run(replace(at.job, device="cpu"))
    await at.train()
    (user,), bystander = at.machine.users(), at.other.status().process_id
    await at.gpus.idle_checks[0]()
    assert at.trainer.status().process_id == user

    for module in (gpus_module, trainer_module):
        monkeypatch.setattr(module, "GPU_IDLE_S", 0.01)
    with trio.fail_after(DEADLINE_S):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(at.gpus.free_when_idle)
            while at.trainer.status().process_id in (user, None) or at.trainer.status().job:  # noqa: ASYNC110 - no event exists
                await trio.sleep(0.01)
            nursery.cancel_scope.cancel()
    assert (at.machine.users(), at.other.status().process_id) == ([user], bystander)


@pytest.mark.parametrize(
    ("output", "fault"),
    [
        ("RuntimeError: CUDA error: assert at patient 4711", "the recipe had a CUDA error"),
        (f"torch.OutOfMemoryError: {CONDITIONS['small']}", GPU_OUT_OF_MEMORY),
        ("terminate called\n  what():  CUDA error: unspecified launch failure", "the recipe had a CUDA error"),
        ("The ClientApp replied with an error: CUDA out of memory", GPU_OUT_OF_MEMORY),
        ("KeyError: 'cuda'", ""),
        ("FileNotFoundError: [Errno 2] No such file or directory: 'CUDA error.png'", ""),
        ("CUDA out of memory: halving the batch\nKeyError: 'age'", ""),
        ('  File "recipe.py", line 3\n    step(x)  # avoids a CUDA error\nRuntimeError: wrong shape', ""),
    ],
)
def test_gpu_errors_of_a_recipe_are_recognised_without_quoting_its_output(output, fault):
    assert gpu_failure(TrainJob("", "", "", "", device="auto"), RecipeError("failed", output)) == fault


def test_gpus_are_those_of_the_environment_or_else_of_nvidia_smi(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "2, GPU-c,-1,3")
    assert visible_gpus() == ("2", "GPU-c")
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES")
    assert visible_gpus() == ()
    (tmp_path / "nvidia-smi").write_text("#!/bin/sh\necho GPU-a\necho GPU-b\n")
    (tmp_path / "nvidia-smi").chmod(0o700)
    assert visible_gpus() == ("GPU-a", "GPU-b")


@pytest.mark.slow
@pytest.mark.parametrize("condition", ["occupied", "small"])
async def test_every_fallback_to_the_cpu_trains_in_float32(site, condition):
    at, network = site("auto"), "cnn/1x8x8/10"
    Path(at.job.base_path).write_bytes(architecture(network).initial_weights(0))
    at.job = TrainJob(network, at.job.base_path, at.job.shard_path, at.job.output_path, epochs=1, device="auto")
    await at.train(device="cpu")
    expected = Path(at.job.output_path).read_bytes()
    at.machine.set(condition)
    assert (await at.train(precision="bfloat16"))[0] == "cpu"
    assert Path(at.job.output_path).read_bytes() == expected


def test_a_recipe_without_a_gpu_is_recognised_by_its_fault_and_not_its_message():
    job = TrainJob("", "", "", "", device="auto")

    assert gpu_failure(job, RecipeError("reworded", fault=Fault.DEVICE)) == "the recipe found no usable GPU"
    assert gpu_failure(job, RecipeError("see /found no usable GPU/recipe.log", fault=Fault.EXCEPTION)) == ""
