"""A testnet with an address and its guests, as nodes in this process. `tests/partitions` has them on two machines."""

import re
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.state.membership import is_members_only, is_served
from bflnode.consensus.state.tables import ACCOUNTS, PARTICIPANTS, all_tasks, participant_key
from bflnode.fl.data.samples import load_shard
from bflnode.node.actions.publishing.review import SEEDED_DIVISION_WARNING
from bflnode.node.cli.admin import testnet_guests
from bflnode.node.cli.admin.invitation import join_by_invitation
from bflnode.node.cli.admin.new_home import JoinRequest
from bflnode.node.cli.admin.start_join import join_network
from bflnode.node.cli.training.publish_settings import publish_settings
from bflnode.node.config.account_names import known_names
from bflnode.node.config.home import Home, HomeError
from bflnode.node.config.settings import load_configuration
from bflnode.node.ingest.datasets import schema_blob
from bflnode.node.privacy.guarantee import EXACT_TREES
from bflnode.node.studies.training_request import training_settings
from bflnode.node.testnets import folder, processes
from bflnode.node.testnets.demo import live_options
from bflnode.node.testnets.homes import add_node, make_testnet
from bflnode.node.testnets.remote_guest import follows_series, write_demo_data
from tests.node.command_line import complaint, run
from tests.node.membership.invitations.test_joining import IDLE, command, invite, join
from tests.node.nodes import by_command, by_program, running, until
from tests.node.testnets.digit_images import write_digits

SMALL_TASK = ("--set", "architecture=mlp/1x8x8/10", "--set", "rounds=1", "--set", "reward=1", "--yes")


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path_factory, monkeypatch):
    monkeypatch.chdir(tmp_path_factory.mktemp("new"))
    monkeypatch.setenv("HOME", str(Path.cwd()))
    monkeypatch.delenv("BFLNODE_HOME", raising=False)


@pytest.fixture
def up(monkeypatch):
    """`testnet up` without starting the nodes; returns all that it prints."""

    def statuses(testnet, _names):
        return [processes.NodeStatus(home.root.name, home.root, None, "", None) for home in testnet.homes]

    def printed(*arguments):
        result = run("testnet", "up", *arguments)
        assert result.exit_code == 0, result.output
        return " ".join(result.output.split())

    monkeypatch.setattr(processes, "up", statuses)
    return printed


def small_testnet(**changes):
    options = replace(live_options(), validators=2, rounds=2, address="127.0.0.1", control=False)
    return make_testnet(Path("lab"), replace(options, **changes))


def is_member(node, home):
    return ACCOUNTS.get(node.chain.tree, home.load_account()) is not None


def takes_part(node, task):
    return PARTICIPANTS.get(node.chain.tree, participant_key(task.id, node.key.account)) is not None


@pytest.mark.parametrize("address", ["0.0.0.0", "none", "192.0.2.7:26656", "192.0.2.777", "http://host", "a b"])
def test_an_address_that_guests_cannot_dial_is_refused_before_anything_is_made(up, address):
    assert "guests cannot dial" in complaint(run("testnet", "up", "--address", address), 1)
    assert not Path("testnet").exists()


@pytest.mark.parametrize("name", ["lab_pc", "pc--01"])
def test_a_name_that_a_multiaddr_cannot_have_is_refused_with_the_rule(up, name):
    assert "only letters, digits, dots and single hyphens" in complaint(run("testnet", "up", "--address", name), 1)


@pytest.mark.slow
def test_an_existing_testnet_is_refused_with_the_command_for_a_closed_one(up):
    up()
    refusal = complaint(run("testnet", "up", "--address", "192.0.2.7"), 1)
    assert load_configuration(Home(Path("testnet/node0"))).p2p.host == "127.0.0.1"

    printed = up(*re.findall(r"`bflnode testnet up (.*)`", refusal)[0].split())

    assert "You hold all validators' keys, so this is not a consortium" in printed
    assert "192.0.2.7 is not an address of this machine" in printed
    assert testnet_guests.OWN_DATA_WARNING not in printed
    testnet = folder.load_testnet(Path("NEW-FOLDER"))
    assert not testnet.homes[0].load_genesis().has_admission_key
    assert len({home.network_key_file.read_text() for home in testnet.homes}) == 1
    for address, host, local in (("192.0.2.7", "0.0.0.0", "/ip4/127.0.0.1/"), ("2001:db8::7", "::", "/ip6/::1/")):
        up("NEW-FOLDER", "--address", address)
        for settings in map(load_configuration, testnet.homes):
            assert (settings.p2p.host, settings.p2p.external_host, settings.rpc.host) == (host, address, "127.0.0.1")
            assert settings.p2p.private_key_file
            assert all(peer.startswith(local) for peer in settings.p2p.persistent_peers)
    assert "no guest can dial fe80::7, since it is link-local" in up("NEW-FOLDER", "--address", "fe80::7")


