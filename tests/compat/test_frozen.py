"""What a released version has stored opens whole and verifies: chains and files that `freeze.py` made.

A change that fails here breaks what people have. Where a rule was wrong, it is corrected from an edition on.
`test_outdated_tasks` has the tasks that no node continues.
"""

import re
from pathlib import Path

import pytest

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.state.tables import SETTLED, settled_key
from bflnode.node.chain.stored import open_store
from bflnode.node.config.home import Home
from tests.compat.archives import FROZEN, awake, recorded, unpack, without_baselines
from tests.compat.played import ACTORS, Played
from tests.compat.test_frozen_studies import assert_same_values
from tests.consensus.setups import make_setup
from tests.e2e.network import Network, checks, eventually
from tests.node.command_line import complaint, read, run

MOST_BLOCKS = 20
"""Of a learning round in which everybody does what it owes."""


@pytest.fixture(scope="module")
def frozen(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """What a version of the formats has of one kind, such as 1/demo."""
    return unpack(request.param, tmp_path_factory.mktemp(str(request.param).replace("/", "-")))


def of_kinds(*kinds: str, continues: bool = False) -> pytest.MarkDecorator:
    """Give a test the frozen files of some kinds, in each version of the formats that has them.

    Only the newest archive of each kind is in the quick tier, which therefore does not grow with each release. If the
    test `continues` a chain, CI has only the oldest and the newest one, and leaves the others to `make test-release`.
    """
    found = sorted(path.relative_to(FROZEN) for kind in kinds for path in FROZEN.glob(f"*/{kind}.tar.xz"))
    names = [str(path).removesuffix(".tar.xz") for path in found]
    by_age = sorted(names, key=lambda name: int(Path(name).parent.name))
    newest, oldest = ({Path(name).name: name for name in order}.values() for order in (by_age, by_age[::-1]))

    def case(name: str) -> object:
        is_left_out = continues and name not in (*oldest, *newest)
        return pytest.param(name, marks=[pytest.mark.slow] * (name not in newest) + [pytest.mark.release] * is_left_out)

    return pytest.mark.parametrize("frozen", [case(name) for name in names], indirect=True, scope="module")


def go_on(network: Network, *, rounds: int) -> None:
    """Let all nodes learn until so many rounds are settled and paid, and check everything from the genesis on."""

    def is_paid(home: Home) -> bool:
        return all(task["status"] != "valuing" for task in read("task", "list", "--home", home.root))

    network.up()
    try:
        network.wait_until_done(rounds=rounds)
        eventually("all models are paid", lambda: all(map(is_paid, network.testnet.homes)))
    finally:
        network.down()
    report = read("testnet", "report", network.directory)
    assert all(checks(report).values()), report["checks"]


@of_kinds("demo", "defaults", "choices", "valued", "paa", "faulty")
def test_a_chain_with_models_verifies_by_executing_everything_again(frozen: Path) -> None:
    found = read("chain", "verify", "--reexecute", "--home", frozen / "node0")

    assert found["is_valid"], found["fault"]
    assert all(task["reexecuted"] == task["settled"] for task in found["reexecution"])


@of_kinds("paa", "faulty")
def test_a_demo_with_a_faulty_node_keeps_its_rounds_elections_and_pay(frozen: Path) -> None:
    before = recorded(frozen, "node0")

    now = {line: read(*line.split(), "--home", frozen / "node0") for line in before}

    assert {"none"} < {client["exclusion"] for client in before["round 2"]["clients"]}
    assert_same_values(before, now)


@of_kinds("odd")
def test_odd_models_are_aggregated_to_the_same_bytes(frozen: Path) -> None:
    """In every order but the right one their sums differ."""
    for home in sorted(frozen.iterdir()):
        found = read("chain", "verify", "--reexecute", "--home", home)

        assert found["is_valid"], (home.name, found["fault"])
        assert [task["reexecuted"] for task in found["reexecution"]] == [1]


@of_kinds("played")
def test_chains_of_quarrels_verify(frozen: Path) -> None:
    for home in sorted(frozen.iterdir()):
        found = read("chain", "verify", "--home", home)

        assert found["is_valid"], (home.name, found["fault"])


@of_kinds("played")
@pytest.mark.slow
def test_every_payout_of_a_chain_of_quarrels_is_found_again(frozen: Path) -> None:
    for home in sorted(frozen.iterdir()):
        found = read("reward", "audit", "--home", home)

        assert found["payouts"] > 0
        assert all(task["refunded"] == 0 or task["status"] == "cancelled" for task in found["tasks"])


@of_kinds("played", continues=True)
def test_chains_of_quarrels_go_on_for_a_learning_round(frozen: Path) -> None:
    for home in sorted(frozen.iterdir()):
        with open_store(Home(home)) as store:
            harness = Played(make_setup(actors=ACTORS))
            harness.genesis, harness.tree = store.genesis, store.load_state()
            harness.header, harness.last_commit = store.header(store.tip().height), store.commit(store.tip().height)

        slot = harness.slot

        for _ in range(MOST_BLOCKS):
            settled = SETTLED.get(harness.tree, settled_key(slot.task, slot.number))
            if settled is None:
                harness.step()

        assert settled is not None
        assert settled.aggregation is not None


@of_kinds("demo", "defaults", "valued")
def test_journal_archive_and_proofs_are_read(frozen: Path, tmp_path: Path) -> None:
    demo, home = frozen, tmp_path / "new"

    assert [entry["number"] for entry in read("journal", "--home", demo / "node0")][:3] == [1, 2, 3]
    assert run("init", "--home", home, "--genesis", demo / "genesis.json").exit_code == 0
    read("chain", "import", demo / "backup.chain", "--home", home)
    assert read("chain", "head", "--home", home) == read("chain", "head", "--home", demo / "node0")
    for name in ("balance", "model"):
        read("proof", "check", demo / f"{name}.proof", "--genesis", demo / "genesis.json", "--trusting-period", "any")


@of_kinds("demo")
@pytest.mark.slow
def test_a_newcomer_starts_from_the_demos_snapshot_and_follows_its_upgrade(frozen: Path) -> None:
    network = without_baselines(awake(frozen))
    (snapshot,) = read("snapshot", "list", "--home", network.directory / "node0")
    assert run("testnet", "add", network.directory).exit_code == 0
    newcomer = network.testnet.homes[-1]
    with newcomer.configuration_file.open("a") as file:
        file.write(f'\n[sync]\nstate_sync = "{snapshot["height"]}:{snapshot["block"]}"\n')

    network.up()
    try:
        upgraded = ("chain", "upgrade", "status", "--home", newcomer.root)
        eventually("the newcomer has the upgrade", lambda: read(*upgraded)["edition"] == LATEST_EDITION)
    finally:
        network.down()

    assert read("chain", "verify", "--home", newcomer.root)["base"] == snapshot["height"]


@pytest.mark.slow
@pytest.mark.parametrize("archive", ["12/defaults", "13/defaults"])
def test_a_task_with_the_released_defaults_goes_on(archive: str, short_path: Path) -> None:
    go_on(awake(unpack(archive, short_path)), rounds=5)


@of_kinds("experiment", "sampled")
@pytest.mark.slow
def test_an_unfinished_experiment_is_reported_and_not_continued(frozen: Path) -> None:
    results = frozen / "results"
    before = read("experiment", "report", results, "--no-plots")

    resumed = run("experiment", "resume", results)

    assert re.search(r"cannot be completed, because .* run `bflnode experiment run ", complaint(resumed, 1))
    assert read("experiment", "report", results, "--no-plots") == before
