"""A network of version 0.3.0 keeps its results, payouts, budgets and pins, and upgrades (see `studies`)."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bflnode.client import connect
from bflnode.consensus.chain.edition import LATEST_EDITION
from tests.e2e.network import eventually
from tests.node.command_line import complaint, read, run

from .answers import answer_changes, describe_outputs
from .archives import awake, recorded, unpack, wait_until_cancelled
from .studies import ANALYSES, SITES, UNFINISHED

pytestmark = pytest.mark.slow

FOLLOW_UP_DAYS = 365


@pytest.fixture(scope="module")
def studies(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpack("4/studies", tmp_path_factory.mktemp("studies"))


@pytest.fixture(scope="module")
def outputs(studies: Path, tmp_path_factory: pytest.TempPathFactory) -> dict[str, dict[str, Any]]:
    """Today's output of each recorded command, by site."""

    def output(site: str, command: str) -> Any:
        home = () if command.startswith(("proof check", "encoder")) else ("--home", studies / site)
        return read(*command.replace("FOLDER", str(studies)).split(), *home)

    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("BFLNODE_ENCODERS", str(studies / "encoders"))
        patch.setenv("BFLNODE_EMBEDDINGS", str(tmp_path_factory.mktemp("embeddings")))
        return {site: {command: output(site, command) for command in recorded(studies, site)} for site in SITES}


