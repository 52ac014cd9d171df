"""Users' models, losses, batches and optimisers as they write them, beside plain PyTorch, Lightning and PEFT."""

import dis
import json
from functools import partial
from types import ModuleType, SimpleNamespace

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional
from torch.nn.utils.rnn import pack_padded_sequence, pad_sequence
from torch.optim import SGD, lr_scheduler
from torch.utils.data import DataLoader, TensorDataset

from bflnode.fl.data.manifest import ModuleSpec
from bflnode.fl.data.samples import LabelledData, Shard, save_shard
from bflnode.fl.loaders.memory import load_memory
from bflnode.fl.models import inference, own_hooks
from bflnode.fl.models.own_network import own_network
from bflnode.fl.recipes.runner.adapter import Config
from bflnode.fl.recipes.runner.channel import Failure
from bflnode.fl.recipes.runner.module import ModuleRecipe
from bflnode.fl.serving.loaded_own_model import LoadedOwnModel
from bflnode.fl.tensors.bundles import bundled, unbundled
from bflnode.fl.tensors.weights import serialize

Y = torch.arange(40) % 2
X = torch.randn(40, 4, generator=torch.Generator().manual_seed(0)) + 4 * Y[:, None] - 2
IMAGES = X.view(-1, 1, 2, 2)
WORDS = [torch.full((2 + index % 5,), 1 + label) for index, label in enumerate(Y.tolist())]
IDS = pad_sequence(WORDS, batch_first=True)
EPOCHS, RATE = 4, 0.05


@pytest.fixture(autouse=True)
def _restored_determinism(monkeypatch):
    monkeypatch.setattr(inference, "_determinism", "error")


DEFAULT_METHOD = {"has_prior": True, "smooths_labels": True, "personalises": True}


class Task:
    """The requester describes the model. Each later call runs in a new recipe that has only this description."""

    def __init__(self, path, build=None, data=None, code=None, **names):
        self.code = code or SimpleNamespace(build_model=build, load_data=data and (lambda *_: data), **names)
        self.path, self.module = path, None
        description, self.weights = self.call("", {})
        self.module = json.loads(json.dumps(description["module"]))

    def call(self, function, tensors, number=1, size=8, **arguments):
        request = {"action": "describe", "data": self.path, "module": self.module, "arguments": arguments}
        config = Config(number, EPOCHS, size, RATE, 1, "cpu", self.path.parent, {}, rounds=3)
        function = function and f"bflnode.fl.{function}"
        return ModuleRecipe(self.code).answer(request | {"function": function}, tensors, config)

    def train(self, number=1, size=8):
        start = bundled({"start": self.weights})
        self.report, models = self.call(
            "train.own_site:run_round", start, number, size, settings=DEFAULT_METHOD, share=1, age=1
        )
        self.weights = unbundled(models)["trained"]
        return self.serve("assess") and self.call("train.own_site:evaluate_model", self.weights)[0]["metrics"]

    def serve(self, name, tensors=None, **arguments):
        return self.call(f"serving.own_calls:{name}", tensors or self.weights, counts=(), **arguments)[1]

    def delivered(self):
        spec = ModuleSpec.from_json(self.module)
        return LoadedOwnModel(own_network(self.code, spec=spec), spec, serialize(self.weights), "")


def mlp(outputs=2, *last):
    return nn.Sequential(nn.Linear(4, 8), nn.Tanh(), nn.Linear(8, outputs), *last)


def focal(outputs, targets):
    positive = outputs.squeeze(1).sigmoid()
    hit = torch.where(targets == 1, positive, 1 - positive)
    return (-((1 - hit) ** 2) * hit.log()).mean()


class TwoInputs(nn.Module):
    def __init__(self):
        super().__init__()
        self.head = nn.Linear(8, 2)

    def forward(self, image, row):
        return self.head(torch.cat([image.flatten(1), row], 1)).log_softmax(1), row


class Packed(nn.Module):
    def __init__(self):
        super().__init__()
        self.words, self.cell, self.head = nn.Embedding(3, 4, sparse=True), nn.GRU(4, 4), nn.Linear(4, 2)

    def forward(self, words, lengths):
        return self.head(self.cell(pack_padded_sequence(self.words(words), lengths))[1][0])


