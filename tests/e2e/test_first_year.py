"""A consortium's first year on real nodes, from the homes and the genesis of a private network that 3fb9324 founded."""

import os
import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

import pytest

from bflnode.consensus.chain.block import VoteKind, sign_vote
from bflnode.consensus.chain.evidence import make_evidence
from bflnode.consensus.chain.transaction import AdmitBody, Body, sign_transaction
from bflnode.consensus.codec.keys import AccountKey, account_text
from bflnode.consensus.codec.types import TOKEN, BlockId
from bflnode.node.api.errors import RpcError
from bflnode.node.cli.console.sending import hand_in
from bflnode.node.config.home import Home, read_credential, replace_key_file
from bflnode.node.config.settings import change_settings
from bflnode.node.queries.reader import connect
from bflnode.node.testnets.folder import free_ports
from bflnode.storage.home_lock import running_pid
from tests.compat.archives import awake, unpack
from tests.consensus.setups import make_keys
from tests.fork_server import fork_node, fork_server
from tests.node.command_line import complaint, read, run
from tests.waiting import eventually


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """The working directory, with one home per member; no node outlives it."""
    monkeypatch.chdir(unpack("3/founders", tmp_path))
    yield
    for settings in tmp_path.glob("*/config"):
        if process := running_pid(settings.parent):
            with suppress(ProcessLookupError):
                os.kill(process, signal.SIGTERM)


def test_a_consortium_survives_its_first_year() -> None:
    found_and_upgrade()
    anchor = grow_beyond_the_genesis_limit()
    admit_an_outside_requester()
    retrain("january")
    replace_a_leaked_key()
    retrain("february")
    expel_the_requester()
    lose_the_admitting_founder()
    audit(anchor)
    continue_without_a_third()


def found_and_upgrade() -> None:
    for name in ("north", "south"):
        ask(name, "join genesis.json --yes --approval manual")
    awake(Path.cwd())
    start("north", "south")
    assert "need edition 4" in refusal("north", "decision draft --retire-admission -o early.json")
    for name in ("north", "south"):
        ask(name, f"chain upgrade approve -o {name}.upgrade")
    ask("north", "chain upgrade apply north.upgrade south.upgrade")
    ask("north", "task publish 0 --name renewed --set seed=1 --yes --approve")
    catch_up("south", "north")
    ask("south", "task approve renewed")
    wait_for_task("renewed", "north", "south")


def grow_beyond_the_genesis_limit() -> str:
    for key in make_keys(4, "newcomer"):
        do("north", f"keys admit --out credential.json {account_text(key.account)}")
        broadcast(key, AdmitBody(read_credential(Path("credential.json"))[1]))
    east = new_home("east", "north", "south")
    assert "no place for a newcomer is left" in refusal("north", f"keys admit {east}")
    anchor: str = decide(f"--add-member east {east} equal", "north", "south", "east")["trust"]
    let_in("east")

    west = new_home("west", "north", "south", "east")
    trusted = decide(f"--add-member west {west} equal", "north", "south", "east")["trust"]
    ask("north", "snapshot create")
    change_settings(home("west"), {"sync": {"state_sync": trusted}})
    let_in("west")
    assert [one["share"] for one in ask("west", "validator list")] == [0.25] * 4
    assert [one["trust"] for one in ask("west", "decision list")["decisions"]] == [None, trusted]
    return anchor


def admit_an_outside_requester() -> None:
    pharma = new_home("pharma", "north", "south", "east", "west")
    decide(f"--add-member pharma {pharma} 0 --grant pharma 500 --retire-admission", "north", "east", "west")
    let_in("pharma")
    assert ask("pharma", "account")["balance"] == 500 * TOKEN
    assert "bonding is retired" in refusal("pharma", "validator bond 400")


def retrain(month: str) -> None:
    """Each month's new patients have a privacy budget of their own."""
    schema = Path("sites/network.toml").read_text().partition("[schema]")[2]
    task = f'name = "{month}"\nrounds = 1\nreward = 3\nepsilon = 3\nparticipants = 2\n[schema]{schema}'
    Path("task.toml").write_text(task)
    ask("pharma", "task publish task.toml --yes")
    for name in ("south", "east"):
        draw = Random(name + month)
        people = [(draw.gauss(55, 10), draw.gauss(140, 20)) for _ in range(60)]
        rows = (f"{age:.3f},{pulse:.3f},{'ill' if age > 55 else 'healthy'}\n" for age, pulse in people)
        Path("new.csv").write_text("age,pulse,state\n" + "".join(rows))
        catch_up(name, "pharma")
        ask(name, f"data add {month} new.csv --schema genesis.json --disjoint")
        ask(name, f"task approve {month} --data {month}")
    wait_for_task(month, "pharma", "south", "north")
    paid = {one["account"] for one in ask("pharma", f"task show {month}")["participants"] if one["included"]}
    assert paid == {account("south"), account("east")}


def replace_a_leaked_key() -> None:
    leaked, before, budget = home("south").load_account_key(), ask("south", "account"), spent("south")
    heir = ask("south", "keys new")["account"]
    decide(f"--replace-key south {heir}", "north", "east", "west")
    do("south", "stop")
    ask("south", "keys switch --force")
    start("south")
    catch_up("south", "north")

    after = ask("north", f"account {heir}")
    assert [after[key] for key in ("balance", "stake")] == [before[key] for key in ("balance", "stake")]
    assert (after["privacy"], spent("south")) == (before["privacy"], budget)
    chain_id = home("north").load_genesis().chain_id
    votes = (sign_vote(leaked, chain_id, VoteKind.PREVOTE, 1, 0, BlockId(bytes([byte]) * 32)) for byte in (1, 2))
    evidence = make_evidence(*votes)
    with pytest.raises(RpcError, match="removed or replaced this key"):
        broadcast(leaked, evidence)
    broadcast(home("north").load_account_key(), evidence)
    assert ask("north", f"account {heir}")["stake"] == before["stake"] // 2
    decide("--add-member south south equal", "north", "east", "west")
    catch_up("pharma", "north")


