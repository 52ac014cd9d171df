"""A withdrawal names the tasks whose samples have the person, and says which of them are still sealed."""

import shutil
import subprocess
from pathlib import Path

import pytest

from bflnode.consensus.rounds.duties import UnsealData
from bflnode.node.actions.publishing import publish
from bflnode.node.duties.seal_keys import SealKeys
from tests.e2e.withdrawal.search import search
from tests.node.command_line import complaint, read, run
from tests.node.nodes import by_command, running
from tests.node.paying import first_nonce_used, unconfirmed

from .sites import SCHEMA, founded
from .test_supplied_samples import INCLUDES, TABLE_TASK, visits

pytestmark = pytest.mark.slow

STRANGERS = [f"stranger{number}" for number in range(40)]

VALUED = f'epsilon = 0\nsolver = "gradient"\npay = "shapley"\nvalidation = "visits.csv"\n{SCHEMA}'


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setattr(publish, "ACCEPTANCE_WAIT_S", 0)
    monkeypatch.chdir(tmp_path)
    (home,) = founded(tmp_path, init=("--unit", "patient"), count=55)
    monkeypatch.setenv("BFLNODE_HOME", str(home.root))
    return home


def publication(name, task):
    Path("task.toml").write_text(f'name = "{name}"\nrounds = 1\nreward = 0.001\nparticipants = 2\n{task}')
    return "task", "publish", "task.toml", "--yes"


def samples(person):
    return read("data", "withdraw", person, "--allow-unknown", "--dry-run")["samples"]


async def test_a_withdrawal_and_a_refused_repetition_name_the_task_with_the_persons_samples(home):
    visits(STRANGERS)
    async with running([home]) as (north,):
        assert (await by_command(north, *publication("open", f'probe = "visits.csv"\n{TABLE_TASK}'))).exit_code == 0
        with unconfirmed(), first_nonce_used():
            await by_command(north, *publication("sealed", VALUED))
        withdrawal = await by_command(north, "data", "withdraw", "stranger3", "--allow-unknown", "--yes")
        refusal = (await by_command(north, *publication("sealed", VALUED))).stderr

    assert INCLUDES in refusal
    assert "has already published task 2 (sealed)" in refusal
    assert "NOT REACHED: the validation set of task 'sealed'" in withdrawal.output
    assert "However, the probe set of task 'open'" in complaint(run("data", "withdraw", "stranger4"), 1)
    assert (samples("nobody"), samples("north3")) == ([], [])
    probe, validation = samples("stranger3")
    assert (probe["key_file"], "members have it" in probe["text"]) == ("", True)
    assert Path(validation["key_file"]).is_file()
    assert "still sealed" in validation["text"]
    assert search(home.root, {"identifier": b"stranger"}) == set()

    keys, duty = SealKeys(home.seals), UnsealData(bytes(32), bytes.fromhex(Path(validation["key_file"]).stem))
    shutil.copy(validation["key_file"], "key")
    assert not keys.is_withheld(duty)
    subprocess.run(validation["text"].split("`")[1], shell=True, check=True)
    assert keys.is_withheld(duty)
    assert "stays so unless its key is restored" in samples("stranger3")[1]["text"]
    Path("key").rename(validation["key_file"])

    shutil.rmtree(home.sample_records)  # as for a task of version 0.7.0
    assert [(one["name"], one["is_certain"]) for one in samples("nobody")] == [("sealed", False)]
