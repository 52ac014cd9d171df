"""The commands that a testnet advises for a site with other codes keep the user's options."""

import re
import shlex
import tomllib
from pathlib import Path

import pytest

from tests.node.command_line import complaint, run


@pytest.fixture
def sites(tmp_path: Path) -> Path:
    folder = tmp_path / "my sites"
    folder.mkdir()
    for name, shift, count in (("north", 0, 90), ("south", 0, 80), ("west", 1, 80)):
        rows = [
            f"P{n // 2},{n % 4 + 1},{'abc'[n % 3]},{50 + n},{n * 11 % 59 + 1},{n % 2 + 1 + shift}\n"
            for n in range(count)
        ]
        (folder / f"{name}.csv").write_text('patient,"grade, WHO",arm,weight,days,status\n' + "".join(rows))
    return folder


def test_following_the_advice_gives_the_analysis_that_was_asked_for(sites: Path) -> None:
    start = ("testnet", "init", "-o", sites.parent / "net", "--sites", sites, "--analysis", "cox", "--target", "status")
    kept, drafting = ("--columns", '"grade, WHO",arm', "--unit", "patient"), ("--time", "days", "--reference", "arm=c")
    assert "add --event 1 or --event 2" in complaint(run(*start, *kept, *drafting), 1)

    said = complaint(run(*start, *kept, *drafting, "--event", "1"), 1)
    draft, check = map(shlex.split, re.findall("`bflnode (.*?)`", said))
    assert run(*draft).exit_code == 0
    schema = tomllib.loads((sites / "schema.toml").read_text())["schema"]
    assert (list(schema["classes"]), schema["time"]["column"]) == (["2", "1"], "days")
    levels = {name: column.get("levels") for name, column in schema["columns"].items()}
    assert levels == {"grade, WHO": None, "arm": ["c", "a", "b"]}
    assert draft[-4:-2] == check[-2:] == ["--unit", "patient"]

    (sites / "west.toml").write_text("\n".join(re.findall(r"value\.status.*", run(*check).stdout)))
    assert run(*check).exit_code == 0
    assert said.strip().endswith("repeat this command without --time, --event, --reference")
    assert run(*start, *kept).exit_code == 0


def test_import_advises_a_check_with_its_own_schema_and_options(sites: Path) -> None:
    schema, network = sites / "shared.toml", sites / "network.toml"
    run("data", "schema", sites / "north.csv", "--target", "status", "--columns", "weight", "-o", schema)
    network.write_text(f'name = "n"\nfounders = ["west"]\n{schema.read_text()}')
    data = ("--data", f"table:{sites / 'west.csv'}", "--unit", "patient")
    said = complaint(run("init", "--home", sites / "home", "--network", network, "--name", "west", *data), 1)

    (check,) = map(shlex.split, re.findall("`bflnode (.*?)`", said))
    assert check == ["data", "check", str(sites / "west.csv"), "--schema", str(network), "--unit", "patient"]
    assert "is coded 2/3 here" in run(*check).stdout
