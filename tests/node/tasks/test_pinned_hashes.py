"""The bytes that settings give in edition 13, at every entry point. A changed default changes these hashes.

Founders with different versions of one edition must derive one genesis, and a repeated request must find its task.
"""

from dataclasses import replace
from hashlib import sha256
from pathlib import Path

import pytest

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import NO_BLOB, Terms
from bflnode.consensus.codec.types import Hash
from bflnode.fl.simulation.population import make_population
from bflnode.node.actions.publishing.drafting import draft_task
from bflnode.node.config.home import Home
from bflnode.node.experiments.classifier_run import Run
from bflnode.node.experiments.file import parse_experiment
from bflnode.node.experiments.pool import InProcessPool
from bflnode.node.experiments.run import make_configured_method, population_options, read_data
from bflnode.node.experiments.store import make_folder
from bflnode.node.membership.founding.genesis import found
from tests.node.command_line import run
from tests.node.membership.founding.founders import NETWORK, SCHEMA, TABLES, agreement, member
from tests.node.tasks.task_files import read_order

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
        (IMAGES, "e8b0035554feef30"),
        (f"{IMAGES}epsilon = 1\nparticipants = 30\n[times]\ntraining = 9", "befd1964a01c9aee"),
        (f"{IMAGES}clusters = 3\nshared = 0.5", "51da82e7fc85ac33"),
        (f'{IMAGES}pay = "shapley"\nvalidation = "digits"', "ff1a11d4394d164f"),
        ('architecture = "mlp/3x200x200/4"', "ab90c944b12fcc7b"),
        (SCHEMA, "f0592e1ff5ae18fd"),
        (f"epsilon = 0\n{SCHEMA}", "0a8b1b3667c69028"),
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
        (NETWORK, "93e291f3461dc147"),
        (TABLES, "df95615bba8c9953"),
        (f'analysis = "describe"\n{TABLES}', "9566314fb11aec78"),
        (f'{NETWORK}epsilon = 3\nelection = "race"', "e2e472ad52d8f7ed"),
    ],
)
def test_agreement_and_genesis(tmp_path: Path, text: str, pinned: str) -> None:
    agreed = agreement(tmp_path, versioned(text))
    founded = found(agreed, [member(agreed.hash, name) for name in agreed.network.founders])
    assert digest(agreed.hash, founded.genesis.chain_id) == pinned


@pytest.mark.parametrize(
    ("flags", "pinned"),
    [
        ("", "b8586d3974c86153"),
        ("--clusters 2", "8e857cea6e4d3f8e"),
        ("--rule paa --probe-mode aggregator --weighting samples --psi 8 --seed 4 --epochs 5", "4bbbaf20a72d00ef"),
        ("--combination krum --hostile 0.3 --momentum 0 --learning-rate 0.02", "b4a2d70a208abc71"),
        ("--pay shapley --consensus race --similarity prototypes --min-clients 1", "bfd634d199910470"),
    ],
)
def test_testnet_task(tmp_path: Path, flags: str, pinned: str) -> None:
    (task,) = initialised(tmp_path, *flags.split()).load_genesis().tasks
    assert task_digest(task.specification, task.terms) == pinned


@pytest.mark.parametrize(
    ("text", "pinned"),
    [
        ('methods = [{name = "paa"}]\narchitecture = "linear/1x8x8/10"', "d51d5c929218821a"),
        ('methods = [{name = "prior-rows"}]', "f892a341a0e49d59"),
        ('methods = [{name = "prior-rows"}]\nrobust.name = "median"\nchain.rho = 3\nsample = 2', "877e0e5563735fcd"),
        ("task.rounds = 2", "b52b01dc0b0021f3"),
    ],
)
def test_experiment_head_before_training(tmp_path: Path, text: str, pinned: str) -> None:
    content, file = f'name = "pinned"\nclients = 3\n{text}'.encode(), tmp_path / "file.toml"
    folder = make_folder(tmp_path / "out", file, parse_experiment(content, file), content)
    (plan,) = folder.plans
    population = make_population(read_data(folder), population_options(folder.experiment, plan.alpha, plan.seed))
    chain = Run(folder, plan, make_configured_method(plan.entry), population, InProcessPool(population)).chain
    assert chain is not None
    assert digest(chain.head) == pinned
