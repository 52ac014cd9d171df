"""`gam` on real nodes: a trial from a table to an exported model, and a consortium whose sites come and go."""

import json
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from bflnode import load_model
from bflnode.consensus.chain.task import Phase
from bflnode.node.config.settings import change_settings
from bflnode.node.queries.reader import connect
from bflnode.node.testnets.folder import free_ports
from bflnode.studies import start_testnet
from tests.compat.studies import save_table
from tests.e2e.network import run_program
from tests.e2e.task_results.consortium import WITNESS, Consortium, wait
from tests.e2e.test_first_year import account, ask, catch_up, do, home
from tests.node.command_line import read, run

pytestmark = pytest.mark.slow

SITES = (WITNESS, "north", "east", "west")

DICTIONARY = """[schema]
version = 2
[schema.columns]
age = { centre = 55, scale = 10 }
dose = { centre = 5, scale = 3 }
ward = { levels = ["a", "b"] }
ill = { levels = ["no", "yes"] }
"""

TABLE = 'schema = "dictionary.toml"\noutcome = "ill"\narchitecture = "gam"\n'


@pytest.fixture(autouse=True)
def in_empty_folder(short_path, monkeypatch):
    monkeypatch.chdir(short_path)


def save_patients(name, rows, seed=0):
    """The risk is a U-shaped curve plus an interaction, so a linear model is no better than chance. The outcomes."""
    draw = np.random.default_rng(seed)
    age, dose, ward = draw.normal(55, 10, rows), draw.uniform(0, 10, rows), draw.choice([-1, 1], rows)
    logits = 2 * ((age - 55) / 10) ** 2 - 2 + 0.8 * ward * (dose - 5)
    ill = np.where(logits + draw.logistic(size=rows) > 0, "yes", "no")
    patients = [f"{name}-{number // 2}" for number in range(rows)]
    columns = {"age": age.round(1), "dose": dose.round(1), "ward": np.where(ward > 0, "a", "b"), "ill": ill}
    save_table(Path(f"{name}.csv"), patient=patients, **columns)
    return ill


def accuracy(path):
    truth, model = save_patients("new", 2000, seed=99), load_model(path)
    return float(np.mean(np.asarray(model.predict_labels(model.read("new.csv"))) == truth))


def trial(*options, program=run_program):
    save_patients("patients", 9000)
    data = ("--data", "patients.csv", "--outcome", "ill", "--unit", "patient", "-v", "3", "--keep", "net", "--json")
    return json.loads(program("testnet", "run", *data, *options))


def assert_reexecutes(member, rounds):
    audited = ask(member, "chain verify --reexecute")
    assert (audited["is_valid"], audited["reexecution"][0]["reexecuted"]) == (True, rounds)


def test_a_trial_learns_a_curve_and_a_pair_within_its_epsilon():
    report = trial("--architecture", "gam")

    assert (report["chain"]["method"], report["chain"]["epsilon"], len(report["rounds"])) == ("gam", 2, 10)
    read("model", "export", "--home", "net/node0", "--which", "global", "-o", "model.safetensors")
    assert accuracy("model.safetensors") > 0.76, "the best additive model has 0.70, and the true one 0.85"
    for node in ("node0", "node1", "node2"):
        assert ask(f"net/{node}", "status")["privacy"]["epsilon"] == pytest.approx(2, abs=1e-3)
    assert_reexecutes("net/node0", 10)


@pytest.mark.release
def test_auto_takes_gam_with_a_faulty_node_and_shapley_pay():
    report = trial("--architecture", "auto", "--faulty", "1", "--pay", "shapley")

    assert (report["chain"]["method"], len(report["rounds"])) == ("gam", 10)
    assert [(line["node"], line["left_out"]) for line in report["screening"]] == [("node2", 10)]
    assert report["statements"][0]["pay"] == "shapley"
    assert "multiplies this node's sums by 100" in home("net/node2").log_file.read_text()
    assert ask("net/node2", "status")["privacy"]["epsilon"] == pytest.approx(2, abs=1e-3)
    assert_reexecutes("net/node0", 10)


@pytest.mark.usefixtures("forked_recipes")
def test_python_trains_gam_on_data_frames():
    Path("dictionary.toml").write_text(DICTIONARY)
    for seed, site in enumerate(SITES[:2]):
        save_patients(site, 3000, seed)
    frames, config = [pd.read_csv(f"{site}.csv") for site in SITES[:2]], {"training": {"control": False}}
    with start_testnet(sites=frames, dictionary="dictionary.toml", unit="patient", config=config) as net:
        net.train("gam", outcome="ill", rounds=7).wait(600).save("model.safetensors")

    assert accuracy("model.safetensors") > 0.65, "a linear model is no better than the majority class"