def sorted_batch(samples):
    words, labels = zip(*sorted(samples, key=lambda sample: -len(sample[0])), strict=True)
    return pad_sequence(words), torch.tensor(list(map(len, words))), torch.stack(labels)


class Siamese(nn.Module):
    def __init__(self):
        super().__init__()
        self.tower = mlp(3)

    def forward(self, first, second):
        return self.tower(first), self.tower(second)


class NextWord(nn.Module):
    def __init__(self):
        super().__init__()
        self.words, self.head = nn.Embedding(3, 4), nn.Linear(4, 3)

    def forward(self, words, targets=None):
        logits = self.head(self.words(words))
        return logits, None if targets is None else functional.cross_entropy(logits.mT, targets)


def assert_same_weights(task, model):
    torch.testing.assert_close(task.delivered().classifier.state_dict(), model.state_dict())


def two_domains(model, batch, *, is_target_first=False):
    inputs, labels = batch
    order = -1 if is_target_first else 1
    source, target = [model(one) for one in (inputs, -inputs)[::order]][::order]
    return functional.cross_entropy(source, labels) + 1e-6 * target.square().mean()


CLASSIFIERS = {
    "an unlabelled call last": (mlp, (X, Y), X, {"step": two_domains}),
    "an unlabelled call first": (mlp, (X, Y), X, {"step": partial(two_domains, is_target_first=True)}),
    "weights": (mlp, (X, Y), X, {"loss": nn.CrossEntropyLoss(torch.tensor([2.0, 1.0]))}),
    "one logit": (partial(mlp, 1), (X, Y), X, {"loss": focal}),
    "sigmoid": (partial(mlp, 1, nn.Sigmoid()), (X, Y[:, None].float()), X, {"loss": nn.BCELoss()}),
    "step": (mlp, (X, Y), X, {"step": lambda model, batch: functional.cross_entropy(model(batch[0]), batch[1])}),
    "two inputs": (TwoInputs, TensorDataset(IMAGES, X.double(), Y), (IMAGES, X), {}),
    "dict": (TwoInputs, [{"row": x, "image": x, "y": y, "id": "a"} for x, y in zip(X, Y, strict=True)], (X, X), {}),
    "lazy": (lambda: nn.Sequential(nn.LazyBatchNorm1d(), nn.LazyLinear(2)), (X, Y), X, {}),
    "weight norm": (lambda: nn.utils.weight_norm(nn.Linear(4, 2)), (X, Y), X, {}),
    "no linear": (lambda: nn.Sequential(nn.Conv2d(1, 2, 2), nn.Flatten()), (IMAGES, Y), IMAGES, {}),
}


def test_a_convolution_predicts_from_the_images_without_a_channel_axis_that_it_trained_on(tmp_path):
    grey = X.view(-1, 2, 2)
    stored = LabelledData(IMAGES.numpy(), Y.numpy(), ("no", "yes"))
    save_shard(path := tmp_path / "shard.npz", Shard(stored, stored))
    task = Task(path, lambda: nn.Sequential(nn.Conv2d(1, 4, 2), nn.Flatten(), nn.Linear(4, 2)))
    task.train()
    model = task.delivered()
    for inputs in (grey, grey.double().numpy(), list(grey.numpy()), IMAGES):
        assert model.predict_classes(inputs).tolist() == Y.tolist()
    torch.testing.assert_close(model(grey), model(IMAGES))