def test_guests_get_different_digits_that_no_node_of_the_host_has():
    def digits(*files):
        shards = [load_shard(file) for file in files]
        return {image.tobytes() for shard in shards for image in (*shard.train.inputs, *shard.test.inputs)}

    testnet = make_testnet(Path("lab"), live_options())
    for name, earlier in (("first", 0), ("fourth", 3)):
        text = write_demo_data(Path(f"{name}.npz"), Path("test.npz"), name.encode(), earlier, 4)
        assert text == "30 upright digits"
        assert digits(Path(f"{name}.npz")) <= digits(Path("lab/spare/shard0.npz"))

    assert digits(Path("test.npz")) == digits(testnet.homes[0].test_set)
    assert (load_shard(Path("first.npz")).train.inputs != load_shard(Path("fourth.npz")).train.inputs).any()


@pytest.mark.slow
async def test_an_invitation_admits_one_key_without_a_vote_until_it_expires_or_is_revoked():
    testnet = small_testnet()
    async with running(testnet.homes, **IDLE) as (host, other):
        assert is_members_only(host.chain.tree)
        for arguments in (("node1",), ("node1", "--replace"), ("Treasury",), ("bob", "--validator")):
            complaint(await by_command(host, "invite", *arguments), 1)
        expired, revoked = await invite(host, "bob", "--valid-hours", 1e-9), await invite(host, "carol")
        await command(host, "invite", "carol", "--revoke")
        valid = await invite(other, "alice")

        alice = await join("alice", valid)

        for invitation, reason in ((expired, "expired"), (revoked, "revoked"), (valid, "used, with another key")):
            with pytest.raises(HomeError, match=reason):
                await join("stranger", invitation)
        await until(host, lambda: is_member(host, alice))
        assert not is_served(host.chain.genesis, host.chain.tree, Home(Path("stranger")).load_account())
        members = (await command(host, "decision", "list"))["members"]
        assert [one["votes"] for one in members if one["name"] == "alice"] == [0]
    assert known_names(alice) == {name: known_names(testnet.homes[0])[name] for name in ("treasury", "node0", "node1")}
    settings = load_configuration(alice)
    assert (settings.tasks.automatic, settings.tasks.repetitions, settings.training.sandbox) == (False, True, True)


@pytest.mark.slow
async def test_host_and_guest_take_the_series_but_not_each_others_tasks():
    testnet = small_testnet(validators=1)
    async with running(testnet.homes) as (host,):
        home = await join("alice", await invite(host, "alice"))
        async with running([home]) as (guest,):
            await until(guest, lambda: any(takes_part(guest, task) for task in all_tasks(guest.chain.tree)[1:]))
            assert "only the testnet's owner" in complaint(await by_command(guest, "invite", "bob"), 1)
            await command(guest, "task", "publish", "--name", "theirs", *SMALL_TASK)
            await command(host, "task", "publish", "--name", "ours", *SMALL_TASK)
            theirs, ours = (task for task in all_tasks(host.chain.tree) if not task.repeats)

            await until(host, lambda: theirs.id in host.duty_runner._policy.reasons and takes_part(host, ours))
            await until(guest, lambda: ours.id in guest.duty_runner._policy.reasons)

            assert host.duty_runner._policy.reasons[theirs.id].startswith("its requester is not among tasks.requesters")
            assert [task["name"] for task in await command(host, "task", "pending")] == ["theirs"]
            assert guest.duty_runner._policy.reasons[ours.id].startswith("it waits for your approval")
            assert (takes_part(host, theirs), takes_part(guest, theirs), takes_part(guest, ours)) == (False,) * 3
            assert "digits" not in [task["name"] for task in (await command(guest, "status"))["pending_tasks"]]
            await command(host, "task", "approve", "theirs")
            await until(host, lambda: takes_part(host, theirs))


def test_joining_approves_no_repetition_that_runs_code():
    genesis = small_testnet().homes[0].load_genesis()
    task = genesis.tasks[0]
    with_code = replace(task, specification=replace(task.specification, architecture=f"recipe/{'0' * 32}"))

    assert follows_series(genesis)
    assert not follows_series(replace(genesis, tasks=(with_code,)))


@pytest.mark.slow
async def test_nodes_on_the_hosts_machine_join_by_its_folder_and_count_as_its_own():
    testnet, added = add_node(small_testnet(validators=1))
    guest, request = Home(Path("mine").absolute()), JoinRequest(target="lab", port=0, rpc_port=0)
    async with running([testnet.homes[0], added], **IDLE) as (host, _):
        await by_program(host, lambda: join_network(guest, request))

        await until(host, lambda: is_member(host, guest) and is_member(host, added))
    for home in (*testnet.homes, guest):
        assert set(load_configuration(home).tasks.requesters) == set(known_names(guest).values())
    assert known_names(guest).keys() == {"treasury", "node0", "node1", "guest1"}