class Hospitals(Consortium):
    """The witness validates and publishes. Each patient has two rows."""

    def found(self):
        Path("dictionary.toml").write_text(DICTIONARY)
        agreed = f'name = "first"\nfounders = {json.dumps(SITES)}\nvalidators = ["{WITNESS}"]\nreward = 100\n'
        Path("network.toml").write_text(f"{agreed}wait_for_all = true\n{TABLE}")
        ports = iter(free_ports(0, 2 * len(SITES)))
        for seed, site in enumerate(SITES):
            save_patients(site, 3000, seed)
            own = f"--name {site} --data {site}.csv --unit patient --port {next(ports)} --rpc-port {next(ports)}"
            do(site, f"init --network network.toml {own}")
        read("found", "network.toml", *(f"{site}/{site}.member" for site in SITES), "-o", "genesis.json")
        for site in SITES:
            do(site, "join genesis.json --yes --approval manual")
            change_settings(home(site), {"training": {"control": False, "epsilon": 100}})
            do(site, f"data policy shard --peers {','.join(account(one) for one in SITES if one != site)}")
        self.start(*SITES)

    def publish(self, name, settings):
        Path("task.toml").write_text(f'name = "{name}"\nreward = 0.001\nwait_for_all = true\n{settings}\n')
        return ask(WITNESS, "task publish task.toml --yes")["id"]

    def approve(self, task, sites, options=""):
        for site in sites:
            catch_up(site, WITNESS)
            line = f"task approve {task} {options} --home {site}".split()
            wait(f"{site} has the task's files", lambda line=line: run(*line).exit_code == 0)

    def finish(self, task):
        """The number of sites in each round of a task that ends with a good model."""
        assert self.wait_for_end(task)["status"] == "done"
        do(WITNESS, f"task result {task} -o result.safetensors --described --force")
        assert accuracy("result.safetensors") > 0.76
        with connect(WITNESS) as node:
            return [one["included"] for one in sorted(node.rounds(task), key=lambda one: one["number"])]


@pytest.fixture
def hospitals():
    network = Hospitals()
    try:
        network.found()
        yield network
    finally:
        network.stop(*network.nodes)


def spent(site):
    return ask(site, "status")["privacy"]["epsilon"]


@pytest.mark.release
def test_a_consortium_trains_and_evaluates_gam_while_its_sites_come_and_go(hospitals):
    assert hospitals.finish("first") == [4] * 10
    assert [spent(site) for site in SITES] == pytest.approx([2] * 4, abs=1e-3)
    evaluate(hospitals)
    join_late_restart_and_withdraw(hospitals)
    lose_a_site_that_shares_noise(hospitals)
    assert_reexecutes(WITNESS, 10)


def evaluate(hospitals):
    for name, settings, options in (("exact", "", "--exact"), ("private", "epsilon = 2", "")):
        task = hospitals.publish(name, f'evaluate = "first"\nparticipants = 4\n{settings}')
        hospitals.approve(task, SITES, options)
        assert hospitals.wait_for_end(task)["status"] == "done"
        assert ask(WITNESS, f"task result {task}")["metrics"]["auc"] > 0.8


def join_late_restart_and_withdraw(hospitals):
    """Round 3 waits for north, which has killed itself."""
    task = hospitals.publish("late", f"{TABLE}participants = 3\ntimes.training = 600")
    hospitals.set_trap("north", 3, Phase.COMMIT)
    hospitals.approve(task, SITES[:3])
    hospitals.wait_for_death("north")
    hospitals.approve(task, ["west"])
    hospitals.wait_for_task(task, lambda found: found["clients"] == 4)
    assert ask("east", "data withdraw east-0 east-1 east-2 --yes")["people"] == 3
    hospitals.start("north")

    sites = hospitals.finish(task)
    assert (sites[:2], sites[3:]) == ([3] * 2, [4] * 7)
    assert spent("west") < spent("north") == pytest.approx(spent(WITNESS), abs=1e-3)


def lose_a_site_that_shares_noise(hospitals):
    settings = f"{TABLE}shared_noise = true\nparticipants = 4\nmin_participants = 3\ntimes.training = 15"
    task = hospitals.publish("shared", settings)
    hospitals.set_trap("north", 6, Phase.COMMIT)
    hospitals.approve(task, SITES)
    hospitals.wait_for_death("north")

    assert hospitals.finish(task) == [4] * 5 + [3] * 5