@pytest.mark.filterwarnings("ignore:.*weight_norm")
@pytest.mark.parametrize("name", CLASSIFIERS)
def test_a_classifier_has_accuracy_and_named_predictions_with_any_loss(tmp_path, name):
    build, data, inputs, hooks = CLASSIFIERS[name]
    task = Task(tmp_path, build, data, CLASSES=["no", "yes"], **hooks)
    assert task.train()["accuracy"] == task.report["post"]["metrics"]["accuracy"] == 1
    assert task.delivered().class_names == ("no", "yes")
    model = task.delivered()
    assert model.predict_classes(inputs).tolist() == Y.tolist()
    given = inputs.double().numpy() if isinstance(inputs, torch.Tensor) else inputs
    assert model.predict_labels(given).tolist() == [("no", "yes")[label] for label in Y]
    assert model.predict_proba(given).argmax(1).tolist() == Y.tolist()
    if "loss" in hooks:
        torch.testing.assert_close(model.predict(inputs), model(inputs))
    else:
        assert model.predict(inputs).tolist() == model.predict_labels(inputs).tolist()
    assert set(model.predict(inputs, threshold=0)) == {"yes"}
    sent = bundled({"model": task.weights, "samples": {"inputs": (IMAGES if inputs is IMAGES else X).numpy()}})
    if isinstance(inputs, tuple):
        with pytest.raises(Failure, match="whose input is one tensor"):
            task.serve("predict", sent)
    else:
        assert task.serve("predict", sent, as_classes=True)["outputs"].argmax(1).tolist() == Y.tolist()


def test_labels_follow_a_collate_that_sorts_by_length(tmp_path):
    assert Task(tmp_path, Packed, [*zip(WORDS, Y, strict=True)], collate=sorted_batch).train()["accuracy"] == 1


OTHERS = {
    "no target": (partial(mlp, 4), TensorDataset(X), {"loss": nn.MSELoss()}),
    "unused labels": (partial(mlp, 4), (X, Y), {"step": lambda net, batch: (net(batch[0]) - batch[0]).square().mean()}),
    "regression on 0 and 1": (partial(mlp, 1), (X, Y[:, None].float()), {"loss": nn.MSELoss()}),
    "siamese": (Siamese, (X, X.abs(), 2 * Y - 1), {"loss": nn.CosineEmbeddingLoss()}),
    "scripted": (lambda: torch.jit.script(mlp(4)), (X, X), {"loss": nn.MSELoss()}),
    "loss in forward": (NextWord, (IDS, IDS), {}),
    "view in the loss": (
        lambda: nn.Sequential(nn.Conv2d(1, 2, 1), nn.Conv2d(2, 2, 3, padding=1)),
        (IMAGES, IMAGES.repeat(1, 2, 1, 1)),
        {"loss": lambda outputs, masks: functional.mse_loss(outputs.view(-1), masks.view(-1))},
    ),
}


@pytest.mark.filterwarnings("ignore:.*torch.jit")
@pytest.mark.parametrize("name", OTHERS)
def test_other_models_learn_and_report_no_accuracy(tmp_path, name):
    if name == "scripted" and not hasattr(torch.jit, "script"):
        pytest.skip("this version of torch cannot script a module")
    build, data, hooks = OTHERS[name]
    task = Task(tmp_path, build, data, **hooks)
    metrics = task.train()
    assert list(metrics) == ["loss"]
    assert metrics["loss"] < 0.6 * task.report["received"]["metrics"]["loss"]


def test_a_step_gets_the_types_and_values_of_the_dataset(tmp_path):
    def step(model, batch):
        assert (batch["bytes"] == 200).all()
        assert (batch["bytes"].dtype, batch["mask"].dtype) == (torch.uint8, torch.bool)
        assert len(batch["name"]) == len(batch["mask"])
        return model(batch["bytes"] / 255).square().mean()

    Task(tmp_path, mlp, [{"bytes": np.full(4, 200, np.uint8), "mask": [True], "name": "a"}] * 9, step=step).train()


@pytest.mark.slow
@pytest.mark.parametrize("per_step", [False, True])
def test_three_rounds_equal_one_plain_loop_with_the_same_schedule(tmp_path, per_step):
    def optimiser(parameters, config):
        sgd = SGD(parameters, config.learning_rate, weight_decay=0.1)
        return sgd, lr_scheduler.CosineAnnealingLR(sgd, config.total_steps if per_step else config.total_epochs)

    inputs, labels = X[:1].repeat(16, 1), Y[:1].repeat(16)  # the order cannot matter, and a prior would stop learning
    task = Task(tmp_path, mlp, (inputs, labels), loss=functional.cross_entropy, optimiser=optimiser)
    model = task.delivered().classifier
    sgd, schedule = optimiser(model.parameters(), SimpleNamespace(learning_rate=RATE, total_steps=24, total_epochs=12))
    for step in range(24):
        sgd.zero_grad()
        functional.cross_entropy(model(inputs), labels).backward()
        sgd.step()
        if per_step or step % 2:
            schedule.step()
    for number in (1, 2, 3):
        task.train(number)
    assert_same_weights(task, model)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("is_manual", [False, True])
