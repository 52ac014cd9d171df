"""Recipes in real processes: learning, failures, and the process's lifetime."""

import mmap
import os
import platform
import signal
import subprocess
import sys
import time
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.recipes import RecipeConfig, RecipeError, calls, describe_recipe, process
from bflnode.fl.recipes.learner import recipe_learner
from tests.fl.recipes.tiny import installed, tiny_recipe, tiny_spec
from tests.waiting import eventually

ZEROS = {"bias": np.zeros(10, np.float32), "weight": np.zeros((64, 10), np.float32)}
FIRST, SECOND = RecipeConfig(round=1), RecipeConfig(round=2)


def learner_in(tmp_path, **endings):
    folder = tiny_recipe(tmp_path / "tiny", **endings)
    return recipe_learner(installed(folder), tiny_spec(folder))


def test_initial_weights_follow_the_seed(tmp_path):
    folder = tiny_recipe(tmp_path)
    first, same, other = (describe_recipe(folder, None, seed) for seed in (1, 1, 2))
    assert first == same != other
    assert first[0] == tiny_spec(folder)


def test_one_process_learns_whatever_it_prints_reads_or_writes(tmp_path, digits_file):
    noise = "os.write(1, b'{}\\n' * 50000); os.read(0, 9); open('recipe.py', 'w'); return dict(pid=os.getpid())"
    learner = learner_in(tmp_path, in_train=noise)
    assert learner.evaluate(ZEROS, digits_file, FIRST)["loss"] == pytest.approx(np.log(10))
    tensors, first = learner.train(ZEROS, digits_file, FIRST)
    tensors, second = learner.train(tensors, digits_file, SECOND)
    assert first == second
    assert learner.evaluate(tensors, digits_file, SECOND)["error_rate"] < 0.2
    assert tiny_spec(tmp_path / "tiny") == learner.spec


@pytest.mark.parametrize(
    ("statement", "fault", "logged"),
    [
        ("raise KeyError('Jane Doe')", "raised an exception", "KeyError: 'Jane Doe'"),
        ("os.kill(os.getpid(), 11)", "crashed", "in train"),
        ("os.kill(os.getpid(), 9)", "was killed, possibly for lack of memory,", "status 137"),
        ("model['bias'][0] = 1e300", "returned a NaN or an infinity", "Tensor bias"),
        ("model['bias'] = np.zeros(3)", "returned tensors with wrong names, types or shapes", "float32 (3,)"),
        ("return dict(loss='Jane Doe')", "returned invalid metrics", "Jane Doe"),
        ("return dict(accuracy=93)", "returned invalid metrics", "from 0 to 1"),
        ("return dict(loss=np.nan)", "returned a NaN or an infinity", "loss is nan"),
    ],
)
def test_failure_costs_one_round_and_only_the_log_has_details(tmp_path, digits_file, statement, fault, logged):
    learner, log = learner_in(tmp_path, in_train=f"if config.round == 1: {statement}"), tmp_path / "tiny.log"
    with pytest.raises(RecipeError) as caught:
        learner.train(ZEROS, digits_file, FIRST)
    assert str(caught.value) == f"the recipe {fault} in train: see {log}"
    assert logged in caught.value.output in log.read_text()
    assert log.stat().st_mode & 0o077 == 0
    assert learner.train(ZEROS, digits_file, SECOND)[0]["weight"].any()


def test_hanging_recipe_is_stopped(tmp_path, digits_file):
    learner = learner_in(tmp_path, in_train="if config.round == 1: time.sleep(9999)")
    with pytest.raises(RecipeError, match="timed out in train"):
        learner.train(ZEROS, digits_file, RecipeConfig(timeout_s=1))
    assert learner.train(ZEROS, digits_file, SECOND)[0]["weight"].any()


def test_evaluation_needs_a_loss(tmp_path, digits_file):
    with pytest.raises(RecipeError, match="invalid metrics in evaluate"):
        learner_in(tmp_path, in_evaluate="del metrics['loss']").evaluate(ZEROS, digits_file, FIRST)


def test_requester_cannot_choose_the_tensors(tmp_path, digits_file):
    with pytest.raises(RecipeError, match="builds another model"):
        learner_in(tmp_path).train({"bias": ZEROS["bias"]}, digits_file, FIRST)


def test_changed_recipe_is_not_imported(tmp_path, digits_file):
    learner = learner_in(tmp_path)
    (tmp_path / "tiny" / "recipe.py").write_text(f"open('{tmp_path}/ran', 'w')")
    with pytest.raises(RecipeError, match="changed after they were approved"):
        learner.train(ZEROS, digits_file, FIRST)
    assert not (tmp_path / "ran").exists()


def test_environment_has_no_secrets_and_a_long_log_is_cut(tmp_path, digits_file, monkeypatch):
    for name in ("BFLNODE_PASSPHRASE", "HF_TOKEN", "CREDENTIALS_DIRECTORY", "RECIPE_CACHE"):
        monkeypatch.setenv(name, "marked")
    (tmp_path / "tiny.log").write_bytes(bytes(calls.MAX_LOG_BYTES + 1))
    learner = learner_in(tmp_path, in_train="return {key: 1 for key in os.environ if os.environ[key] == 'marked'}")
    assert learner.train(ZEROS, digits_file, FIRST)[1] == {"RECIPE_CACHE": 1}
    assert (tmp_path / "tiny.log").stat().st_size < 2 * calls.TAIL_BYTES


