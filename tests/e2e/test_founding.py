"""Four organisations found a network: each with keys and data of its own, all of them in processes of their own."""

import json
from pathlib import Path

import numpy as np

from bflnode.fl.data.samples import LabelledData, Shard, save_shard
from tests.e2e.network import checks, run_program

SITES = ("east", "north", "south", "west")


def write_sites(folder: Path) -> None:
    """A little data for each: two classes that a line parts."""
    folder.mkdir()
    generator = np.random.default_rng(1)
    for name in SITES:
        labels = np.arange(40) % 2
        inputs = generator.random((40, 1, 2, 2)) / 2 + labels[:, None, None, None] / 2
        data = LabelledData(inputs.astype(np.float32), labels, ("healthy", "ill"))
        save_shard(folder / f"{name}.npz", Shard(data, data))


def test_four_organisations_with_keys_of_their_own_learn_in_a_private_network(tmp_path: Path) -> None:
    write_sites(tmp_path / "clinics")
    net = tmp_path / "net"
    options = ("--rounds", "2", "--epochs", "50", "--learning-rate", "0.01", "--no-control")

    report = json.loads(
        run_program("testnet", "run", "--sites", str(tmp_path / "clinics"), *options, "--keep", str(net), "--json")
    )

    assert set(checks(report).values()) == {True}
    assert [line["node"] for line in report["balances"]] == list(SITES)
    assert all(line["rounds_paid"] == 2 for line in report["balances"])
    assert report["rounds"][-1]["post_accuracy"] > 0.9
    keys = {(net / name / "config" / "network.key").read_text() for name in SITES}
    accounts = {(net / name / "config" / "account.key").read_text() for name in SITES}
    assert (len(keys), len(accounts)) == (1, 4)
