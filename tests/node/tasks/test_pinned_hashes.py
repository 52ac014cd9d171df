"""Settings in their released spellings give the same bytes as in the releases, at every entry point."""

import json
from dataclasses import replace
from hashlib import sha256
from pathlib import Path

import pytest

from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.codec.types import Hash
from bflnode.fl.simulation.population import make_population
from bflnode.node.experiments.classifier_run import Run
from bflnode.node.experiments.file import parse_experiment
from bflnode.node.experiments.pool import SamePool
from bflnode.node.experiments.run import make_configured_method, population_options, read_data
from bflnode.node.experiments.store import make_folder
from bflnode.node.founding.genesis import found
from bflnode.node.tasks.publish import build_draft
from bflnode.node.tasks.task_file import read_order
from bflnode.node.testnets.folder import load_testnet
from tests.node.command_line import run
from tests.node.founding.founders import NETWORK, SCHEMA, TABLES, agreement, member


def digest(*parts: bytes) -> str:
    return sha256(b"".join(parts)).hexdigest()[:16]


@pytest.mark.parametrize(
    ("text", "pinned"),
    [
        ('architecture = "mlp/1x2x2/2"', "eb328e19baa7fa03"),
        ('architecture = "mlp/1x2x2/2"\nepsilon = 1\nparticipants = 30\n[times]\ntraining = 9', "11443b58a5960f03"),
        (SCHEMA, "e94e3466507a481e"),
    ],
)
def test_task_file(tmp_path: Path, text: str, pinned: str) -> None:
    (tmp_path / "task.toml").write_text(f'name = "pinned"\nreward = 0.3\n{text}')
    assert digest(build_draft(read_order(tmp_path / "task.toml"), tmp_path).body.to_bytes()) == pinned


@pytest.mark.parametrize(
    ("text", "pinned"),
    [
        (NETWORK, "ecaf63f72b93a519"),
        (TABLES, "f4fbbca886ebca81"),
        (f'{NETWORK}epsilon = 3\nelection = "race"', "16e56dbc94f21d25"),
    ],
)
def test_agreement_and_genesis(tmp_path: Path, text: str, pinned: str) -> None:
    agreed = agreement(tmp_path, text)
    founded = found(agreed, [member(agreed.hash, name) for name in agreed.network.founders], edition=3)
    assert digest(agreed.hash, agreed.task.body.to_bytes(), founded.genesis.chain_id) == pinned


@pytest.mark.parametrize(
    ("flags", "pinned"),
    [
        ("--edition 3", "3df3295c03ff55bc"),
        (
            "--edition 1 --rule paa --probe-mode aggregator --weighting samples --psi 8 --seed 4 --epochs 5",
            "84b992048f4ad021",
        ),
        ("--edition 3 --combination krum --hostile 0.3 --momentum 0 --learning-rate 0.02", "24d6ef58ed4571ba"),
        ("--edition 2 --pay shapley --consensus race --similarity prototypes --min-clients 1", "ae476003baff4aa4"),
    ],
)
def test_testnet_task_and_stored_options(tmp_path: Path, flags: str, pinned: str) -> None:
    assert run("testnet", "init", "-v", 2, "-o", tmp_path / "net", *flags.split()).exit_code == 0
    (task,) = load_testnet(tmp_path / "net").homes[0].load_genesis().tasks
    specification, terms = task.specification, b""
    if task.terms is not None:  # the validation set is sealed with a random key
        specification = replace(specification, validation_set=NO_BLOB)
        terms = replace(task.terms, seal=Hash(bytes(32))).to_bytes()
    stored = json.loads((tmp_path / "net" / "testnet.json").read_text())["options"]
    assert digest(specification.to_bytes(), terms, json.dumps(stored).encode()) == pinned


@pytest.mark.parametrize(
    ("text", "pinned"),
    [
        ('methods = [{name = "paa"}]\narchitecture = "linear/1x8x8/10"', "250fd3988ffdfa5f"),
        (
            'methods = [{name = "prior-rows"}]\nrobust.name = "median"\nchain.rho = 3\nsample = 2',
            "a4bedf2cf3533170",
        ),
    ],
)
def test_experiment_head_before_training(tmp_path: Path, text: str, pinned: str) -> None:
    content, file = f'edition = 4\nname = "pinned"\nclients = 3\n{text}'.encode(), tmp_path / "file.toml"
    folder = make_folder(tmp_path / "out", file, parse_experiment(content, file), content)
    (plan,) = folder.plans
    population = make_population(read_data(folder), population_options(folder.experiment, plan.alpha, plan.seed))
    chain = Run(folder, plan, make_configured_method(plan.entry), population, SamePool(population)).chain
    assert chain is not None
    assert digest(chain.head) == pinned
