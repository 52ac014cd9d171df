"""Commands say which block they show, how old their answer may be, and what a step does to the network."""

import json
import re

import pytest

from bflnode.client import connect
from bflnode.consensus.codec.keys import account_text
from bflnode.node.api.errors import InspectionError
from bflnode.node.cli.chain.validators import _dependence_warning
from bflnode.node.config.account_names import add_names
from bflnode.node.membership.founding.founding_file import founding_text, read_founding_file
from bflnode.node.membership.founding.genesis import found
from bflnode.node.runtime.health import monitor
from bflnode.node.runtime.health.findings import Cause
from tests.consensus.harness import Harness
from tests.node.command_line import complaint, read, run
from tests.node.membership.founding.test_joining import FOUNDERS, TABLES, agreement, member
from tests.node.networks import eventually
from tests.node.nodes import by_command, running, small_network
from tests.node.stored_homes import home_of

HOUR_MS = 3_600_000
IDLE = {"training": {"enabled": False}}


@pytest.fixture(scope="module")
def chain(tmp_path_factory):
    """A stopped home, and the height of each block whose id alone begins with four decimal digits."""
    harness = Harness()
    while len(harness.blocks) < 120 or not any(re.match(r"0[5-9]\d\d", one.header.id.hex()) for one in harness.blocks):
        harness.block()
    prefixes = [block.header.id.hex()[:4] for block in harness.blocks]
    heights = {one: height for height, one in enumerate(prefixes, 1) if one.isdigit() and prefixes.count(one) == 1}
    return home_of(tmp_path_factory.mktemp("home"), harness).root, heights


def test_an_id_prefix_without_letters_finds_its_block(chain):
    home, heights = chain
    assert any(prefix.startswith("0") for prefix in heights)
    assert {prefix: read("block", prefix, "--home", home)["height"] for prefix in heights} == heights
    prefix, height = min(heights.items())
    assert f"begins the id of block {height}" in run("block", prefix, "--home", home).stderr


def test_an_integer_is_always_a_height(chain):
    home, heights = chain
    with connect(home) as node, pytest.raises(InspectionError, match="the chain has blocks 1 to "):
        node.block(int(max(heights)))


def test_a_height_that_also_begins_an_id_says_so(chain, monkeypatch):
    home, _ = chain
    for module in ("queries.chain_queries", "queries.references", "cli.chain.blocks"):
        monkeypatch.setattr(f"bflnode.node.{module}.MIN_PREFIX", 2)  # spares a chain of thousands of blocks
    prefixes = {block["height"]: block["id"][:2] for block in read("chain", "list", "--count", 100, "--home", home)}
    shown = (run("block", one, "--home", home, "--json") for one in prefixes.values() if one >= "10" and one.isdigit())
    result = next(one for one in shown if one.stderr)
    height = json.loads(result.stdout)["height"]
    other = read("block", f"0x{height}", "--home", home)["height"]
    assert f"{height} is read as a height. It also begins the id of block {other}" in result.stderr


@pytest.mark.parametrize("line", ["account", "account list", "task list", "reward income", "validator list", "queue"])
def test_a_stopped_node_says_that_its_answer_may_be_old(chain, line):
    arguments = (*line.split(), "--home", chain[0])
    assert run(*arguments).stderr == "? the node is stopped, so the network may be further on\n"
    assert run(*arguments, "--json").stderr == ""


def test_a_block_from_a_fast_clock_can_be_proven_and_a_check_names_both_clocks(tmp_path, monkeypatch):
    harness = Harness()
    harness.block()
    harness.block(after_ms=HOUR_MS)
    home, file = home_of(tmp_path / "home", harness), tmp_path / "balance.proof"
    monkeypatch.setattr("time.time_ns", lambda: (harness.now_ms - HOUR_MS) * 10**6)

    trust = read("proof", "balance", "-o", file, "--home", home.root)["trust"]

    refusal = complaint(run("proof", "check", file, "--trust", trust), 4)
    assert "in the future: check this machine's clock. If it is right, the validators' clocks were ahead" in refusal
    monkeypatch.setattr("time.time_ns", lambda: harness.now_ms * 10**6)
    assert read("proof", "check", file, "--trust", trust)["height"] == 2


def test_a_genesis_file_with_sorted_keys_is_the_same_network(tmp_path):
    agreed = agreement(tmp_path, TABLES)
    text = founding_text(found(agreed, [member(agreed.hash, name) for name in FOUNDERS]), bytes(32))
    (tmp_path / "written.json").write_text(text)
    (tmp_path / "sorted.json").write_text(json.dumps(json.loads(text), sort_keys=True))

    written = read_founding_file(tmp_path / "written.json")
    assert written.schema is not None
    assert read_founding_file(tmp_path / "sorted.json") == written


@pytest.mark.slow
async def test_a_ban_by_name_is_named_wherever_its_effects_show(tmp_path):
    async with running(small_network(tmp_path, validators=2).homes, **IDLE) as (node, other):
        add_names(node.home, {"harbour": account_text(other.key.account)})
        await eventually(lambda: len(node.peers.all()) == 1)
        assert (await by_command(node, "account")).stderr == ""

        banned = await by_command(node, "peers", "ban", "harbour", "--json")
        assert json.loads(banned.stdout)["target"] == other.network.peer_id
        await eventually(lambda: not node.peers.all())

        assert {finding.remedy for finding in node.watch.look()} == {
            f"`bflnode peers unban {other.network.peer_id}` lifts that ban"
        }
        assert "this node bans some" in (await by_command(node, "peers")).stdout
        assert "the node has no peers, so the network may be further on" in (await by_command(node, "account")).stderr


@pytest.mark.slow
async def test_the_only_validator_is_told_why_it_cannot_leave_and_of_a_block_in_the_future(tmp_path, monkeypatch):
    async with running(small_network(tmp_path, validators=1).homes, **IDLE) as (node,):
        refused = await by_command(node, "validator", "unbond", "all")
        assert "this is the only validator" in complaint(refused, 1)

        assert Cause.FUTURE_BLOCK not in [finding.cause for finding in node.watch.warnings()]
        monkeypatch.setattr(monitor, "now_ms", lambda: node.chain.tip_time_ms - HOUR_MS)
        assert Cause.FUTURE_BLOCK in [finding.cause for finding in node.watch.warnings()]


@pytest.mark.parametrize(
    ("own", "bonded", "share"),
    [(0, 100, "83.3 %"), (0, 10, "33.3 %"), (0, 9.9, None), (5, 5, "33.3 %"), (15, 5, None)],
)
def test_a_bond_that_makes_the_chain_depend_on_this_node_gets_a_warning(own, bonded, share):
    others = [{"stake": 5_000_000, "index": index, "is_own": False} for index in range(4)]
    lines = [*others, {"stake": own * 10**6, "index": 4 if own else None, "is_own": True}]
    warning = _dependence_warning(lines, int(bonded * 10**6))
    assert warning.startswith(f"this node will hold {share} of the voting power") if share else warning == ""
