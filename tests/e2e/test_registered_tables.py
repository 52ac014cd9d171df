"""Three clinics register their tables once, and their nodes derive the views of tasks that are published later."""

import csv
import json

from bflnode.node.config.settings import change_settings
from tests.e2e.network import eventually, make_network, run_cli
from tests.node.privacy.sites import patients

CLINICS = ("east", "north", "south")

NOBODY = """
[schema]
version = 2
target = "age"
classes = { old = { at_least = 110, below = 115 }, older = { at_least = 115 } }
columns = { ill = { levels = [0, 1] } }
"""


def test_tasks_with_other_targets_need_no_second_import(tmp_path):
    sites, dictionary = tmp_path / "clinics", tmp_path / "dictionary.toml"
    sites.mkdir()
    exports = [patients(sites, name) for name in CLINICS]
    run_cli("data", "schema", str(exports[0]), "-o", str(dictionary))
    options = ("--set", f"schema={dictionary}", "--target", "ill", "--unit", "patient", "--rounds", "2")
    network = make_network(tmp_path / "net", "--sites", str(sites), *options)

    def cli(*words, home="north"):
        return json.loads(run_cli(*map(str, words), "--home", str(network.directory / home), "--json"))

    def finished(name, settings):
        file = tmp_path / f"{name}.toml"
        file.write_text(f'name = "{name}"\nreward = 0.1\nparticipants = 3\n{settings}')
        cli("task", "publish", file, "--yes")
        eventually(f"{name} is done", lambda: cli("task", "show", name)["status"].lower() == "done")

    for home in network.testnet.homes:
        change_settings(home, {"training": {"epsilon": 8}})
    tables = {home: home.shard.read_bytes() for home in network.testnet.homes}
    network.up()
    try:
        network.wait_until_done(rounds=2)
        finished("pulse", 'schema = "dictionary.toml"\noutcome = "pulse"\ncolumns = ["ill"]\nrounds = 2')
        finished("nobody", f'solver = "gradient"\nrounds = 1\n{NOBODY}')  # its view is empty at every site
        finished("check", 'evaluate = "clinics"\nepsilon = 1')
        assert cli("model", "eval", "--task", "pulse")["samples"] == cli("data", "list")[0]["test"]
        cli("model", "predict", exports[1], "--task", "pulse", "-o", tmp_path / "predicted.csv")
        with (tmp_path / "predicted.csv").open() as file:
            assert len(list(csv.DictReader(file))) == 200
    finally:
        network.down()
    assert all(home.shard.read_bytes() == content for home, content in tables.items())