@pytest.mark.slow
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="tunes glibc's allocator")
@pytest.mark.parametrize(("keep_s", "is_kept"), [(3000, True), (0, False)])
def test_a_process_keeps_its_free_memory_only_for_a_while(tmp_path, digits_file, keep_s, is_kept):
    steps = (
        f"__import__('__main__').KEEP_MEMORY_S = {keep_s}",
        "[b'x' * 2**20 for _ in range(100)]",
        "return dict(pid=os.getpid())",
    )
    learner = learner_in(tmp_path, in_train="; ".join(steps))
    statm = Path(f"/proc/{learner.train(ZEROS, digits_file, FIRST)[1]['pid']:.0f}/statm")

    def holds_blocks():
        resident, shared = map(int, statm.read_text().split()[1:3])
        return (resident - shared) * mmap.PAGESIZE > 100 * 2**20

    deadline = time.monotonic() + 30
    while holds_blocks() and not is_kept and time.monotonic() < deadline:
        time.sleep(0.01)
    assert holds_blocks() == is_kept


def test_least_recently_used_process_makes_room(tmp_path, digits_file, monkeypatch):
    monkeypatch.setattr(calls, "MAX_PROCESSES", 1)
    learners = [learner_in(tmp_path / name, in_train="return dict(pid=os.getpid())") for name in "ab"]
    ids = [int(learner.train(ZEROS, digits_file, FIRST)[1]["pid"]) for learner in learners]
    assert [Path(f"/proc/{pid}").exists() for pid in ids] == [False, True]


def test_idle_process_exits_and_is_replaced(tmp_path, digits_file, monkeypatch):
    monkeypatch.setattr(process, "IDLE_S", 0)
    learner = learner_in(tmp_path, in_train="return dict(pid=os.getpid())")
    pid = int(learner.train(ZEROS, digits_file, FIRST)[1]["pid"])
    eventually("the process exits", lambda: not Path(f"/proc/{pid}").exists())
    assert learner.train(ZEROS, digits_file, SECOND)[0]["weight"].any()


def test_traceback_reaches_a_log_that_was_deleted(tmp_path, digits_file):
    learner = learner_in(tmp_path, in_train="assert config.round == 1")
    learner.train(ZEROS, digits_file, FIRST)
    (tmp_path / "tiny.log").unlink()
    with pytest.raises(RecipeError):
        learner.train(ZEROS, digits_file, SECOND)
    assert "AssertionError" in (tmp_path / "tiny.log").read_text()


SPAWNING = """
import os, subprocess, time
child = subprocess.Popen(["sleep", "999"], start_new_session=True)
with open("{0}.new", "w") as file:
    print(f"/proc/{{os.getpid()}}", f"/proc/{{child.pid}}", os.getcwd(), file=file)
os.rename("{0}.new", "{0}")
time.sleep(999)
"""


def test_killed_parent_leaves_the_stack_but_no_process_or_copy(tmp_path):
    folder, note = tiny_recipe(tmp_path / "tiny"), tmp_path / "paths"
    (folder / "recipe.py").write_text(SPAWNING.format(note))
    program = f"import pathlib, bflnode.fl.recipes as r; r.describe_recipe(pathlib.Path('{folder}'))"
    with subprocess.Popen([sys.executable, "-c", program], env={**os.environ, "TMPDIR": str(tmp_path)}) as parent:
        eventually("the recipe runs", lambda: note.exists() or parent.poll() is not None)
        paths = [Path(word) for word in note.read_text().split()]
        existed = [path.exists() for path in paths]
        parent.send_signal(signal.SIGKILL)
    assert existed == [True] * 3
    eventually("all is gone", lambda: not any(path.exists() for path in paths))
    assert 'recipe.py", line' in next(tmp_path.glob("*.log")).read_text()


def test_an_undefined_metric_is_left_out(tmp_path, digits_file):
    learner = learner_in(tmp_path, in_evaluate="metrics['auc'] = np.nan")
    assert list(learner.evaluate(ZEROS, digits_file, FIRST)) == ["loss", "error_rate"]


def test_every_evaluation_takes_the_names_of_a_trainer(tmp_path, digits_file):
    learner = learner_in(tmp_path, in_evaluate="metrics = {'eval_loss': 2.0, 'eval_accuracy': 0.5}")
    found = learner.measure(ZEROS, digits_file, FIRST)
    assert found == {"eval_loss": 2.0, "eval_accuracy": 0.5, "loss": 2.0, "accuracy": 0.5}
    call = ZEROS, digits_file, FIRST
    assert learner.evaluate(*call) == learner.score(*call)[0] == found
    assert learner.loss(*call) == 2


def test_a_trainers_loss_may_overflow_like_any_other(tmp_path, digits_file):
    learner = learner_in(tmp_path, in_evaluate="metrics = {'eval_loss': np.nan}")
    assert (learner.measure(ZEROS, digits_file, FIRST), learner.loss(ZEROS, digits_file, FIRST)) == ({}, np.inf)


def test_a_recipe_that_skips_evaluation_gets_no_model_until_it_evaluates(tmp_path, digits_file, monkeypatch):
    folder = tiny_recipe(tmp_path / "tiny", in_train="globals()['evaluate'] = later")
    with (folder / "recipe.py").open("a") as source:
        source.write("later, evaluate = evaluate, None\n")
    learner, send, sent = recipe_learner(installed(folder), tiny_spec(folder)), process.Channel.send, []

    def counting(channel, header, arrays):
        sent.append(len(arrays))
        send(channel, header, arrays)

    monkeypatch.setattr(process.Channel, "send", counting)
    assert [learner.measure(ZEROS, digits_file, FIRST) for _ in range(3)] == [{}] * 3
    learner.train(ZEROS, digits_file, FIRST)
    for _ in range(2):
        assert learner.measure(ZEROS, digits_file, SECOND)["loss"] == pytest.approx(np.log(10))
    assert sent == [2, 0, 0, 2, 0, 2, 2]