def expel_the_requester() -> None:
    height = decide("--remove pharma", "north", "east", "south")["height"]
    pay("north", "east")
    do("pharma", "stop")
    replace_key_file(home("pharma").account_key_file, make_keys(1, "disguise")[0].seed.hex())
    replace_key_file(home("pharma").peer_key_file, make_keys(1, "other node")[0].seed.hex())
    start("pharma")
    eventually("the fresh key is refused", lambda: "not a member" in home("pharma").log_file.read_text())
    pay("north", "east")
    assert ask("pharma", "chain head")["height"] <= height
    do("pharma", "stop")


def lose_the_admitting_founder() -> None:
    catch_up("south", "north")
    do("north", "stop")
    late = account_text(make_keys(1, "late")[0].account)
    decide(f"--remove north --add-member late {late} 0", "south", "east", "west")
    assert len([one for one in ask("south", "validator list") if one["votes"]]) == 3
    pay("south", "west")


def audit(anchor: str) -> None:
    """Two of the anchor's three validator keys have been retired since."""
    ask("south", f"proof balance --from {anchor.partition(':')[0]} -o balance.proof")
    read("proof", "check", "balance.proof", "--trust", anchor)
    assert ask("south", "reward audit")["is_valid"]
    assert ask("west", "chain verify")["is_valid"]


def continue_without_a_third() -> None:
    do("west", "stop")
    catch_up("east", "south")
    catch_up("south", "east")
    before = ask("south", "account"), spent("south"), ask("south", "queue")["supply"]
    for name in ("south", "east"):
        do(name, "stop")
        ask(name, f"found --continue --founders {account('south')},east -o {name}.consent --yes")
    read("found", "--continue", "south.consent", "east.consent", "-o", "continued.json")
    joined = [ask(name, "join continued.json --yes") for name in ("south", "east")]
    start("south", "east")

    decide("--remove west", "south", "east")

    after = ask("south", "account")
    assert (after["balance"], after["privacy"]) == (before[0]["balance"], before[0]["privacy"])
    assert (spent("south"), ask("south", "queue")["supply"]) == before[1:]
    do(joined[0]["previous_home"], "task result february -o february.safetensors")
    do("south", "stop")
    home("south").privacy_ledger.unlink()
    assert spent("south") == pytest.approx(before[1], rel=0.05), "the genesis alone carries the spent budgets"
    Path("continued.json").replace("genesis.json")
    ask("newest", "init --genesis genesis.json --data table:new.csv")


def home(name: str) -> Home:
    return Home(Path(name).absolute())


def account(name: str) -> str:
    return account_text(home(name).load_account())


def ask(name: str, line: str) -> Any:
    return read(*line.split(), "--home", name)


def do(name: str, line: str) -> None:
    result = run(*line.split(), "--home", name)
    assert result.exit_code == 0, result.output


def refusal(name: str, line: str) -> str:
    return complaint(run(*line.split(), "--home", name), 1)


def spent(name: str) -> Any:
    status = ask(name, "status")
    epsilons = {key: one["epsilon"] for key, one in {"": status["privacy"], **status["separate_budgets"]}.items()}
    assert min(epsilons[""], epsilons["january"]) > 1
    return epsilons


def start(*names: str) -> None:
    for name in names:
        change_settings(home(name), {"training": {"control": False}})
        fork_node(fork_server().client, home(name), "bflnode.node.daemon:main")
    eventually(f"{names} run", lambda: all(home(name).address_file.exists() for name in names))


def new_home(name: str, *peers: str) -> str:
    port, rpc_port = free_ports(0, 2)
    addresses = " ".join(f"--peer {ask(peer, 'status')['addresses'][0]}" for peer in peers)
    ask(name, f"init --genesis genesis.json --port {port} --rpc-port {rpc_port} --approval manual {addresses}")
    return account(name)


def let_in(name: str) -> None:
    """South, which has no admission key, passes on the pre-shared key."""
    catch_up("south", "north")
    do("south", f"keys admit --out {name}.admission {account(name)}")
    do(name, f"keys accept {name}.admission")
    start(name)
    catch_up(name, "north")


def catch_up(name: str, other: str) -> None:
    with connect(name) as behind, connect(other) as ahead:
        height = ahead.head()["height"]
        eventually(f"{name} has block {height}", lambda: behind.head()["height"] >= height)


def decide(actions: str, *approvers: str) -> Any:
    author = approvers[0]
    ask(author, f"decision draft {actions} -o draft.json --force")
    for name in approvers:
        if running_pid(home(name).root):
            catch_up(name, author)
        ask(name, f"decision approve draft.json -o {name}.json --force --yes")
    command = f"decision apply {' '.join(f'{name}.json' for name in approvers)}"
    applied = ask(author, command)
    assert ask(author, command) == applied, "repeating it changes nothing"
    return applied


def wait_for_task(task: str, *names: str) -> None:
    with connect(names[0]) as node:
        eventually(f"{task} has ended", lambda: node.task(task)["status"] in ("done", "cancelled"), interval_s=0.3)
        assert node.task(task)["status"] == "done"
    for name in names[1:]:
        catch_up(name, names[0])


def broadcast(key: AccountKey, body: Body) -> None:
    with connect("north") as node:
        hand_in(node, sign_transaction(key, home("north").load_genesis().chain_id, body), wait=True)


def pay(payer: str, payee: str) -> None:
    ask(payer, f"transfer --to {account(payee)} --amount 0.001")