def leaves(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Each plain value of a JSON document by its path, and each list's length."""
    if isinstance(value, list):
        yield f"{path}/length", len(value)
    if isinstance(value, dict | list):
        for key, member in value.items() if isinstance(value, dict) else enumerate(value):
            yield from leaves(member, f"{path}/{key}")
    else:
        yield path, value


def assert_same_values(before: Any, now: Any, tolerance: float = 1e-9) -> None:
    """Compare all released values except paths, notes and prose. Today's output may have more keys."""
    expected = {
        path: value
        for path, value in leaves(before)
        if not re.search("/(task_)?notes/", path) and not (isinstance(value, str) and re.search(r" |^FOLDER|^$", value))
    }
    found = dict(leaves(now))
    assert expected
    for path, cluster in found.items():  # at a site in a group, the global model is now that group's
        if cluster is not None and (site := re.fullmatch("(.*/site|.*--scores[^/]*)/cluster", path)):
            changed = "/(result|has_group_model|default|best|served|global_verdict/.*|verdict/model|scores/.*/kind)"
            command = re.escape(site[1].removesuffix("/site"))
            pattern = f"{command}/.*" if "--which global" in path else re.escape(site[1]) + changed
            expected = {key: value for key, value in expected.items() if not re.fullmatch(pattern, key)}
    pairs = {path: (value, found.get(path, "absent")) for path, value in expected.items()}
    assert {path: pair for path, pair in pairs.items() if pair[1] != pytest.approx(pair[0], abs=tolerance)} == {}


def estimates(result: Any) -> dict[str, Any]:
    """An analysis' numbers, with its overall survival curve before the end of follow-up.

    0.3.0 let curves fall to 0 there. Such points are now omitted, and so are this trial's two-point curves by arm.
    """
    kept = {key: result[key] for key in ("status", "rows_used", "events", "coefficients", "metrics", "variables")}
    points = [point for curve in result["curves"] if curve["column"] is None for point in curve["points"]]
    return kept | {"curve": [point for point in points if point["time"] < FOLLOW_UP_DAYS]}


@pytest.mark.parametrize("site", SITES)
def test_every_output_keeps_its_keys_and_types(site: str, studies: Path, outputs: dict[str, Any]) -> None:
    found = answer_changes(describe_outputs(recorded(studies, site)), describe_outputs(outputs[site]))

    # The genesis has expired as a trust anchor since the archive was made.
    assert {path: change for path, change in found.items() if not path.endswith(".trust_expires_ms")} == {}


@pytest.mark.parametrize(
    "command",
    ["chain head", "account", "reward audit", "reward show", "decision list", "data list", "recipe list", "journal"],
)
def test_chain_payouts_members_datasets_and_journal_are_the_same(
    command: str, studies: Path, outputs: dict[str, Any]
) -> None:
    before = {
        site: {line: output for line, output in recorded(studies, site).items() if line.startswith(command)}
        for site in SITES
    }

    assert_same_values(before, outputs)


@pytest.mark.parametrize("site", SITES)
def test_privacy_budgets_are_the_same(site: str, studies: Path, outputs: dict[str, Any]) -> None:
    before = recorded(studies, site)

    assert 1 < before["status"]["privacy"]["agreed_epsilon"] < 2
    assert_same_values({key: before["status"][key] for key in ("privacy", "separate_budgets")}, outputs[site]["status"])
    # 0.3.0 wrongly gave the training split as the rows of an analysis, which uses all 120 rows of these tables.
    uses = [
        use | {"rows": 120} if use["dataset"] in ("trial", "bills") else use
        for use in before["data report"]["report"]["uses"]
    ]
    assert_same_values(uses, outputs[site]["data report"]["report"]["uses"])


def test_the_signed_audit_report_verifies(studies: Path) -> None:
    assert run("data", "report", "--verify", studies / "results" / "report.json").exit_code == 0


def test_models_predict_the_same(studies: Path, outputs: dict[str, Any]) -> None:
    lines = {line: output for line, output in recorded(studies, "north").items() if line.startswith("model predict")}
    before = {line: {key: output[key] for key in ("id", "predictions")} for line, output in lines.items()}

    assert_same_values(before, outputs["north"], tolerance=1e-4)


@pytest.mark.parametrize("task", ANALYSES)
def test_an_analysis_and_its_proof_give_the_same_estimates(task: str, studies: Path, outputs: dict[str, Any]) -> None:
    before = recorded(studies, "rpc")[f"analysis {task}"]
    [result] = (output for line, output in outputs["north"].items() if line.startswith(f"task result {task} "))
    [proof] = (output for line, output in outputs["north"].items() if f"results/{task}.proof" in line)

    for now in (result, proof["proven"]):
        assert now["state"] == before["state"]
        assert_same_values(estimates(before), estimates(now))


def test_analyses_and_manifests_keep_their_keys_over_rpc(studies: Path) -> None:
    before = recorded(studies, "rpc")

    with connect(studies / "north") as node:
        now = {request: node.call(request.split()[0], task=request.split()[1]) for request in before}

    assert answer_changes(describe_outputs(before), describe_outputs(now)) == {}


def test_the_network_upgrades_keeps_its_pins_and_verifies(short_path: Path) -> None:
    folder = unpack("4/studies", short_path)
    network, sites = awake(folder), folder / "sites"
    north, south, east = (("--home", folder / site) for site in SITES)
    (sites / "next.toml").write_text((sites / "curves.toml").read_text().replace('"curves"', '"next"'))
    (sites / "fewer.csv").write_text("".join((sites / "east-trial.csv").read_text().splitlines(keepends=True)[:-1]))
    fewer = (sites / "fewer.csv", "--schema", sites / "north-trial.schema", "--budget", "trial")

    def wait_for(*tasks: str) -> None:
        for site in SITES:
            with connect(folder / site) as node:
                eventually(f"{tasks} are done", lambda: all(node.task(task)["status"] == "done" for task in tasks))

    network.up()
    try:
        wait_until_cancelled(folder, SITES, UNFINISHED)
        read("task", "publish", sites / "next.toml", "--yes", *south)
        read("data", "add", "fewer", *fewer, *east)
        eventually("east can approve", lambda: "next" in run("task", "pending", *east).stdout)
        assert "--allow changed-data" in complaint(
            run("task", "approve", "next", "--exact", "--data", "fewer", *east), 1
        )
        read("task", "approve", "next", "--exact", "--data", "trial", *east)
        wait_for("next")
    finally:
        network.down()

    with connect(folder / "north") as node:
        assert node.edition()["edition"] == LATEST_EDITION
        assert_same_values(
            {key: recorded(folder, "rpc")["analysis curves"][key] for key in ("status", "rows_used", "events")},
            node.analysis("next"),
        )
    for site in SITES:
        spent = recorded(folder, site)["status"]["privacy"]["epsilon"]
        assert read("status", "--home", folder / site)["privacy"]["epsilon"] == pytest.approx(spent)
    verified = read("chain", "verify", "--reexecute", *north)
    assert verified["is_valid"], verified["fault"]
    assert len(verified["reexecution"]) == len(recorded(folder, "north")["task list"]) + 1
    assert all(task["reexecuted"] == task["settled"] > 0 for task in verified["reexecution"])