def test_a_lightning_module_gets_the_weights_of_its_trainer(tmp_path, capsys, is_manual):
    import lightning

    class Lit(lightning.LightningModule):
        def __init__(self, rate=0.1):
            super().__init__()
            self.save_hyperparameters()
            self.net, self.automatic_optimization = mlp(), not is_manual

        def training_step(self, batch, index):
            loss = functional.cross_entropy(self.net(batch[0].flatten(1)), batch[1]) / (1 + self.current_epoch)
            self.log("epoch", self.current_epoch, prog_bar=True)
            if not is_manual:
                return {"loss": loss}
            with self.toggled_optimizer(optimiser := self.optimizers()):
                self.manual_backward(loss)
                optimiser.step()
                optimiser.zero_grad()
            return None

        def on_train_epoch_end(self):
            if is_manual:
                self.lr_schedulers().step()

        def configure_optimizers(self):
            sgd = SGD(self.parameters(), self.hparams.rate)
            return [sgd], [lr_scheduler.StepLR(sgd, 3, 0.5)]

    task = Task(tmp_path, Lit, (IMAGES, Y))
    warnings = capsys.readouterr().err
    assert "methods of the model: on_train_epoch_end\n" in warnings
    assert "learning_rate has no effect" in warnings
    model = task.delivered().classifier.train()
    trainer = lightning.Trainer(max_epochs=2 * EPOCHS, barebones=True, accelerator="cpu", default_root_dir=tmp_path)
    trainer.fit(model, DataLoader(TensorDataset(IMAGES, Y), 40))
    task.train(1, size=40)
    assert task.train(2, size=40)["accuracy"] > 0.8
    assert task.report["training"]["metrics"]["epoch"] == 2 * EPOCHS - 1
    assert_same_weights(task, model)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
def test_peft_loads_the_result_and_reproduces_its_loss(tmp_path):
    import peft
    import transformers

    def bert():
        torch.manual_seed(0)
        sizes = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 1}
        return transformers.BertForSequenceClassification(
            transformers.BertConfig(vocab_size=3, initializer_range=0.3, **sizes)
        )

    inputs = {"input_ids": IDS, "attention_mask": (IDS > 0).long()}
    rows = [{name: one[index].tolist() for name, one in (inputs | {"label": Y}).items()} for index in range(40)]
    samples = list(map(transformers.BatchEncoding, rows))
    task = Task(tmp_path, lambda: peft.get_peft_model(bert(), peft.LoraConfig(task_type="SEQ_CLS")), samples)
    metrics = task.train()
    assert (len(task.weights), task.module["classes"], metrics["accuracy"]) == (6, 2, 1)
    task.delivered().classifier.save_pretrained(tmp_path)
    outputs = peft.PeftModel.from_pretrained(bert(), tmp_path)(**inputs, labels=Y)
    assert outputs.loss.item() == pytest.approx(metrics["loss"], abs=1e-5)
    torch.testing.assert_close(task.delivered()(**inputs), outputs.logits)
    with pytest.raises(Failure, match="whose input is one tensor"):
        task.serve("export", form="onnx", about={})


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "labels"), [("GPT2LMHeadModel", IDS), ("GPT2ForSequenceClassification", Y)])
def test_a_decoder_trains_with_its_own_loss(tmp_path, kind, labels):
    import transformers

    config = transformers.GPT2Config(vocab_size=3, n_embd=8, n_layer=1, n_head=1, n_positions=8, pad_token_id=0)
    samples = [{"input_ids": ids, "labels": label} for ids, label in zip(IDS, labels, strict=True)]
    task = Task(tmp_path, lambda: getattr(transformers, kind)(config), samples, optimiser=torch.optim.AdamW)
    metrics = task.train()
    assert metrics["loss"] < 0.8 * task.report["received"]["metrics"]["loss"]
    assert ("accuracy" in metrics) == (labels is Y)
    assert "lm_head.weight" not in task.weights
    assert task.delivered()(IDS, labels=labels).loss.item() == pytest.approx(metrics["loss"], abs=1e-5)


