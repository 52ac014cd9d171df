"""Hooks, ties and buffers of a user's model, beside a plain PyTorch loop."""

import copy
import threading
from functools import cache, partial
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional
from torch.utils.data import DataLoader, TensorDataset, WeightedRandomSampler

from bflnode.consensus.codec.types import MAX_CLASSES
from bflnode.fl.data.class_rates import ClassRates
from bflnode.fl.data.manifest import MAX_HEAD_CLASSES, ModuleSpec
from bflnode.fl.data.samples import Shard
from bflnode.fl.methods.fedrod import FedRod
from bflnode.fl.methods.method import ClientContext
from bflnode.fl.models import inference, own_factory
from bflnode.fl.models.networks import get_tensors
from bflnode.fl.models.own_network import own_network
from bflnode.fl.recipes.runner.channel import Failure
from bflnode.fl.support.seeding import seeded
from bflnode.fl.tensors.bundles import bundled, unbundled
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.own_check import compare_site_step, tried_network
from bflnode.fl.train.own_data import lazy_data
from bflnode.fl.train.own_site import mean_loss
from tests.strict_gpu import StrictGpu

from .test_own_contract import EPOCHS, RATE, Task, X, Y, mlp

LOADER = DataLoader(TensorDataset(X, Y), 8)


@pytest.fixture(autouse=True)
def _restored_determinism(monkeypatch):
    monkeypatch.setattr(inference, "_determinism", "error")


def clip(parameter):
    parameter.grad.clamp_(-0.01, 0.01)


def masked_gradient():
    model = mlp()
    model[0].weight.register_hook(lambda gradient: gradient * torch.tensor([1.0, 0, 1, 0]))
    model[2].bias.register_post_accumulate_grad_hook(clip)
    return model


def marked_parameter():
    model = mlp()
    model[0].weight.rate = 0.0
    return model


def by_mark(parameters, config):
    return torch.optim.SGD([{"params": [tensor], "lr": getattr(tensor, "rate", RATE)} for tensor in parameters])


def transposed(*, is_trained=True):
    model = nn.Sequential(nn.Linear(4, 6), nn.Tanh(), nn.Linear(6, 4), nn.Linear(4, 2))
    model[2].weight = nn.Parameter(model[0].weight.t(), is_trained)
    return model


def overlapping():
    model = nn.Sequential(nn.Linear(4, 4), nn.Tanh(), nn.Linear(4, 2))
    memory = torch.randn(5, 4)
    model[0].weight = nn.Parameter(memory[:4])
    model[2].weight = nn.Parameter(memory[3:])
    return model


def closure():
    model = mlp()
    gain = model.gain = nn.Parameter(torch.ones(8))
    model[1].register_forward_hook(lambda _, __, output: output * gain)
    return model


def uncopyable():
    model = mlp()
    model.lock = threading.Lock()
    return model


class Standardising(nn.Module):
    def __init__(self):
        super().__init__()
        self.shift = nn.Parameter(torch.zeros(4))
        self.register_buffer("is_ready", torch.tensor(False))
        for dtype in (torch.uint8, torch.int32, torch.bfloat16, torch.float64):
            self.register_buffer(f"steps_{dtype.itemsize}", torch.zeros((), dtype=dtype))

    def forward(self, rows):
        if self.training:
            if not self.is_ready:
                self.shift.data.copy_(-rows.mean(0))
                self.is_ready.fill_(True)
            for steps in list(self.buffers())[1:]:
                steps += 1
        return rows + self.shift


def spectral(normalise):
    return nn.Sequential(normalise(nn.Linear(4, 8)), nn.Tanh(), nn.Linear(8, 2))


NORMALISATIONS = [nn.utils.spectral_norm, nn.utils.parametrizations.spectral_norm]

