"""A network of version 0.4.0 opens whole, verifies, and continues across an upgrade (see `consortium`)."""

from pathlib import Path
from typing import Any

import pytest

from bflnode.client import connect
from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.state.archive import archived_tasks
from bflnode.node.chain.stored import open_store
from bflnode.node.config.home import Home
from tests.e2e.network import eventually
from tests.node.command_line import read, run

from .answers import answer_changes, describe_outputs
from .archives import awake, recorded, start_without_upgrade, unpack, upgrade, wait_until_cancelled
from .consortium import ANALYSES, ARCHIVED, DONE, SITES, TRIAL_ROWS, UNFINISHED, output
from .test_frozen_studies import assert_same_values

RECORDED_SITES = ("north", "west")


def restore(folder: Path) -> Path:
    """Unpack the archive. Its homes are then copies, whose owners must confirm their withdrawal lists."""
    unpack("5/consortium", folder)
    for site in SITES:
        read("data", "withdraw", "--confirm-list", "--yes", "--home", folder / site)
    return folder


def trust_head(follower: Path, validator: Path) -> None:
    """Give the stopped follower a recent block to trust: its own last one is older than the unbonding period."""
    frozen = read("chain", "head", "--home", follower)["height"]
    with connect(validator) as node:
        eventually("there is a new block", lambda: node.head()["height"] > frozen)
        head = node.head()
    with Home(follower).configuration_file.open("a") as settings:
        settings.write(f'\n[sync]\nstate_sync = "{head["height"]}:{head["id"]}"\n')


