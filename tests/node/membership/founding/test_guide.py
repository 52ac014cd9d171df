"""The founding page's commands without a trial. `tests/partitions/trial_to_network.py` types the numbered steps."""

import re
import shlex
from pathlib import Path

import pytest

from bflnode.node.config.home import Home
from bflnode.node.testnets.folder import free_ports
from tests.node.command_line import read, run
from tests.node.nodes import by_command, running
from tests.partitions.trial_to_network import PAGE, write_table

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _table(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_table(Path("patients.csv"), "north", 200)
    Path("patients.csv").write_text(Path("patients.csv").read_text().replace("diagnosis", "died"))


def commands(section):
    """The words of a section's commands, with a loopback address."""
    text = re.search(rf"(?ms)^## {section}\n(.*?)(^## |\Z)", PAGE)[1].replace("north.example.org", "127.0.0.1")
    return [shlex.split(line, comments=True) for line in re.findall(r"(?m)^\$ bflnode (.*)", text)]


def succeed(*words):
    done = run(*words)
    assert done.exit_code == 0, done.output


async def test_a_founder_without_a_trial_founds_and_invites():
    found, invite, pending, _ = commands("Founding by invitation")  # the approval needs a newcomer's code
    found.remove("--start")
    succeed(*found, "--yes", "--home", "north", "--port", free_ports(0, 1)[0], "--rpc-port", 0)

    async with running([Home(Path("north").absolute())]) as [node]:
        for words in invite, pending:
            done = await by_command(node, *words)
            assert done.exit_code == 0, done.output

    assert Path("harbour.invitation").is_file()


def test_four_founders_exchange_files_and_join():
    draft, init, genesis, join, _ = commands("Founding by exchanging files")  # the last one starts the node
    names = draft[draft.index("--founders") + 1].split(",")
    read("data", "schema", "patients.csv", "--unit", "patient_id", "-o", "dictionary.toml")
    succeed(*draft)
    for port, name in enumerate(names, 26700):
        succeed(*(name if word == "north" else word for word in init), "--port", port, "--home", name)
    members = [f"{name}/{name}.member" for name in names]
    succeed(*(one for word in genesis for one in (members if word == "*.member" else [word])))

    for name in names:
        succeed(*join, "--yes", "--home", name)

    assert len({Home(Path(name)).load_genesis().chain_id for name in names}) == 1