COPYABLE = {
    "gradient hooks": masked_gradient,
    "attribute": marked_parameter,
    "transposed": transposed,
    "frozen view": partial(transposed, is_trained=False),
    "overlapping": overlapping,
    "buffers": lambda: nn.Sequential(Standardising(), mlp()),
    "spectral norm": partial(spectral, NORMALISATIONS[1]),
}
MODELS = COPYABLE | {"closure": closure, "uncopyable": uncopyable}


def train(task, number=1, **settings):
    start = bundled({"start": task.weights})
    models = task.call("train.own_site:run_round", start, number, settings=settings, share=1, age=1)[1]
    task.weights = unbundled(models)["trained"]
    return unbundled(models)


def plain_rounds(build, optimiser, loader=LOADER, rounds=1):
    with seeded(1):
        model = build()
    for _ in range(rounds):
        steps = optimiser([tensor for tensor in model.parameters() if tensor.requires_grad], None)
        for _ in range(EPOCHS):
            for inputs, labels in loader:
                model.zero_grad()
                functional.cross_entropy(model(inputs), labels).backward()
                steps.step()
    return model


def adam(parameters, _):
    return torch.optim.Adam(parameters, RATE)


def assert_trains_as_plain(task, plain):
    delivered = task.delivered().classifier
    torch.testing.assert_close(delivered.state_dict(), plain.state_dict(), rtol=1e-3, atol=1e-4)
    torch.testing.assert_close(delivered(X), plain.eval()(X), rtol=1e-3, atol=1e-3)


@pytest.mark.parametrize("name", MODELS)
def test_two_rounds_equal_a_plain_loop(tmp_path, name):
    hooks = {"optimiser": by_mark} if name == "attribute" else {}
    task = Task(tmp_path, MODELS[name], LOADER, **hooks)
    task.call("train.own_check:try_training", {})
    for number in (1, 2):
        train(task, number)
    assert_trains_as_plain(task, plain_rounds(MODELS[name], hooks.get("optimiser", adam), rounds=2))


@pytest.mark.parametrize("name", COPYABLE)
def test_a_builder_may_return_the_same_object(tmp_path, name):
    with seeded(1):
        model = MODELS[name]()
    task = Task(tmp_path, lambda: model, LOADER, optimiser=by_mark)
    task.call("train.own_check:try_training", {})
    train(task)
    assert_trains_as_plain(task, plain_rounds(MODELS[name], by_mark))


def decaying():
    model = mlp()
    weight = model[0].weight
    weight.register_hook(lambda gradient: gradient + 0.1 * weight.detach())
    return model


@pytest.mark.parametrize(("build", "name"), [(closure, "gain"), (decaying, "0.weight")])
@pytest.mark.parametrize("is_large", [False, True])
def test_a_copy_that_trains_differently_is_refused(tmp_path, monkeypatch, build, name, is_large):
    if is_large:
        monkeypatch.setattr(own_factory, "MAX_REBUILT_FROZEN_BYTES", -1)
    with pytest.raises(Failure, match=f"copy of the model trains {name} differently"):
        Task(tmp_path, build if is_large else cache(build), LOADER).call("train.own_check:try_training", {})


def test_a_model_that_differs_from_itself_is_accepted(tmp_path):
    def build():
        model = mlp()
        model[1].register_forward_hook(lambda _, __, output: output * np.random.default_rng().random())
        return model

    Task(tmp_path, build, LOADER).call("train.own_check:try_training", {})


def test_a_builder_with_its_own_generator_gives_equal_modules():
    random = np.random.default_rng(0)

    def build():
        model = mlp()
        model.order = random.permutation(100).tolist()
        return model

    network = own_network(SimpleNamespace(build_model=build))
    assert network.build().model.order == network.build().model.order


def test_a_tie_is_sent_once_and_survives_a_move_and_a_copy():
    network = own_network(SimpleNamespace(build_model=transposed))
    with StrictGpu().installed():
        for module in (network.build().to("cuda"), copy.deepcopy(network.build())):
            module.model[0].weight.data += 1
            assert torch.equal(module.model[2].weight, module.model[0].weight.t())
    assert "2.weight" not in network.names


