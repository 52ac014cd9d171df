"""A request is paid once, whatever is derived from it. Another argument or file is another request."""

from contextlib import suppress
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.data.samples import LabelledData, Shard, save_shard
from bflnode.node.actions.publishing import drafting, publish
from bflnode.node.cli.training import publish_settings
from bflnode.node.studies import study, training_request
from bflnode.node.studies.repeats import matching
from bflnode.node.studies.repeats.identity import request_identity, with_contents
from bflnode.node.studies.sites import Sites
from bflnode.node.support.formatting import moment
from bflnode.node.tasks.builder import with_network_defaults
from bflnode.node.tasks.task_file import nest
from bflnode.studies import PublicationError, SettingsError, connect
from tests.installation import ROOT
from tests.node.command_line import read, run
from tests.node.paying import cancel_all, other_defaults, paying_home, published, unconfirmed, with_default
from tests.node.studies.capture.test_recipe_source import notebook

pytestmark = pytest.mark.slow

PUBLISH = ("task", "publish", "--name", "study", "--set", "architecture=linear/1x8x8/10", "--yes")

DICTIONARY = ROOT / "examples/colon/dictionary.toml"


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    with paying_home(tmp_path_factory.mktemp("p"), tokens=100) as home:
        yield home


@pytest.fixture(autouse=True)
def paid(home, tmp_path, monkeypatch):
    """The tasks that the test has paid for so far."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BFLNODE_HOME", str(home.root))
    before = len(published(home))
    yield lambda: published(home)[before:]
    cancel_all(home)
    for file in home.root.glob("data/unconfirmed/*"):
        file.unlink()


@pytest.fixture
def lines():
    return []


@pytest.fixture
def node(home, lines):
    return connect(home.root, report=lines.append)


def with_four_sites(settings, _counts):
    return with_network_defaults(settings, {"members": 4, "sites": 4, "active_sites": 4})


def update(monkeypatch):
    """Changes the version, the members, and the defaults that the front ends apply themselves."""
    monkeypatch.setattr(matching, "version", lambda _: "99")
    monkeypatch.setattr(drafting, "with_network_defaults", with_four_sites)
    monkeypatch.setattr(training_request, "default_model", lambda *_, **__: "linear/1x8x8/10")
    for module in (publish_settings, training_request, study):
        monkeypatch.setattr(module, "DEFAULT_REWARD", 0.02)


def samples(seed):
    return np.random.default_rng(seed).integers(0, 256, (40, 1, 8, 8), np.uint8), np.arange(40) % 10


def save_samples(file, seed):
    data = LabelledData(*samples(seed), tuple(map(str, range(10))))
    save_shard(Path(file), Shard(data, data))


def test_an_unconfirmed_command_is_resumed_under_every_other_default(paid, monkeypatch):
    with unconfirmed():
        run(*PUBLISH)
    update(monkeypatch)
    resumed = []
    for key, value in other_defaults():
        with with_default(key, value), unconfirmed():
            resumed += [key] * ("resuming it" in run(*PUBLISH).stderr)  # the other values conflict with the model
        assert len(paid()) == 1, key

    assert {"seed", "rounds", "clusters", "training.learning_rate", "compression"} <= set(resumed)
    last = run(*PUBLISH)
    assert "would differ in: reward, participants" in last.stderr
    assert (last.exit_code, len(paid())) == (0, 1)
    assert read(*PUBLISH)["id"] == paid()[1]


@pytest.mark.parametrize(
    ("call", "changed"),
    [
        (lambda node: node.train(), {"seed", "rounds", "clusters", "training.learning_rate"}),
        (lambda node: node.study("colon", DICTIONARY, participants=3).linear("age ~ sex"), {"errors", "site_effects"}),
    ],
    ids=["training", "analysis"],
)
def test_an_interrupted_call_returns_its_task_under_every_other_default(node, paid, monkeypatch, call, changed):
    with unconfirmed():
        call(node)
    update(monkeypatch)
    returned = {}
    for key, value in other_defaults():
        with with_default(key, value), suppress(SettingsError):  # the value conflicts with the task
            returned[key] = call(node).id

    assert changed <= returned.keys()
    assert list(set(returned.values())) == paid()


def test_a_testnets_defaults_are_not_the_callers_arguments(node, lines, paid, monkeypatch):
    first = node.train("linear", name="sites")
    monkeypatch.setattr(Sites, "defaults", nest({"participants": 7, "training.epochs": 2}))
    assert [node.train("linear", name="sites").id] == [first.id] == paid()
    assert f"It was paid for at {moment(read('tx', first.id)['time_ms'])}." in " ".join(lines)


def test_an_interrupt_while_validators_accept_the_task_leaves_it_unconfirmed(paid, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(publish, "wait_for_acceptance", interrupt)
        assert run(*PUBLISH).exit_code != 0
    new, resumed = read(*PUBLISH, "--new"), run(*PUBLISH).stdout
    assert ([new["id"]], new["is_resumed"]) == (paid()[1:], False)
    assert (paid()[0][:8] in resumed, "This is the earlier payment, sent at 20" in resumed) == (True, True)


def test_a_command_with_another_argument_or_file_publishes_anew_but_a_moved_file_does_not(paid):
    valued = (*PUBLISH, "--set", "pay=shapley", "--set")
    save_samples("first.npz", 0)
    with unconfirmed():
        run(*valued, "validation=first.npz")
    Path("first.npz").rename("moved.npz")
    save_samples("first.npz", 1)

    other_file = read(*valued, "validation=first.npz")["id"]
    other_argument = read(*valued, "validation=moved.npz", "--set", "rounds=2")["id"]

    assert [read(*valued, "validation=moved.npz")["id"], other_file, other_argument] == paid()


def test_a_call_with_other_samples_publishes_anew(home, node, paid):
    def train(validation):
        return node.train("linear", pay="shapley", validation=validation).id

    tasks = [train(samples(0)), train(samples(1))]
    assert (train(samples(0)), tasks) == (tasks[0], paid())
    cancel_all(home)
    for seed in (2, 3):
        save_samples("held.npz", seed)
        tasks.append(train("held.npz"))
    assert (train("held.npz"), tasks) == (tasks[3], paid())


def test_an_interrupted_call_whose_task_was_cancelled_publishes_anew(home, node, paid):
    with unconfirmed():
        node.train("linear", name="cancelled")
    cancel_all(home)
    assert node.train("linear", name="cancelled").id == paid()[1]


CHECKPOINT = """
import os, torch

