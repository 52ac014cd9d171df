"""After a withdrawal that names a trial's folder, no file in it and no export or report has the people."""

import json
import shutil
import subprocess
from pathlib import Path

import numpy as np
import pytest
import torch

from bflnode import client, load_model, studies
from bflnode.fl.data.samples import load_shard
from bflnode.fl.data.splitting import all_records
from bflnode.fl.linkage.row_matching import identifier_hashes
from bflnode.node.config.home import HomeError
from tests.compat.studies import save_table
from tests.e2e.network import run_program
from tests.e2e.withdrawal.search import search
from tests.node.command_line import complaint, read, run

pytestmark = pytest.mark.slow

ROWS, NOTE, STRAY = 200, "stopped after her transplant", "refused in Lyon"
NODES = ("node0", "node1")


@pytest.fixture(autouse=True)
def in_empty_folder(short_path, monkeypatch):
    monkeypatch.chdir(short_path)


def save_patients(path, names):
    """The first patient has a mapped note, and a cell that a warning quotes. Returns the ages."""
    ages = np.random.default_rng(len(path)).normal(55, 10, ROWS).round(7)
    smoker = [NOTE, *(("yes", "no", "former")[row % 3] for row in range(1, ROWS))]
    pulse, ill = [STRAY, *(60 + row % 37 for row in range(1, ROWS))], ["yes", "no"] * (ROWS // 2)
    save_table(Path(path), patient=names, age=ages, pulse=pulse, smoker=smoker, ill=ill)
    Path(path).with_suffix(".toml").write_text(f'value.smoker."{NOTE}" = "no"\nvalue.smoker.former = "no"\n')
    return ages


def rows(*homes):
    return [len(all_records(load_shard(Path("net", home, "data/shard.npz")))) for home in homes]


def export(*kinds):
    Path("out").mkdir(exist_ok=True)
    for node in NODES:
        torch.save(load_model(f"net/{node}", which="global"), f"out/{node}-pickled")
        for kind in kinds:
            read("model", "export", "--home", f"net/{node}", "--which", kind, "--force", "-o", f"out/{node}-{kind}")


def test_withdrawn_people_leave_the_whole_folder_its_exports_and_its_reports():
    names = [f"patient-{10**6 + row}" for row in range(ROWS)]
    ages, people = save_patients("patients.csv", names), names[:20]
    options = "--data patients.csv --outcome ill --unit patient -v 2 --rounds 1 --keep net --json"
    assert STRAY in str(json.loads(run_program("testnet", "run", *options.split()))["samples"]["notes"])
    cells = {"note": NOTE.encode(), "stray": STRAY.encode()}
    marks = cells | {f"age of {name}": age.tobytes() for name, age in zip(people, ages, strict=False)}
    marks |= {f"hash of {name}": identifier_hashes([name]).tobytes() for name in people}
    assert {name for name, _ in search(Path("net"), marks)} == marks.keys()
    assert {Path(file).name for _, file in search(Path("net"), cells)} == {"shard.npz", "_warnings.json"}
    export("global", "personalised")
    assert [(name, file[6:]) for name, file in search(Path("out"), marks)] == [("note", "personalised")]
    Path("new.csv").write_text("age,pulse,smoker\n50,70,former\n50,70,no\n")
    former, no = load_model("out/node0-global").read("new.csv").tolist()
    assert former == no, "a code that many have stays"

    for path in (Path("net/testnet.json"), Path("net/report.json")):  # as version 0.8.0 wrote them
        content = json.loads(path.read_text())
        content["samples"]["notes"] = json.loads(Path("net/_warnings.json").read_text())
        path.write_text(json.dumps(content))
    withdraw = ("data", "withdraw", *people, "--yes", "--home", "net")
    assert "in node0, node1, no dataset has the identifier 'nobody'," in complaint(run(*withdraw, "nobody"), 1)
    assert "only deleting" in run(*withdraw, "--dry-run").stdout
    assert (sum(rows(*NODES)), Path("net/_warnings.json").exists()) == (ROWS, True)
    answer = read(*withdraw)
    assert (answer["people"], answer["unknown"], sum(rows(*NODES))) == (20, 0, ROWS - 20)
    assert answer.keys() - {"homes", "dry_run", "is_confirmed"} == answer["homes"]["node1"].keys()
    assert [(one["deleted"], one["untraced"]) for one in answer["mappings"]] == [(["value.smoker"], [])]

    shutil.rmtree("out")
    export("global", "personalised")
    Path("out/report").write_text(json.dumps(read("testnet", "report", "net")))
    marks |= {name: name.encode() for name in people}
    assert search(Path("net"), marks) | search(Path("out"), marks) == set()
    assert "Nothing to delete" in run(*withdraw).stdout
    assert read(*withdraw, "--undo")["reinstated"] == 20
    assert read("data", "withdraw", "--resume", "--home", "net")["listed"] == 0
    subprocess.run(["git", "init", "-q"], check=True)
    assert subprocess.check_output(["git", "status", "--porcelain", "net"]) == b""


def test_sites_keep_their_own_numbering_and_other_commands_name_their_node():
    Path("sites").mkdir()
    for site in ("east", "south"):
        save_patients(f"sites/{site}.csv", ["17", *(f"{site}{row}" for row in range(1, ROWS))])
    options = "-o net --sites sites --outcome ill --unit patient"
    assert run("testnet", "init", *options.split()).exit_code == 0
    withdraw = ("data", "withdraw", "--yes", "--home")

    assert "net/south" in complaint(run(*withdraw, "net", "17"), 1)
    assert "reaches all of them" in complaint(run(*withdraw, "net/east", "south1", BFLNODE_HOME="net"), 1)
    assert rows("east", "south") == [ROWS, ROWS]
    assert [one["listed"] for one in read(*withdraw, "net", "south1")["homes"].values()] == [0, 1]
    assert rows("east", "south") == [ROWS, ROWS - 1]
    for site in ("east", "south"):
        read(*withdraw, f"net/{site}", "17")
    assert "net/south" in complaint(run(*withdraw, "net", "17", "--undo"), 1)

    for command in ("data", "data list", "data policy shard", "keys show"):
        assert run(*command.split(), BFLNODE_HOME="net").stderr.count("only net/east, node 1 of 2") == 1
    for entry, error in ((load_model, OSError), (studies.connect, studies.StudyError), (client.connect, HomeError)):
        with pytest.raises(error, match=r"whole testnet.*net/east, .*net/south"):
            entry("net")
