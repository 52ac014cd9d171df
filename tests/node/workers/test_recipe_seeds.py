"""A recipe's randomness is secret on a node, and reproducible elsewhere."""

import random
import sys
from dataclasses import replace
from types import ModuleType

import numpy as np
import pytest
import scipy.stats
import torch

from bflnode.fl.models.task_model import RecipeModel
from bflnode.fl.recipes.check import check_recipe
from bflnode.fl.recipes.installation import RecipeError
from bflnode.fl.recipes.learner import RecipeConfig, recipe_learner, trial
from bflnode.fl.recipes.runner.generators import MT_WORDS, TORCH_STATE_OFFSET, guarded_seeds, seed_secretly
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.node.api.wait_types import job_text
from bflnode.node.workers.jobs import RecipeRun, TrainJob
from bflnode.node.workers.learners import ExternalLearner
from tests.fl.recipes.tiny import tiny_recipe, tiny_spec

START = {"bias": np.zeros(10, np.float32), "weight": np.zeros((64, 10), np.float32)}


@pytest.fixture
def data(tmp_path):
    arrays = {"x": np.zeros((2, 64)), "y": np.array([0, 1])}
    np.savez(tmp_path / "data", **{f"{key}_{part}": arrays[key] for key in arrays for part in ("train", "test")})
    return tmp_path / "data.npz"


def biases_on_a_node(data, in_train, runs, report=lambda *_: None):
    """The recipe's trained bias for each run of one and the same job."""
    folder, base, output = (data.with_name(name) for name in ("own", "base", "output"))
    spec = tiny_spec(tiny_recipe(folder, in_train=in_train))
    base.write_bytes(serialize(START))
    job = TrainJob(spec.architecture_id, str(base), str(data), str(output), seed=7)
    with trial(folder) as installation:
        learner = ExternalLearner(RecipeModel(spec, spec.table), spec, RecipeRun(installation))
        for _ in range(runs):
            learner.train(job, report, 1)
            yield parse(output.read_bytes(), spec.table)["bias"]


def test_a_long_train_shows_its_elapsed_time(data, monkeypatch):
    monkeypatch.setattr("bflnode.node.support.wait_notices.NOTICE_S", 0.01)
    monkeypatch.setattr("bflnode.node.workers.learners.ELAPSED_INTERVAL_S", 0.01)
    seen, texts = data.with_name("seen"), set()

    def report(fraction, note):
        texts.add(job_text("TrainJob", fraction, note))
        if sum(text.endswith(" s so far)") for text in texts) == 2:
            seen.touch()

    waiting = f"for _ in range(1000):\n    os.path.exists({str(seen)!r}) or time.sleep(0.01)"
    list(biases_on_a_node(data, waiting, 1, report))
    assert seen.exists()


def test_no_generator_repeats_when_a_node_repeats_a_job(data):
    draws = "random.random(), np.random.rand(), np.random.default_rng(config.seed).random(), config.seed.bit_length()"
    first, second = biases_on_a_node(data, f"import random\nmodel['bias'][:4] = {draws}", 2)
    assert (first[:3] != second[:3]).all()
    assert min(first[3], second[3]) > 32


def test_recipe_that_needs_a_short_seed_still_trains_and_the_owner_is_told(data, caplog):
    (bias,) = biases_on_a_node(data, "model['bias'][0] = np.random.RandomState(config.seed).rand()", 1)
    assert bias[0] != np.float32(np.random.RandomState(7).rand())
    assert "accepts only 32 bits in config.seed" in caplog.text


def test_a_recipe_that_only_prints_the_limit_gets_no_short_seed(data, caplog):
    with pytest.raises(RecipeError):
        list(biases_on_a_node(data, "print('reading record 4294967295')\n{}[config.seed % 2**32]", 1))
    assert "32 bits" not in caplog.text


def test_no_generator_has_the_state_of_a_32_bit_seed():
    seed_secretly("secret")
    in_torch = np.frombuffer(torch.get_rng_state().numpy(), np.uint64, MT_WORDS, TORCH_STATE_OFFSET)
    for words in (in_torch, np.random.get_state()[1]):
        assert words.tolist() != np.random.RandomState(int(words[0])).get_state()[1].tolist()
    twin = np.random.RandomState()
    twin.set_state(("MT19937", in_torch.astype(np.uint32), MT_WORDS))
    assert torch.randint(2**16, (700,)).tolist() == (twin.randint(2**32, size=700, dtype=np.uint32) % 2**16).tolist()
    assert random.random() != random.Random("secret").random()