def build():
    model = torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, 10))
    torch.nn.init.constant_(model[1].bias, os.path.getsize({path!r}))
    return model
"""


def test_other_initial_weights_publish_anew_unless_the_version_has_changed(node, paid, lines, tmp_path, monkeypatch):
    checkpoint = tmp_path / "checkpoint"
    build = notebook(CHECKPOINT.format(path=str(checkpoint)))["build"]

    def train(content):
        checkpoint.write_text(content)
        return node.train(build, name="own", sandbox_read=checkpoint).id

    first = train("a")
    update(monkeypatch)
    assert train("ab") == first
    assert any("keeps the initial weights" in line for line in lines)
    assert [first, train("abc")] == paid()


BASE = """
import os, torch

def build():
    base = torch.nn.Linear(64, 64).requires_grad_(False)
    base.bias.fill_(os.path.getsize({path!r}))
    return torch.nn.Sequential(torch.nn.Flatten(), base, torch.nn.Linear(64, 10))
"""


@pytest.mark.slow
def test_another_base_model_publishes_anew(node, paid, tmp_path):
    checkpoint = tmp_path / "checkpoint"
    build, tasks = notebook(BASE.format(path=str(checkpoint)))["build"], []
    for content in ("a", "ab"):
        checkpoint.write_text(content)
        tasks.append(node.train(build, name="own", sandbox_read=checkpoint).id)
    assert tasks == paid()


def test_a_call_that_the_log_lacks_is_refused_unless_it_equals_its_task(node, home, paid, monkeypatch):
    named, unnamed = node.train("linear", name="lost"), node.train("mlp")
    next(home.root.rglob("requests.jsonl")).unlink()  # as after a restore
    assert node.train("linear", name="lost").id == named.id
    next(home.root.rglob("requests.jsonl")).unlink()
    update(monkeypatch)

    for call, task in ((("linear", "lost"), named), (("mlp", None), unnamed), ((None, None), unnamed)):
        with pytest.raises(PublicationError, match=rf"`training\({task.number}\)` opens that task.*`name=`"):
            node.train(call[0], name=call[1])

    assert paid() == [named.id, unnamed.id]
    assert [named.id, unnamed.id, node.train("linear").id] == paid()


def test_the_name_of_a_founding_task_is_no_reason_to_refuse(node, paid):
    assert [node.train("linear", name=node.training(0).name).id] == paid()


def test_a_call_says_that_it_replaces_its_cancelled_task(node, paid, lines):
    (first := node.train("linear", name="twice")).cancel()

    assert [first.id, node.train("linear", name="twice").id] == paid()
    assert sum(f"task {first.number} (twice) was cancelled, so it needs a new task" in line for line in lines) == 1


def test_an_identity_is_the_same_in_every_version(tmp_path):
    (tmp_path / "images/cat").mkdir(parents=True)
    for name in ("images/cat/1.png", "images/.DS_Store", "model.safetensors"):
        (tmp_path / name).write_text(name)
    (tmp_path / "images/loop").symlink_to(tmp_path / "images")
    given = {"probe": "images", "initial": "model.safetensors", "validation": ([[0.5]], [1]), "training": {"epochs": 2}}

    assert (
        request_identity(with_contents(given, tmp_path))
        == "69e652c75ab34d33e25a19215ae528e838553c3ff02f599ceceb9b18c2820ce8"
    )