def test_a_deep_copy_uses_its_own_closure():
    original = own_network(SimpleNamespace(build_model=closure)).build()
    original.model.gain.data += 1
    expected = original(X)
    copied = copy.deepcopy(original)
    original.model.gain.data += 1
    assert torch.equal(copied(X), expected)


def test_a_model_of_an_earlier_release_keeps_its_tensors_and_their_values():
    def build():
        return nn.Sequential(Standardising(), transposed())

    spec = ModuleSpec(head=("1.3.weight", "1.3.bias"), classes=2)
    network = own_network(SimpleNamespace(build_model=build), spec=spec)
    stored = {
        name: tensor.numpy() + np.float32(tensor.shape[0]) for name, tensor in network.build().state_dict().items()
    }
    assert list(stored) == [name for name, _ in build().named_parameters()]
    np.testing.assert_equal(get_tensors(network.with_tensors(stored)), stored)


@pytest.mark.parametrize("normalise", NORMALISATIONS)
def test_an_average_of_models_keeps_its_spectral_norm(normalise):
    network = own_network(SimpleNamespace(build_model=partial(spectral, normalise)))
    first, second = map(network.initial_tensors, (1, 2))
    layer = network.with_tensors({name: (first[name] + second[name]) / 2 for name in first}).model[0].eval()
    weight = layer(torch.eye(4)) - layer.bias
    assert torch.linalg.matrix_norm(weight, 2).item() == pytest.approx(1, abs=0.02)


RARE = (torch.arange(200) % 10 == 0).long()
ROWS = torch.randn(200, 4, generator=torch.Generator().manual_seed(0)) + 0.75 * RARE[:, None]


def weighted():
    weights = torch.where(RARE == 1, 9.0, 1.0)
    return {
        "batch_size": 20,
        "sampler": WeightedRandomSampler(weights, 200, generator=torch.Generator().manual_seed(0)),
    }


def repeated():
    return {"batch_size": 20, "sampler": _REPEATS}


_REPEATS = [index for row in range(200) if row % 10 for index in (row, row - row % 10)]


def paired():
    return {"batch_sampler": [_REPEATS[start : start + 20] for start in range(0, len(_REPEATS), 20)]}


@pytest.mark.parametrize("options", [weighted, repeated, paired])
def test_balanced_batches_get_no_label_prior_and_so_equal_a_plain_loop(tmp_path, options):
    def loader():
        return DataLoader(TensorDataset(ROWS, RARE), **options())

    task = Task(tmp_path, code=SimpleNamespace(build_model=mlp, load_data=lambda *_: loader()))
    personal = train(task, has_prior=True, personalises=True)["personal"]
    assert_trains_as_plain(task, plain_rounds(mlp, adam, loader()))
    task.weights = personal
    risks = (task.delivered().classifier(ROWS) + torch.tensor([0.9, 0.1]).log()).softmax(1)[:, 1]
    assert risks.mean().item() == pytest.approx(0.1, abs=0.05)


def test_fedrod_adds_no_label_prior_to_balanced_batches():
    def loader():
        return DataLoader(TensorDataset(ROWS, RARE), **repeated())

    network = own_network(SimpleNamespace(build_model=mlp))
    data = lazy_data(loader(), network)
    config = TrainingConfig(learning_rate=RATE, epochs=EPOCHS, device="cpu")
    start = network.initial_tensors(1)
    client = ClientContext(
        client=0, round=1, architecture=network, shard=Shard(data, data), config=config, received=start
    )
    sent = {name: torch.from_numpy(tensor) for name, tensor in FedRod().train(client).sent.items()}
    torch.testing.assert_close(sent, dict(plain_rounds(mlp, adam, loader()).state_dict()), rtol=1e-3, atol=1e-4)