@pytest.mark.slow
async def test_a_testnet_of_own_images_warns_its_owner_and_trains_with_a_guest(up):
    write_digits(Path("ours"), (0, 1, 2), count=60)
    write_digits(Path("theirs"), (1, 2))
    printed = await trio.to_thread.run_sync(up, "lab", "--data", "ours", "-v", 1, "--address", "127.0.0.1")
    assert testnet_guests.OWN_DATA_WARNING in printed
    assert testnet_guests.NO_NOISE in printed
    testnet, home = folder.load_testnet(Path("lab")), Home(Path("alice").absolute())
    settings = load_configuration(testnet.homes[0])
    assert settings.tasks.automatic
    assert account_text(testnet.homes[0].load_account()) in settings.tasks.requesters
    assert "Its task starts once a guest with data has joined" in printed
    async with running(testnet.homes) as (host,):
        assert is_members_only(host.chain.tree)
        await until(host, lambda: takes_part(host, all_tasks(host.chain.tree)[0]))
        answer = await command(host, "invite", "alice")
        assert testnet_guests.OWN_DATA_WARNING in answer["warnings"]
        request = JoinRequest(target=answer["invitation"], data="theirs", port=0, rpc_port=0, yes=True)
        await trio.to_thread.run_sync(join_by_invitation, home, request)
        assert all_tasks(host.chain.tree)[0].status is TaskStatus.REGISTRATION
    async with running([*testnet.homes, home]) as (_, guest):
        granted = testnet.homes[0].load_genesis().parameters.admission_amount
        await until(guest, lambda: is_member(guest, home))
        await until(guest, lambda: ACCOUNTS.get(guest.chain.tree, home.load_account()).balance > granted)
    assert "node0" in known_names(home)
    assert (load_configuration(home).tasks.automatic, load_configuration(home).tasks.repetitions) == (False, False)


def test_none_of_the_hosts_records_becomes_a_validation_set_for_guests():
    Path("rows.csv").write_text("age,state\n50,a\n60,b\n")
    data = ("--data", "rows.csv", "--outcome", "state")

    refused = run("testnet", "up", "lab", "--address", "127.0.0.1", *data, "--pay", "shapley")

    assert "--set validation=PATH" in complaint(refused, 1)
    assert not list(Path("lab").rglob("*"))


@pytest.mark.slow
async def test_the_host_learns_of_readable_rows_and_the_guest_of_a_consent_that_joining_does_not_give(up, capsys):
    rows = (f"p{row},{row % 17},{row % 7},{'ab'[row % 3 == 0]}" for row in range(600))
    Path("rows.csv").write_text("\n".join(("person,age,stay,state", *rows)))
    table = ("--data", "rows.csv", "--outcome", "state", "--unit", "person", "-v", 3, "--address", "127.0.0.1")
    printed = await trio.to_thread.run_sync(up, "lab", *table, "--architecture", "trees")
    assert EXACT_TREES in printed
    assert "has `--privacy optional`" in printed
    assert "the epsilon of a later task would not hold" in printed
    home = Home(Path("alice").absolute())
    async with running(folder.load_testnet(Path("lab")).homes, **IDLE) as (host, *_):
        shown = await by_command(host, "invite", "alice", "-o", "alice.invitation")
        assert "--data ITS-DATA --unit person" in shown.stderr
        assert EXACT_TREES in " ".join(shown.stderr.split())
        plan = await command(host, "task", "publish", "--name", "later", "--set", "outcome=state", "--dry-run")
        assert SEEDED_DIVISION_WARNING in plan["notes"]
        request = JoinRequest(target="alice.invitation", data="rows.csv", port=0, rpc_port=0, yes=True)
        await trio.to_thread.run_sync(join_by_invitation, home, replace(request, reading={"unit": "person"}))
    screen = " ".join("".join(capsys.readouterr()).split())
    assert "you approve nothing yet" in screen
    async with running([home], **IDLE) as (guest,):
        advised = re.findall("review it with `bflnode (.*?)`", screen)[0].split()
        refusal = complaint(await by_program(guest, lambda: run(*advised)), 1)
        assert "task rows: this node does not train" in refusal  # the command has found the idle guest's task
        assert (await command(guest, "data", "add", "more", "rows.csv", "--unit", "person"))["name"] == "more"
    by_default = (
        publish_settings(home, None, ["outcome=state"], "second").columns,
        training_settings(home, None, "shard", {"outcome": "state"})[0]["schema"],
    )
    assert {schema_blob(schema.to_bytes()) for schema in by_default} == {home.load_genesis().tasks[0].terms.schema}


@pytest.mark.release
async def test_a_local_testnet_names_the_new_one_and_its_advised_commands_take_its_first_node():
    testnet = small_testnet(validators=1, address="")
    async with running(testnet.homes, **IDLE) as (host,):
        refusal = complaint(await by_command(host, "invite", "alice"), 1)
        assert "`bflnode testnet up NEW-FOLDER --address HOST`" in refusal
        await command(host, "decision", "draft", "--retire-admission", "--send")

        result = await by_program(host, lambda: run("invite", "alice", "--home", "lab"))

        advice = "`bflnode stop --home lab/node0` and `bflnode start --background --address ADDRESS --home lab/node0`"
        assert advice in " ".join(result.stderr.split())
        assert "node0" in known_names(await join("alice", result.stdout))
