"""Real nodes give no verdict where test rows have copies, at their own site or at another site of a trial."""

import json

import numpy as np
import pandas as pd
import pytest

from bflnode.fl.data.samples import load_shard
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import Home
from bflnode.node.models.repeated_rows import has_repeated_rows
from bflnode.node.privacy.datasets.store import DatasetStore
from tests.node.command_line import read, run
from tests.node.duties.test_final_scoring import scored
from tests.node.networks import eventually
from tests.node.nodes import running, until_done

pytestmark = pytest.mark.slow


def coin_flips(rows, seed):
    random = np.random.default_rng(seed)
    frame = pd.DataFrame(random.normal(50, 10, (rows, 4)).round(1)).add_prefix("x")
    return frame.assign(pain=random.choice([1, 2, 9], rows), y=random.integers(2, size=rows))


def found_network(folder, **tables):
    """Each site has a folder with its table and its column mapping."""
    for name, table in tables.items():
        (folder / "sites" / name).mkdir(parents=True)
        table.to_csv(folder / "sites" / name / "data.csv", index=False)
        (folder / "sites" / name / "data.toml").write_text('value.pain.9 = ""')
    made = run("testnet", "init", "--sites", folder / "sites", "--outcome", "y", "--rounds", 2, "-o", folder / "net")
    assert made.exit_code == 0, made.output
    return [Home(folder / "net" / name) for name in tables]


async def test_only_the_site_with_copies_gets_no_verdict_and_no_advice(tmp_path, caplog):
    homes = found_network(tmp_path, east=pd.concat([coin_flips(60, 0)] * 4), west=coin_flips(200, 1))
    assert [line.count("240 of 240 rows are repeats of 60") for line in caplog.messages if "far more" in line] == [1]
    (homes[0].own_models / "repeated-rows").unlink()  # a real network has no such mark
    async with running(homes) as nodes:
        await until_done(nodes)
        east, west = [await scored(node) for node in nodes]
        await eventually(lambda: nodes[0].journal.entries()[-1].comparison)

    assert (east["verdict"]["obstacle"], west["verdict"]["obstacle"]) == ("repeated rows", "")
    for command in (["model"], ["model", "eval"], ["journal"]):
        assert "No verdict" in run(*command, "--home", homes[0].root).output
    assert read("model", "eval", "--home", homes[0].root)["comparison"]["verdict"]["obstacle"] == "repeated rows"
    assert (east["served"], east["next_step"]) == (east["default"], None)
    assert '"obstacle": ""' not in json.dumps(read("journal", "--home", homes[0].root))


def test_copies_at_another_site_count_until_the_data_changes(tmp_path, caplog):
    east, _ = found_network(tmp_path, east=coin_flips(100, 0), west=coin_flips(100, 0))
    assert "at east (100 of 100) and west (100 of 100)" in caplog.text
    assert Schema.from_bytes(load_shard(east.shard).schema).columns[-1].levels == ("1", "2")
    assert has_repeated_rows(DatasetStore.of(east), FIRST, east.shard)

    file, schema = tmp_path / "sites" / "east" / "data.csv", ("--schema", tmp_path / "net" / "genesis.json")
    for copies in (1, 2):
        pd.concat([coin_flips(100, 2)] * copies).to_csv(file, index=False)
        assert ("are repeats of" in run("data", "check", file, *schema).output) == (copies > 1)
        added = run("data", "add", FIRST, file, *schema, "--force", "--confirm", "records", "--home", east.root)
        assert added.exit_code == 0, added.output
        assert has_repeated_rows(DatasetStore.of(east), FIRST, east.shard) == (copies > 1)
    assert "200 of 200 rows are repeats" in caplog.text