@pytest.fixture(scope="module")
def consortium(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpack("5/consortium", tmp_path_factory.mktemp("consortium"))


@pytest.fixture(scope="module")
def outputs(consortium: Path, tmp_path_factory: pytest.TempPathFactory) -> dict[str, dict[str, Any]]:
    """Today's output of each recorded command, by site."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("BFLNODE_ENCODERS", str(consortium / "encoders"))
        patch.setenv("BFLNODE_EMBEDDINGS", str(tmp_path_factory.mktemp("embeddings")))
        return {
            site: {line: output(consortium, site, line) for line in recorded(consortium, site)}
            for site in RECORDED_SITES
        }


def estimates(result: Any) -> list[dict[str, Any]]:
    """The numbers of each analysis of a task."""
    keys = (
        "status",
        "rows_used",
        "events",
        "coefficients",
        "metrics",
        "variables",
        "curves",
        "hazards_tests",
        "intervals",
    )
    return [{key: one[key] for key in keys if key in one} for one in result["analyses"] or [result]]


def wait_for_tasks(homes: list[Path], tasks: tuple[str, ...]) -> None:
    for home in homes:
        with connect(home) as node:
            eventually(f"{tasks} are done", lambda: all(node.task(task)["status"] == "done" for task in tasks))


def assert_reexecuted(verified: Any, tasks: int) -> None:
    assert verified["is_valid"], verified["fault"]
    assert all(task["reexecuted"] == task["settled"] for task in verified["reexecution"]), verified["reexecution"]
    assert sum(task["settled"] > 0 for task in verified["reexecution"]) == tasks


def test_all_rounds_are_reexecuted_also_those_of_archived_tasks(consortium: Path) -> None:
    verified = read("chain", "verify", "--reexecute", "--home", consortium / "north")

    assert_reexecuted(verified, len(ARCHIVED + DONE + UNFINISHED))
    with open_store(Home(consortium / "north")) as store:
        archived = {task.hex() for task in archived_tasks(store.load_state())}
    assert {recorded(consortium, "north")[f"task show {name}"]["id"] for name in ARCHIVED} <= archived


@pytest.mark.parametrize("site", RECORDED_SITES)
def test_every_output_keeps_its_keys_and_types(site: str, consortium: Path, outputs: dict[str, Any]) -> None:
    found = answer_changes(describe_outputs(recorded(consortium, site)), describe_outputs(outputs[site]))

    # The genesis has expired as a trust anchor since the archive was made.
    assert {path: change for path, change in found.items() if not path.endswith(".trust_expires_ms")} == {}


@pytest.mark.parametrize(
    "command",
    [
        *("chain head", "account", "validator list", "reward", "journal", "data list", "data policy"),
        *("task show adam", "model importance", "model predict"),
    ],
)
def test_stored_values_and_predictions_are_the_same(command: str, consortium: Path, outputs: dict[str, Any]) -> None:
    before = {
        site: {line: found for line, found in recorded(consortium, site).items() if line.startswith(command)}
        for site in RECORDED_SITES
    }

    assert_same_values(before, outputs, tolerance=1e-4 if command == "model predict" else 1e-9)


@pytest.mark.parametrize("site", RECORDED_SITES)
def test_privacy_budgets_and_uses_are_the_same(site: str, consortium: Path, outputs: dict[str, Any]) -> None:
    before, now = recorded(consortium, site), outputs[site]

    assert_same_values({key: before["status"][key] for key in ("privacy", "separate_budgets")}, now["status"])
    assert_same_values(before["data report"]["report"]["uses"], now["data report"]["report"]["uses"])


def test_the_signed_audit_report_verifies(consortium: Path) -> None:
    assert run("data", "report", "--verify", consortium / "results" / "report.json").exit_code == 0


@pytest.mark.parametrize("task", ANALYSES)
def test_an_analysis_and_its_proof_give_the_same_estimates(task: str, consortium: Path, outputs: Any) -> None:
    [result] = (found for line, found in outputs["north"].items() if line.startswith(f"task result {task} "))
    [proof] = (found for line, found in outputs["north"].items() if f"results/{task} " in line)

    for now in (result, proof["proven"]):
        assert_same_values(estimates(recorded(consortium, "rpc")[task]), estimates(now))


def test_the_withdrawn_patient_stays_out_of_a_new_import(tmp_path: Path) -> None:
    sites, north = restore(tmp_path) / "sites", ("--home", tmp_path / "north")
    options = ("--schema", sites / "north-trial.schema", "--unit", "patient", "--budget", "trial")
    [(preview, before)] = (item for item in recorded(tmp_path, "north").items() if item[0].startswith("data withdraw"))
    now = output(tmp_path, "north", preview)
    added = now["out_of_reach"][len(before["out_of_reach"]) :]
    assert [" ".join(place.split()[:2]) for place in added] == ["the logs", "your column", "data that", "other homes:"]
    assert_same_values(before | {"out_of_reach": [*before["out_of_reach"], *added]}, now)

    read("data", "add", "later", sites / "north-trial.csv", *options, *north)

    rows = {one["name"]: one["train"] + one["test"] for one in read("data", "list", *north)}
    assert rows["later"] == rows["trial"] == TRIAL_ROWS - 1


@pytest.mark.slow
def test_the_network_upgrades_and_its_follower_catches_up(short_path: Path) -> None:
    folder = restore(short_path)
    network = awake(folder)

    try:
        start_without_upgrade(network, *SITES[:3])
        applied = upgrade(network.testnet, folder)
        assert applied.exit_code == 0, applied.output
        trust_head(folder / "west", folder / "north")
        network.up("west")
        wait_until_cancelled(folder, SITES, UNFINISHED)
    finally:
        network.down()

    assert read("chain", "upgrade", "status", "--home", folder / "west")["edition"] == LATEST_EDITION
    verified = read("chain", "verify", "--reexecute", "--home", folder / "south")
    assert_reexecuted(verified, len(ARCHIVED + DONE + UNFINISHED))


def test_only_the_predictions_of_released_trees_are_marked(consortium: Path) -> None:
    for task, rows in (("forest", "north-wards.csv"), ("splines", "north.csv")):
        said = run("model", "predict", consortium / "sites" / rows, "--task", task, "--home", consortium / "north")
        assert (said.exit_code, "trees are of version 1" in said.stderr) == (0, task == "forest")
