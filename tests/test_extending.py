"""The examples of docs/internals/extending.md, applied to a copy of the source and run on a real testnet."""

import csv
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.data.samples import load_shard
from bflnode.fl.tensors.weights import parse, read_table
from bflnode.node.workers.launcher_client import LAUNCHER_VARIABLE

ROOT = Path(__file__).parents[1]
PAGE = (ROOT / "docs/internals/extending.md").read_text(encoding="utf-8")
COMMANDS = [shlex.split(line) for line in re.findall(r"(?m)^\.venv/bin/bflnode (.+)", PAGE)]

REWARD = 20_000_000
HOME = ("--home", "net/node0")

EXPERIMENT = """
name = "both"
rounds = 2
clients = 4
seeds = [1]
data = { kind = "digits" }
training = { epochs = 4 }
task = { rule = "blend", pay = "samples", clusters = 2, similarity = "updates", screen = "off" }
methods = [
    { name = "blend", clusters = 2, similarity = "updates" },
    { name = "paa", clusters = 2, similarity = "updates" },
]
"""
"""Prototypes depend on each chain's own probe, so only updates give the task and the method the same clusters."""

GRACE = """
from dataclasses import replace

from bflnode.consensus.chain.task import Phase
from bflnode.node.studies.earlier_task import EarlierTask
from bflnode.node.tasks.assembly import assemble
from bflnode.node.tasks.builder import TaskInputs, toml_spelling
from bflnode.node.tasks.task_file import parse_settings
from bflnode.node.tasks.entry_points import PUBLISHED
from tests.consensus.harness import Harness
from tests.consensus.setups import SPECIFICATION, Setup

given = {"architecture": "mlp/1x8x8/10", "clusters": 1, "times": {"grace": 17}}
settings = parse_settings({"name": "t", "reward": 1, **given})
specification, terms = assemble(settings, TaskInputs(settings.architecture, 10, 1000, bytes(range(32))), PUBLISHED)
copy = EarlierTask(1, specification, terms, {}, 0, toml_spelling).settings({})
task = replace(SPECIFICATION, deadlines=specification.deadlines)
harness = Harness(Setup(actors=4, specifications=(task,), founding_terms=terms))
harness.register_all([100] * 4)
harness.play_to(Phase.REVEAL)
harness.block(*map(harness.reveal, range(3)))
print(copy["times"], harness.round.deadline_ms - harness.round.clock_ms)
"""
"""Prints the times in a copy of a task, and how long its round waits for the last of four clients."""

UNSUPPORTED = """
from bflnode.consensus.chain.edition import LATEST_EDITION, rules_of
from bflnode.consensus.chain.specification import unsupported_choice
from bflnode.consensus.chain.terms import unsupported_term
from bflnode.node.tasks.assembly import assemble
from bflnode.node.tasks.builder import TaskInputs
from bflnode.node.tasks.task_file import parse_settings
from bflnode.node.tasks.entry_points import PUBLISHED

rules = rules_of(LATEST_EDITION - 1)
for choice in {"rule": "blend", "similarity": "updates"}, {"pay": "samples"}, {"times": {"grace": 9}}:
    settings = parse_settings({"name": "t", "reward": 1, "architecture": "mlp/1x8x8/10", **choice})
    specification, terms = assemble(settings, TaskInputs(settings.architecture, 10, 1000, bytes(range(32))), PUBLISHED)
    print(unsupported_choice(specification, rules) or unsupported_term(terms, rules))
"""
"""Prints the field for which the previous edition's ledger rejects each example."""


def edited_files(page: str) -> dict[str, str]:
    """The text of each file after the page's `diff` blocks. The old lines of a change must occur exactly once."""
    files: dict[str, str] = {}
    for block in re.findall(r"(?ms)^```diff\n(.*?)^```", page):
        _, *parts = re.split(r"(?m)^\+\+\+ (\S+)\n", block)
        for name, changes in zip(parts[::2], parts[1::2], strict=True):
            if name not in files:
                files[name] = (ROOT / name).read_text(encoding="utf-8") if (ROOT / name).exists() else ""
            for change in re.split(r"(?m)^@@\n", changes):
                lines = change.splitlines()
                old, new = ("".join(f"\n{line[1:]}" for line in lines if line[:1] != other) + "\n" for other in "+-")
                text = f"\n{files[name]}"
                assert text.count(old) == 1, f"{name} has changed: correct this part of extending.md:\n{change}"
                files[name] = text.replace(old, new)[1:]
    return files


def copy_source(folder: Path) -> None:
    """Copy the packages under their installed names, and apply the page's changes."""
    shutil.copytree(ROOT / "package", folder / "bflnode")
    for package in ("consensus", "fl", "node", "storage"):
        shutil.copytree(ROOT / package, folder / "bflnode" / package)
    for name, text in edited_files(PAGE).items():
        (folder / "bflnode" / name).write_text(text, encoding="utf-8")