@pytest.mark.parametrize("names", [{}, {"HEAD": "2"}])
def test_a_head_beyond_the_chains_limit_trains_as_in_a_plain_loop(tmp_path, capsys, names):
    build = partial(mlp, MAX_CLASSES + 1)
    task = Task(tmp_path, build, LOADER, **names)
    spec = ModuleSpec.from_json(task.module)
    assert (spec.classes, spec.scores, spec.has_classifier_defaults) == (0, MAX_HEAD_CLASSES + 1, False)
    assert "plain FedAvg" in capsys.readouterr().err
    train(task, has_prior=True)
    assert_trains_as_plain(task, plain_rounds(build, adam))


def test_a_state_dict_that_cannot_hold_the_class_rates_says_so(tmp_path, caplog):
    model = Task(tmp_path, partial(nn.Linear, 4, 2, bias=False), LOADER).delivered()
    model.apply_class_rates(ClassRates.of_counts([9, 1]), ClassRates.equal(2))
    model.predict(X)
    assert "state_dict" not in caplog.text
    model.classifier.state_dict()
    assert "The state_dict lacks this model's class rates" in caplog.text


class Permuted(nn.Module):
    """The identity, from a weight and an unsent tensor of one random draw."""

    def __init__(self, kind):
        super().__init__()
        permutation = torch.eye(8)[torch.randperm(8)]
        self.weight = nn.Parameter(permutation.T.clone())
        if kind == "buffer":
            self.register_buffer("permutation", permutation, persistent=False)
        else:
            self.permutation = nn.Parameter(permutation, requires_grad=False) if kind == "frozen" else permutation


@pytest.mark.parametrize("kind", ["attribute", "buffer", "frozen"])
def test_initial_weights_fit_the_random_tensors_that_sites_build_themselves(kind):
    network = own_network(SimpleNamespace(build_model=partial(Permuted, kind), loss=functional.mse_loss))
    model = network.with_tensors(network.initial_tensors(1)).model
    assert torch.equal(model.permutation @ model.weight, torch.eye(8))


@pytest.mark.filterwarnings("ignore:.*weight_norm")
@pytest.mark.parametrize(
    "build_model",
    [
        mlp,
        partial(nn.LSTM, 2, 2),
        lambda: nn.utils.weight_norm(nn.Linear(2, 2)),
        lambda: nn.utils.spectral_norm(nn.Linear(2, 2)),
    ],
    ids=["plain", "recurrent", "weight norm", "spectral norm"],
)
def test_other_initial_weights_follow_the_seed(build_model):
    network = own_network(SimpleNamespace(build_model=build_model, loss=functional.mse_loss))
    with seeded(1):
        expected = build_model().state_dict()
    assert all(np.array_equal(array, expected[name]) for name, array in network.initial_tensors(1).items())


def test_a_loss_that_compares_samples_gets_the_samplers_batches_in_checks_and_mixed_ones_in_tests():
    seen = []

    def loss(outputs, labels):
        seen.append(labels.bincount(minlength=4).tolist())
        return outputs.square().mean()

    sorted_by_class = TensorDataset(torch.randn(97, 4), torch.arange(97) // 25)
    batches = [[25 * label + start + one for label in range(4) for one in range(4)] for start in range(0, 16, 4)]
    batches += [[25 * label + one for label in range(4) for one in range(16, 25) if 25 * label + one < 97]]
    network = own_network(SimpleNamespace(build_model=mlp, loss=loss))
    data = lazy_data(DataLoader(sorted_by_class, batch_sampler=batches), network)

    network = tried_network(network, data, "cpu", print)
    compare_site_step(network, data)
    assert {tuple(counts) for counts in seen} == {(4, 4, 4, 4)}
    seen.clear()
    mean_loss(network.build(), data)
    assert np.sum(seen, axis=0).tolist() == [25, 25, 25, 22]
    assert np.min(seen) > 1
