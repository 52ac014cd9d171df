"""Trials with Shapley pay: the sealed validation set has exactly the persons that the sites lack."""

from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.aggregate.paa_prototypes import SampleLimits, parse_samples
from bflnode.fl.data.samples import load_shard
from bflnode.fl.data.splitting import all_records
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.config.home import HomeError, read_seed
from bflnode.node.keys.sealing import open_sealed
from bflnode.node.membership.founding.network_file import read_agreement
from bflnode.node.testnets.folder import load_testnet
from bflnode.storage.blob_store import BlobStore
from tests.node.command_line import complaint, run

pytestmark = pytest.mark.slow

INIT = ("testnet", "init", "-o", "net", "--outcome", "y", "--pay", "shapley")


@pytest.fixture(autouse=True)
def tables(tmp_path, monkeypatch):
    """Each of 100 persons has one visit at each site. The weight tells who it is."""
    monkeypatch.chdir(tmp_path)
    Path("sites").mkdir()
    heading, visits = "patient_id,weight,age,y\n", []
    for site, name in enumerate(("north", "south")):
        persons = np.random.default_rng(site).permutation(100)
        visits.append("".join(f"P{n},{50.5 + n},{20 + n * 7 % 50 + site},{'ab'[n % 2]}\n" for n in persons))
        Path("sites", f"{name}.csv").write_text(heading + visits[-1])
    Path("all.csv").write_text(heading + "".join(visits))


def succeed(*words):
    result = run(*words)
    assert result.exit_code == 0, result.output
    return " ".join(result.output.split())


def site_records():
    return [all_records(load_shard(home.shard)) for home in load_testnet(Path("net")).homes]


@pytest.mark.parametrize("options", ["--sites sites", "--data all.csv -v 2 --epsilon 0"])
def test_held_out_persons_are_at_no_site(options, caplog):
    said = succeed(*INIT, *options.split()) + caplog.text

    requester, other = load_testnet(Path("net")).homes
    task, (key,) = other.load_genesis().tasks[0], requester.seals.glob("*.key")
    assert task.requester == requester.load_account()
    assert not list(other.seals.glob("*"))
    opened = open_sealed(BlobStore(other.blobs).get(task.specification.validation_set), read_seed(key))
    held = parse_samples(opened, SampleLimits((1, 1, 2), 2)).inputs[:, 0, 0, 0]
    kept = np.concatenate([site.inputs[:, 0, 0, 0] for site in site_records()])
    assert (len(held) + len(kept), 2 * len(set(held)), len({*held, *kept})) == (200, len(held), 100)
    assert len(held) == 40 if "--epsilon 0" in options else 16 <= len(held) <= 64  # a private task draws each person
    assert set(held).isdisjoint(kept)
    assert f"{len(held)} of 200 samples are held out" in said
    assert "no differential privacy, and become readable by every node" in said
    assert ("size allowance does not apply" in said) == ("--epsilon" not in options)
    with pytest.raises(HomeError, match="needs a requester"):
        read_agreement(Path("net/network.toml"))


def test_the_withdrawal_of_a_held_out_person_names_the_set():
    succeed(*INIT, "--sites", "sites", "--unit", "patient_id")
    held = next(n for n in range(100) if 50.5 + n not in site_records()[0].exact[:, 0])

    said = succeed("data", "withdraw", f"P{held}", "--home", "net", "--yes")

    assert "the validation set of task 'sites'" in said.partition("only deleting")[2]
    assert "with some of these people" in said
    assert "no dataset has" in complaint(run("data", "withdraw", "P100", "--home", "net", "--yes"), 1)


def test_trees_are_refused_with_the_models_that_can_be_valued():
    assert "choose gam, linear or mlp" in complaint(run(*INIT, "--sites", "sites", "--architecture", "trees"), 1)
    assert not Path("net").exists()


def test_a_renaming_column_mapping_needs_no_schema():
    Path("all.toml").write_text('[column]\nkg = "weight"\nyears = "age"\nstate = "y"\n')

    succeed(*INIT, "--data", "all.csv", "-v", 2, "--exclude", "age", "--architecture", "auto")

    schema = Schema.from_bytes(load_shard(load_testnet(Path("net")).homes[0].shard).schema)
    assert (schema.target, [column.name for column in schema.columns]) == ("state", ["kg"])