RELEASED = """
import torch
optimiser = "adam"
def step(values, edge): return (values > edge).float()
def collate(columns): return tuple(columns)
class Net(torch.nn.Linear):
    def forward(self, rows): return super().forward(step(rows, 0))
def build_model(): return Net(4, 2)
def load_data(path, split): return collate(DATA)
"""


def test_helpers_with_the_names_of_hooks_stay_helpers(tmp_path, capsys):
    code = ModuleType("recipe")
    code.DATA = [X, Y]
    exec(RELEASED, vars(code))  # noqa: S102
    assert Task(tmp_path, code=code).train()["accuracy"] > 0.9
    assert "HOOKS = ['step']" in capsys.readouterr().err


SELF_REFERRING = """
import torch
def step(values, edge): return (values > edge).float()
def collate(samples): return samples
class Net(torch.nn.Module):
    def __init__(self): super(Net, self).__init__()
    def forward(self, rows): return step(rows, 0)
def build_model(): return Net()
"""


def test_the_search_for_helpers_reads_a_class_that_names_itself_once(monkeypatch):
    code, read = ModuleType("recipe"), []
    exec(SELF_REFERRING, vars(code))  # noqa: S102

    def instructions(function):
        assert function not in read, "the search would never end"
        read.append(function)
        return dis.get_instructions(function)

    monkeypatch.setattr(own_hooks, "dis", SimpleNamespace(get_instructions=instructions))
    assert own_hooks.find_hooks(code, code.build_model()) == ("collate",)


def test_a_task_that_was_published_without_hooks_uses_none(tmp_path):
    task = Task(tmp_path, mlp, (X, Y))
    task.code.step = lambda model, batch: 1 / 0
    assert task.train()["accuracy"] == 1


def stored(path, inputs, labels):
    save_shard(path, load_memory((inputs, labels)))
    return path


def test_a_site_that_lacks_a_class_numbers_its_labels_as_the_task_does(tmp_path):
    def site(*names):
        return stored(tmp_path / f"{names[0]}.npz", X, np.resize(names, 40))

    task = Task(site("ant", "bee", "cat"), partial(mlp, 3), loss=nn.CrossEntropyLoss())
    task.path = site("bee", "cat")
    task.train()
    assert task.delivered().predict_classes(X).tolist() == (Y + 1).tolist()
    task.path = site("cat", "dog")
    with pytest.raises(Failure, match="has the class 'dog'"):
        task.train()


@pytest.mark.parametrize(
    ("last", "loss"),
    [
        (nn.Identity(), nn.CrossEntropyLoss(label_smoothing=0.1)),
        (nn.LogSoftmax(1), functional.nll_loss),
        (nn.Identity(), lambda outputs, labels: (outputs - functional.one_hot(labels, 3)).square().mean()),
    ],
)
def test_an_own_loss_also_trains_the_absent_classes(tmp_path, last, loss):
    task = Task(tmp_path, partial(mlp, 3, last), (X, Y), loss=loss, optimiser=SGD)
    settings = {"has_prior": True, "personalises": True}
    start = bundled({"start": task.weights})
    report, models = task.call("train.own_site:run_round", start, settings=settings, share=1, age=1)
    before = task.weights["2.weight"][2]
    sent, personal = (unbundled(models)[name]["2.weight"][2] for name in ("trained", "personal"))
    assert not np.allclose(sent, before, atol=1e-6)
    assert np.array_equal(sent, personal)
    assert report["post"]["metrics"]["accuracy"] > 0.9


def convolution():
    return nn.Sequential(nn.Conv2d(1, 2, 2), nn.Flatten(), nn.Linear(2, 2))


