"""All inspection commands print names, accept their own output, name their task and fit 80 columns."""

import re
import shlex

import pytest

from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.rounds.cacc_packing_queue import packing_queue
from bflnode.node.cli.console import output
from bflnode.node.config.account_names import add_names
from bflnode.node.reports.record_text import SETTING_KEYS
from bflnode.node.tasks.task_file import setting_schemas
from tests.consensus.economy.contract_harness import TERMS, ordered
from tests.consensus.harness import Harness
from tests.consensus.rounds.screening.test_verdicts import FAULTY, FOUR, play
from tests.node.command_line import complaint, read, run
from tests.node.stored_homes import home_of

ABOUT_A_TASK = ("round", "round 2", "rounds", "clusters", "queue", "reward", "reward explain", "task show")
ABOUT_THE_CHAIN = (
    *("status", "journal", "data", "task", "task pending", "account", "account list", "chain", "chain head"),
    *("chain verify", "validator", "validator show", "evidence", "decision", "snapshot", "reward audit"),
)
OTHERS = ("block", "reputation", "reputation history", "model --task order")


@pytest.fixture(scope="module")
def harness():
    """A published task in its fifth round, which has expelled actor 0."""
    harness = ordered(TERMS, FOUR, rounds=6)
    for norms in (FAULTY, FAULTY, FAULTY, FAULTY[1:]):
        play(harness, norms)
    return harness


@pytest.fixture(scope="module")
def home(tmp_path_factory, harness):
    home = home_of(tmp_path_factory.mktemp("home"), harness)
    add_names(home, {f"hospital-{actor}": account_text(key.account) for actor, key in enumerate(harness.keys)})
    return home.root


def shown(home, line):
    result = run(*shlex.split(line), BFLNODE_HOME=str(home))
    assert result.exit_code == 0, result.output
    return result.stdout


def words(home, line):
    return " ".join(shown(home, line).split())


@pytest.mark.parametrize("line", [*ABOUT_A_TASK, *ABOUT_THE_CHAIN, *OTHERS])
def test_output_fits_80_columns_and_has_names(home, harness, line, monkeypatch):
    grids = len(re.findall("─+", shown(home, line)))
    monkeypatch.setattr(output, "terminal_width", lambda _: 80)
    text = shown(home, line)

    assert [row for row in text.splitlines() if len(row) > 80 and str(home) not in row] == []
    assert len(re.findall("─+", text)) == grids, "a table was too wide for a grid"
    for actor, key in enumerate(harness.keys):
        assert not re.search(
            rf"(?<!hospital-{actor} )(?<!hospital-{actor} \(){key.account.hex()[:12]}\b", words(home, line)
        )
    if line in (*ABOUT_A_TASK, OTHERS[-1]):
        assert "1 (order)" in text


def test_printed_references_are_accepted(home, harness, tmp_path):
    height, block = re.search(r"(\d+) +([0-9a-f]{12})", shown(home, "chain")).groups()
    assert read("block", block, "--home", home)["height"] == int(height)
    transaction = re.search(r"([0-9a-f]{12}) +ATTEST", shown(home, f"block {block}"))[1]
    assert read("tx", transaction, "--home", home)["height"] == int(height)
    for account in re.search(r"((hospital-1) \((\w+)\))", shown(home, "account list")).groups():
        assert read("account", account, "--home", home)["account"] == account_text(harness.account(1))
    titles = re.search(r"(task ((1) \((order)\)))", shown(home, "rounds")).groups()
    for task in (*titles, harness.task_id.hex()[:12], f"order ({harness.task_id.hex()[:12]})"):
        assert read("queue", "--task", task, "--home", home)["task"] == harness.task_id.hex()
    shown(home, f"proof tx {transaction} -o {tmp_path}/tx")
    proof = read("proof", "balance", "hospital-1", "-o", tmp_path / "balance", "--home", home)
    assert proof["proven"]["account"] == account_text(harness.account(1))


def test_transactions_are_shown_without_internal_units(home, harness, monkeypatch):
    monkeypatch.setattr(output, "terminal_width", lambda _: 80)
    by_kind = {sent.kind: sent for block in harness.blocks for sent in block.transactions}
    for sent in by_kind.values():
        text = shown(home, f"tx {sent.id.hex()[:12]}")
        assert not re.search(r"[{\[]|permille|micro|_ms|.{81}", text), text
        assert "order" in text