@pytest.mark.slow
def test_torch_is_seeded_although_training_imports_it_late(data):
    folder = tiny_recipe(data.with_name("own"), in_train="import torch\nreturn {'draw': torch.rand(1)}")
    config = RecipeConfig(seed=3, entropy="secret")
    with trial(folder) as installation:
        train = recipe_learner(installation, tiny_spec(folder)).train
        draws = [train(START, data, one)[1]["draw"] for one in (config, config, replace(config, entropy=""))]
    assert draws[0] == draws[1] != draws[2] == torch.rand(1, generator=torch.Generator().manual_seed(3)).item()


def test_check_warns_of_training_that_sets_its_own_seed(data):
    with trial(tiny_recipe(data.with_name("own"), in_train="np.random.seed(42)")) as installation:
        (warning,) = check_recipe(installation, data, RecipeConfig(), print).warnings
    assert warning.startswith("training calls numpy.random.seed, but a node mixes that seed with its secret seed")


@pytest.mark.slow
def test_check_warns_only_of_the_recipes_own_seed_in_a_loaders_worker(data):
    loop = "list(torch.utils.data.DataLoader([1], num_workers=1, worker_init_fn=lambda _: np.random.seed(1)))"
    with trial(tiny_recipe(data.with_name("own"), in_train=f"import torch\n{loop}")) as installation:
        (warning,) = check_recipe(installation, data, RecipeConfig(), print).warnings
    assert warning.startswith("training calls numpy.random.seed")


def test_a_recipes_own_seed_gives_equal_draws_only_within_one_training(data):
    draws = "np.random.seed(1), np.random.rand(), random.seed(1), random.random()"
    code = f"import random\nmodel['bias'][:4] = ({draws}, {draws})[1::2]"
    first, second = biases_on_a_node(data, code, 2)
    assert (first[:2] == first[2:4]).all()
    assert (first[:4] != second[:4]).all()


@pytest.mark.slow
def test_a_recipes_own_seed_is_secret_although_training_imports_torch_late(data):
    first, second = biases_on_a_node(data, "import torch\ntorch.manual_seed(1)\nmodel['bias'][0] = torch.randn(())", 2)
    assert first[0] != second[0]


@pytest.mark.slow
@pytest.mark.parametrize("source", [torch, torch.random])
def test_an_imported_seed_function_is_guarded_only_during_training(monkeypatch, source):
    torch.optim.SGD([torch.ones(1)])  # loads torch._dynamo, which wraps one of the two
    monkeypatch.setitem(sys.modules, "script", script := ModuleType("script"))
    script.manual_seed = source.manual_seed

    def noise(seed=0):
        script.manual_seed(seed)
        return torch.randn(()).item()

    public = noise()
    with guarded_seeds("secret"):
        assert public != noise() == noise() != noise(1)
        script.manual_seed = kept = torch.manual_seed
    assert noise() == public
    script.manual_seed = kept
    assert noise() == public


def test_an_apps_seed_gives_its_split_and_not_the_noise_after_a_backward_pass():
    def run():
        torch.manual_seed(0)
        split = torch.randperm(50).tolist()
        torch.ones(1, requires_grad=True).sum().backward()
        first = torch.randn(()).item()
        torch.manual_seed(0)
        return split, first, torch.randn(()).item()

    public = run()
    with guarded_seeds("secret", may_split=True):
        assert [one == other for one, other in zip(run(), public, strict=True)] == [True, False, False]


@pytest.mark.parametrize(
    "draw",
    [
        lambda: np.random.normal(),
        lambda: np.random.laplace(size=1)[0],
        lambda: random.gauss(0, 1),
        lambda: scipy.stats.laplace(scale=2).rvs(),
        lambda: torch.randn_like(torch.ones(1)).item(),
        lambda: torch.empty(1).normal_().item(),
        lambda: torch.distributions.Laplace(0, 1).sample().item(),
    ],
)
def test_an_apps_seed_gives_its_split_and_not_the_noise_that_precedes_it(draw):
    def run():
        random.seed(0), np.random.seed(0), torch.manual_seed(0)
        noise = [draw(), draw()]
        return noise, (random.random(), np.random.permutation(50).tolist(), torch.randperm(50).tolist())

    runs = [run()]
    for entropy in ("", "secret", "secret", "other"):
        with guarded_seeds(entropy, may_split=True):
            runs.append(run())
    plain, checked, secret, again, other = (noise for noise, _ in runs)
    assert (checked, again) == (plain, secret)
    assert len({*plain, *secret, *other}) == 6
    assert [split for _, split in runs] == [runs[0][1]] * 5


def test_an_apps_own_generator_gives_its_usual_draws():
    def draws():
        torch.manual_seed(0)
        normal = torch.randn((), generator=torch.Generator().manual_seed(1)).item()
        return normal, scipy.stats.norm.rvs(random_state=np.random.default_rng(1))

    usual = draws()
    with guarded_seeds("secret", may_split=True):
        assert draws() == usual