@pytest.mark.parametrize(
    ("build", "inputs", "names", "shape", "warning"),
    [
        (mlp, X, {}, [4], ""),
        (partial(nn.LazyLinear, 2), X, {}, [4], ""),
        (mlp, X, {"collate": torch.utils.data.default_collate}, [], ""),
        (partial(mlp, 1, nn.Flatten(0)), X, {"loss": nn.BCEWithLogitsLoss()}, [4], ""),
        (partial(mlp, 1), X, {"loss": focal}, [4], "give input_shape=(1, 1, 4)"),
        (partial(mlp, 1), X, {"loss": focal, "INPUT_SHAPE": (1, 1, 4)}, [], ""),
        (convolution, IMAGES[:, 0], {}, [], "receives them as (1, 2, 2)"),
    ],
)
def test_arrays_have_the_users_shape_unless_the_model_needs_four_axes(
    tmp_path, capsys, build, inputs, names, shape, warning
):
    task = Task(stored(tmp_path / "data.npz", inputs, Y.float()), build, **names)
    said = capsys.readouterr().err
    assert (task.module["sample_shape"], bool(said), warning in said) == (shape, bool(warning), True)
    assert task.train().get("accuracy") == (None if "INPUT_SHAPE" in names else 1)


class Slope(nn.Sequential):
    def forward(self, rows):
        return torch.autograd.grad(super().forward(rows).sum(), rows, create_graph=True)[0]


def slope_step(model, batch):
    return functional.mse_loss(model(batch[0]), batch[1])


@pytest.mark.parametrize(
    ("is_marked", "hooks"),
    [
        (True, {"step": slope_step}),
        (True, {"loss": functional.mse_loss}),
        (False, {"step": lambda model, batch: slope_step(model, [batch[0].requires_grad_(), batch[1]])}),
    ],
)
def test_a_loss_may_differentiate_with_respect_to_the_inputs(tmp_path, is_marked, hooks):
    data = TensorDataset(X.clone().requires_grad_(is_marked), X / 4)
    task = Task(tmp_path, lambda: Slope(*mlp(1)), data, **hooks)
    loss = task.train()["loss"]
    assert loss < task.report["received"]["metrics"]["loss"]
    assert loss == pytest.approx(functional.mse_loss(task.delivered().predict(X), X / 4).item(), rel=1e-5)


def test_an_ordinary_step_is_evaluated_without_a_graph(tmp_path):
    graphs = set()

    def step(model, batch):
        graphs.add((model.training, torch.is_grad_enabled()))
        return slope_step(model, batch)

    Task(tmp_path, partial(mlp, 4), (X, X), step=step).train()
    assert {has_graph for is_training, has_graph in graphs if not is_training} == {False}


def test_lbfgs_trains_as_in_plain_pytorch(tmp_path):
    def build():
        return nn.Sequential(nn.Conv2d(2, 4, (2, 1)), nn.Flatten())

    data, lbfgs = (X.view(-1, 2, 2, 1), X.sin()), partial(torch.optim.LBFGS, max_iter=3)
    task = Task(tmp_path, build, data, step=slope_step, optimiser=lbfgs)
    plain = build()
    plain.load_state_dict({name: torch.tensor(one) for name, one in task.weights.items()})
    optimiser = lbfgs(plain.parameters(), lr=RATE)

    def closure():
        optimiser.zero_grad()
        (loss := slope_step(plain, data)).backward()
        return loss.detach()

    losses = [optimiser.step(closure).item() for _ in range(EPOCHS)]
    task.train(size=len(X))
    assert task.report["training"]["metrics"]["loss"] == pytest.approx(losses[-1], rel=1e-3)
    for name, expected in plain.state_dict().items():
        np.testing.assert_allclose(task.weights[name], expected, atol=1e-4)


@pytest.mark.parametrize(("shift", "persistent", "warns"), [(1, True, True), (1, False, False), (0, True, False)])
def test_a_changing_mask_gets_a_warning_with_advice_that_works(tmp_path, capsys, shift, persistent, warns):
    def build():
        model = mlp(4, nn.BatchNorm1d(4))
        model.register_buffer("mask", torch.tensor([0.0, 1, 0, 1]), persistent=persistent)
        return model

    def step(model, batch):
        model.mask.copy_(model.mask.roll(shift))
        return slope_step(model, [batch[0] * model.mask, batch[1]])

    task = Task(tmp_path, build, (X, X), step=step)
    task.call("train.own_check:try_training", {})
    assert ("persistent=False" in capsys.readouterr().err) == warns
    task.train()
    assert ("mask" in task.weights) == persistent