def test_a_task_is_shown_with_the_keys_and_units_of_a_task_file(home):
    assert {key for key, _ in SETTING_KEYS.values()} <= setting_schemas().keys()
    text = words(home, "task show --full")
    assert (" hostile 0.2 " in text, " training.learning_rate 0.001 " in text) == (True, True)
    assert "if no validator trains, this is a draw by stake" in text


def test_the_queue_is_that_of_the_task(home, harness):
    queued = [account_text(account) for account in packing_queue(harness.tree, harness.task)]
    assert read("queue", "--home", home)["queue"] == queued != []
    assert "it does not propose blocks" in shown(home, "queue")
    assert "proposes blocks and elects" in shown(home, "queue --task 0")


def test_an_expelled_site_is_named_with_the_reason(home):
    assert "expelled hospital-0, for" in words(home, "round")
    assert re.search(r"hospital-0 .* expelled *\n hospital-1 .* 4/4", shown(home, "task show"))
    assert "last excluded in learning round 3. The client's update was rejected" in words(home, "reward explain")


@pytest.mark.parametrize("command", ["round", "clusters", "reward show", "reward explain"])
def test_a_round_is_an_argument_or_an_option(home, command):
    assert shown(home, f"{command} 2") == shown(home, f"{command} --round 2") != shown(home, command)
    assert "once" in complaint(run(*command.split(), 1, "--round", 2, "--home", home), 2)


def test_released_flags_are_hidden():
    flags = set(re.findall(r"--[a-z-]+", run("testnet", "run", "--help-all").stdout))
    assert flags >= {"--outcome", "--min-participants", "--task-file"}
    assert not flags & {"--target", "--min-clients", "--task", "--consensus"}


def test_without_tasks_commands_work_or_advise_publishing(tmp_path):
    harness = Harness(specifications=())
    harness.block()
    home = home_of(tmp_path, harness).root
    for line in (*ABOUT_THE_CHAIN, "queue"):
        shown(home, line)
    for line in {*ABOUT_A_TASK, "model", "task result", "reputation"} - {"queue"}:
        assert "`bflnode task publish" in complaint(run(*line.split(), "--home", home), 1), line


@pytest.mark.parametrize("prefix", ["0x", "0X"])
@pytest.mark.parametrize("digits", [8, None])
def test_every_id_may_begin_with_0x(home, harness, tmp_path, prefix, digits):
    block, account = read("block", "2", "--home", home), account_text(harness.account(1))
    model = read("model", "list", "--task", "order", "--home", home)[0]["id"]
    lines = {
        "block {}": block["id"],
        "tx {}": block["transactions"][0]["id"],
        "account {}": account,
        "tx list {}": account,
        "task show {}": harness.task_id.hex(),
        "round 2 --task {}": harness.task_id.hex(),
        "reward explain 2 --client {}": account,
        f"proof balance {{}} -o {tmp_path}/balance --force": account,
        f"proof tx {{}} -o {tmp_path}/tx --force": block["transactions"][0]["id"],
    }
    for line, identifier in lines.items():
        plain, prefixed = (line.format(start + identifier[:digits]).split() for start in ("", prefix))
        assert read(*prefixed, "--home", home) == read(*plain, "--home", home), line
    for command in ("pin", "unpin"):
        assert read("model", command, prefix + model[:digits], "--home", home)["id"] == model


@pytest.mark.parametrize("text", ["0x", "0x0x1234", "0x12", "0xzzzz"])
def test_0x_without_enough_digits_is_no_id(home, text):
    for command in ("block", "tx", "account", "task show"):
        assert repr(text) in complaint(run(*command.split(), text, "--home", home), 1)


def test_a_journal_without_a_tasks_entries_gives_the_reason(tmp_path):
    harness = ordered(rounds=1)
    harness.play_round((0, 1, 2))
    trained, idle = (home_of(tmp_path / str(actor), harness, actor).root for actor in (1, 3))

    assert "although it trained in 1 round. A node deletes" in words(trained, "journal --task order")
    assert "it is not registered for that task" in words(idle, "journal --task order")
