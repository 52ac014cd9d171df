"""Settings give the bytes that they gave in version 0.12.0, at every entry point. That release computed these hashes.

Founders with different versions must derive one genesis, and a repeated request must find its task.
"""

from dataclasses import replace
from hashlib import sha256
from pathlib import Path

import pytest

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import NO_BLOB, Terms
from bflnode.consensus.codec.types import Hash
from bflnode.fl.simulation.population import make_population
from bflnode.node.config.home import Home
from bflnode.node.experiments.classifier_run import Run
from bflnode.node.experiments.file import parse_experiment
from bflnode.node.experiments.pool import SamePool
from bflnode.node.experiments.run import make_configured_method, population_options, read_data
from bflnode.node.experiments.store import make_folder
from bflnode.node.founding.genesis import found
from bflnode.node.operations.drafting import draft_task
from bflnode.node.tasks.task_file import read_order
from tests.node.command_line import run
from tests.node.founding.founders import NETWORK, SCHEMA, TABLES, agreement, member

IMAGES = 'architecture = "mlp/1x8x8/10"\n'


def versioned(text: str) -> str:
    return text.replace("[schema]\n", "[schema]\nversion = 2\n")


def digest(*parts: bytes) -> str:
    return sha256(b"".join(parts)).hexdigest()[:16]


def task_digest(specification: TaskSpecification, terms: Terms | None) -> str:
    """Without the validation set, which is sealed with a random key."""
    unsealed = b"" if terms is None else replace(terms, seal=Hash(bytes(32))).to_bytes()
    return digest(replace(specification, validation_set=NO_BLOB).to_bytes(), unsealed)


def initialised(folder: Path, *flags: str) -> Home:
    assert run("testnet", "init", "-v", 3, "-o", folder / "net", *flags).exit_code == 0
    return Home(folder / "net" / "node0")


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Home:
    return initialised(tmp_path_factory.mktemp("pinned"))


@pytest.mark.parametrize(
    ("text", "pinned"),
    [
        (IMAGES, "f0ef7b25057df317"),
        (f"{IMAGES}epsilon = 1\nparticipants = 30\n[times]\ntraining = 9", "befd1964a01c9aee"),
        (f"{IMAGES}clusters = 3\nshared = 0.5", "b7b5509ae7b52bd3"),
        (f'{IMAGES}pay = "shapley"\nvalidation = "digits"', "d618ed313d6ca421"),
        ('architecture = "mlp/3x200x200/4"', "6372610cebb7f6e3"),
        (SCHEMA, "dd8d6e9684c4398f"),
        (f"epsilon = 0\n{SCHEMA}", "fb92761b01b1971b"),
        (f'architecture = "gam"\n{SCHEMA}', "f0592e1ff5ae18fd"),
        (f'architecture = "trees"\n{SCHEMA}', "9b3f24991c6fde3c"),
        (f'analysis = "logistic"\n{SCHEMA}', "617dba40931bd3ac"),
        (f'analysis = "describe"\nepsilon = 1\n{SCHEMA}', "2d8e71fe8fe69a58"),
        (f'analysis = "logistic"\nformula = "age"\nsubset = "age > 40"\n{SCHEMA}', "7995fb08bab0487f"),
    ],
)
def test_task_file(home: Home, tmp_path: Path, text: str, pinned: str) -> None:
    (tmp_path / "task.toml").write_text(f'name = "pinned"\nreward = 0.3\n{versioned(text)}')
    body = draft_task(home, read_order(tmp_path / "task.toml"), tmp_path).body
    assert task_digest(body.specification, body.terms) == pinned


@pytest.mark.parametrize(
    ("text", "pinned"),
    [
        (NETWORK, "91b42bb5573de834"),
        (TABLES, "81924d732fcf2180"),
        (f'analysis = "describe"\n{TABLES}', "e86bfa0b84016388"),
        (f'{NETWORK}epsilon = 3\nelection = "race"', "e08cd3a1ee8ab291"),
    ],
)
def test_agreement_and_genesis(tmp_path: Path, text: str, pinned: str) -> None:
    agreed = agreement(tmp_path, versioned(text))
    founded = found(agreed, [member(agreed.hash, name) for name in agreed.network.founders])
    assert digest(agreed.hash, founded.genesis.chain_id) == pinned


@pytest.mark.parametrize(
    ("flags", "pinned"),
    [
        ("", "85d30c09a867420e"),
        ("--clusters 2", "78f6c6852affc718"),
        ("--rule paa --probe-mode aggregator --weighting samples --psi 8 --seed 4 --epochs 5", "4bbbaf20a72d00ef"),
        ("--combination krum --hostile 0.3 --momentum 0 --learning-rate 0.02", "d211e354c25aca6a"),
        ("--pay shapley --consensus race --similarity prototypes --min-clients 1", "7808dce41027411b"),
    ],
)
def test_testnet_task(tmp_path: Path, flags: str, pinned: str) -> None:
    (task,) = initialised(tmp_path, *flags.split()).load_genesis().tasks
    assert task_digest(task.specification, task.terms) == pinned


@pytest.mark.parametrize(
    ("text", "pinned"),
    [
        ('methods = [{name = "paa"}]\narchitecture = "linear/1x8x8/10"', "a8edaba441e7ce80"),
        ('methods = [{name = "prior-rows"}]', "46e1a8b3da993255"),
        ('methods = [{name = "prior-rows"}]\nrobust.name = "median"\nchain.rho = 3\nsample = 2', "f53dd1e57ae745e7"),
        ("task.rounds = 2", "123da449d0156bff"),
    ],
)
def test_experiment_head_before_training(tmp_path: Path, text: str, pinned: str) -> None:
    content, file = f'name = "pinned"\nclients = 3\n{text}'.encode(), tmp_path / "file.toml"
    folder = make_folder(tmp_path / "out", file, parse_experiment(content, file), content)
    (plan,) = folder.plans
    population = make_population(read_data(folder), population_options(folder.experiment, plan.alpha, plan.seed))
    chain = Run(folder, plan, make_configured_method(plan.entry), population, SamePool(population)).chain
    assert chain is not None
    assert digest(chain.head) == pinned