@dataclass(frozen=True, slots=True)
class Changed:
    """The changed program, with a working folder."""

    folder: Path

    def run(self, *arguments: str, code: int = 0) -> str:
        return self.python("-m", "bflnode.node.cli", *arguments, code=code)

    def python(self, *arguments: str, code: int = 0) -> str:
        path = os.pathsep.join(map(os.fspath, (self.folder / "source", ROOT)))
        environment = {**os.environ, "PYTHONPATH": path, "OMP_NUM_THREADS": "1"}
        environment.pop(LAUNCHER_VARIABLE, None)  # the tests' fork server has the unchanged source
        command = [sys.executable, "-P", *arguments]
        ended = subprocess.run(command, cwd=self.folder, env=environment, capture_output=True, text=True, check=False)
        assert ended.returncode == code, ended.stdout + ended.stderr
        return ended.stderr if code else ended.stdout

    def weights(self, blob: str) -> np.ndarray:
        content = (self.folder / "net/node0/data/blobs" / blob[:2] / blob).read_bytes()
        tensors = parse(content, read_table(content))
        return np.concatenate([tensor.ravel() for tensor in tensors.values()]).astype(np.float64)


def check_outputs(changed: Changed, found: dict) -> None:
    sent = {client["account"]: changed.weights(client["model"]) for client in found["clients"]}
    overall = np.mean(list(sent.values()), axis=0)
    assert len(found["clusters"]) == 2
    for cluster in found["clusters"]:
        own = np.mean([sent[account] for account in cluster["members"]], axis=0)
        assert np.abs(own - overall).max() > 1e-3
        np.testing.assert_allclose(changed.weights(cluster["output"]), 0.7 * own + 0.3 * overall, rtol=0, atol=1e-6)


def expected_pay(found: dict) -> dict[str, int]:
    samples = {client["account"]: client["samples"] for client in found["clients"]}
    assert len(set(samples.values())) == 4
    return {account: 19_000_000 * count // sum(samples.values()) for account, count in samples.items()}


@pytest.fixture
def changed(short_path: Path) -> Changed:
    copy_source(short_path / "source")
    return Changed(short_path)


def test_the_examples_fit_the_source() -> None:
    files = edited_files(PAGE)

    assert {"fl/aggregate/blend.py", "consensus/economy/round_pay.py", "node/workers/coverage.py"} <= files.keys()
    for name, text in files.items():
        compile(text, name, "exec")


@pytest.mark.slow
def test_a_testnet_of_the_changed_source_runs_the_examples(changed: Changed) -> None:
    testnet, audit, explain, show = COMMANDS
    # Screening may clip an update, and the outputs would then differ from the plain means.
    shorter = [*testnet]
    shorter[shorter.index("--rounds") + 1] = "2"
    report = json.loads(changed.run(*shorter, "--set", "screen=off", "--no-control", "--json"))

    assert [check["ok"] for check in report["checks"]] == [True] * 6
    found = json.loads(changed.run("round", "--round", "1", *HOME, "--json"))
    check_outputs(changed, found)
    due = expected_pay(found)
    for line in report["rounds"]:
        assert sorted(payment["net"] for payment in line["payments"]) == sorted(due.values())
        assert line["aggregator_income"] == REWARD - sum(due.values())

    audited = json.loads(changed.run(*audit, "--json"))
    assert (audited["is_valid"], audited["payouts"], audited["unchecked"]) == (True, 2, [])
    assert audited["tasks"][0]["clients"] == 2 * sum(due.values())

    explained = json.loads(changed.run(*explain, "--json"))
    own = due[explained["client"]]
    assert (explained["pay"], explained["net"], explained["matches_formula"]) == ("samples", own, True)
    assert (explained["derivation"], explained["kappa"]) == ([], None)
    assert explained["explanation"][0] == (
        f"The pay rule samples divided 20.000000 tokens among 4 clients: the net payout is {own / 10**6:.6f} tokens."
    )

    task, text = json.loads(changed.run(*show, "--json")), " ".join(changed.run(*show).split())
    classes = len(np.unique(load_shard(changed.folder / "net/node0/data/shard.npz").train.labels))
    assert task["terms"]["grace_ms"] == 90_000
    assert [(one["kind"], one["is_private"]) for one in task["findings"]] == [("missing-classes", True)]
    assert f"was trained without some classes: the data has {classes} of 10." in text

    assert "20 tokens per round, by the pay rule samples" in text
    assert "20 tokens by the pay rule samples" in changed.run("round", "--round", "1", "--full", *HOME)
    assert "does not depend on samples" not in " ".join(changed.run("reward", "show", *HOME).split())


@pytest.mark.slow
def test_an_experiment_runs_both_examples_and_the_method_learns_like_the_task(changed: Changed) -> None:
    (changed.folder / "both.toml").write_text(EXPERIMENT)

    changed.run("experiment", "run", "both.toml")

    rounds, payouts = (
        list(csv.DictReader((changed.folder / "both" / name).read_text().splitlines()))
        for name in ("rounds.csv", "payouts.csv")
    )
    losses = {row["method"]: row["loss"] for row in rounds if row["round"] == "2"}
    assert losses["task"] == losses["blend"] != losses["paa"]
    paid = [int(row["net"]) for row in payouts if (row["method"], row["round"]) == ("task", "1")]
    assert len(set(paid)) == 4
    assert 0 <= 19_000_000 - sum(paid) < 4


@pytest.mark.slow
def test_the_new_setting_is_copied_with_its_task_and_takes_effect(changed: Changed) -> None:
    assert changed.python("-c", GRACE) == "{'grace': 17} 17000\n"


@pytest.mark.slow
def test_a_released_edition_refuses_the_examples(changed: Changed) -> None:
    assert changed.python("-c", UNSUPPORTED).split() == ["rule", "pay", "grace_ms"]
