"""The wheel with only requirements-validator.txt validates beside full installations, and refuses what needs torch."""

import json

import pytest

from bflnode.consensus.codec.keys import account_text
from tests.e2e.network import make_network
from tests.e2e.test_gam import trial
from tests.installation import install_wheel, validator_requirements
from tests.waiting import eventually

NO_TORCH = "needs torch, which is not installed: pip install torch torchvision"


@pytest.fixture(scope="module")
def light(wheel, tmp_path_factory):
    return install_wheel(wheel, tmp_path_factory.mktemp("light"), validator_requirements())


def test_torch_and_its_dependencies_cannot_be_imported(light):
    names = ["torch", "torchvision", "sklearn", "sympy", "nvidia", "numpy"]
    code = f"from importlib.util import find_spec; print(*filter(find_spec, {names}))"

    assert light.run("python", "-c", code).stdout.split() == ["numpy"]


def test_a_validator_without_torch_aggregates_and_attests(light, short_path):
    """Of three equal validators, each is needed for every quorum."""
    task = ("--rounds", "100", "--epochs", "1", "--samples", "300", "--min-clients", "2", "--election", "stake")
    network = make_network(short_path / "net", "-v", "3", "--no-control", "--set", "participants=2", *task)
    home = network.testnet.home("node2")
    account = account_text(home.load_account())

    def rounds_by_role():
        settled = json.loads(network.cli("rounds", "--home", str(network.testnet.home("node0").root), "--json"))
        found = {one["aggregator"] == account: one["number"] for one in settled if one["aggregator"]}
        return found.values() if len(found) == 2 else None

    try:
        light.run("bflnode", "start", "--background", "--home", home.root)
        network.up("node0")
        network.up("node1")
        numbers = eventually("the validator has aggregated one round, and another validator one", rounds_by_role)
        with network.client("node0") as client:
            attestations = [client.round(number=number)["attestations"] for number in numbers]
    finally:
        network.down()

    assert [[one["fault"] for one in votes if one["account"] == account] for votes in attestations] == [["none"]] * 2
    assert f"training {NO_TORCH}" in home.log_file.read_text(), "it has data, but does not register as a client"
    assert "Traceback" not in (home.run / "trainer.log").read_text()


@pytest.mark.release
def test_nodes_without_torch_train_score_and_export_gam(light, short_path, monkeypatch):
    monkeypatch.chdir(short_path)

    def program(*words):
        return light.run("bflnode", *words, cwd=short_path).stdout

    report = trial("--architecture", "gam", "--no-control", program=program)

    assert (report["chain"]["method"], len(report["rounds"])) == ("gam", 10)
    assert all(site["scores"] for site in report["models"].values())
    program("model", "export", "--home", "net/node0", "--which", "global", "-o", "model.safetensors")
    assert "yes" in program("model", "predict", "patients.csv", "--home", "net/node0")
    from_file = ("bflnode", "model", "predict", "patients.csv", "--model", "model.safetensors")
    assert "yes" in light.run(*from_file, cwd=short_path).stdout


def test_work_that_needs_torch_is_refused_with_the_next_step(light, short_path):
    network = make_network(short_path / "net", "-v", "1", "--rule", "paa", "--samples", "300", "--clusters", "1")
    home = network.testnet.home("node0").root

    assert light.run("bflnode", "testnet", "up", network.directory, exit_code=1).stderr == (
        f"bflnode: training {NO_TORCH}\n"
    )
    checks = json.loads(light.run("bflnode", "doctor", "--home", home, "--json").stdout)["checks"]
    torch, task = (check for check in checks if check["check"] in ("torch", "task"))
    assert (torch["verdict"], task["verdict"]) == ("ok", "warning")
    assert f"{task['text']}: {task['advice']}".endswith(f"computing prototypes {NO_TORCH}")
