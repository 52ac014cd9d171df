"""From a founder's home to that of a node: what it agreed to is in the genesis, or it doesn't join."""

import json
import re
import shutil
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from bflnode.fl.data.samples import load_shard
from bflnode.node.config.home import Home, HomeError
from bflnode.node.config.settings import load_configuration
from bflnode.node.membership.founding.founding_file import comparison_code, founding_text, read_founding_file
from bflnode.node.membership.founding.genesis import found
from bflnode.node.membership.founding.joining import check_genesis
from bflnode.node.p2p.transport.network_key import load_network_key, sealed_network_key
from bflnode.storage.blob_store import BlobStore
from tests.node.command_line import complaint, read, run
from tests.node.membership.founding.founders import NETWORK, NOW_MS, SCHEMA, TABLES, agreement, introduced, member

FOUNDERS = ("north", "south", "east")


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("founders")
    for port, name in enumerate(FOUNDERS, start=24_001):
        introduced(folder, name, port)
    assert made(folder).exit_code == 0
    return folder


@pytest.fixture
def folder(original: Path, tmp_path: Path) -> Path:
    """Three homes, and the genesis that was made of their files."""
    return shutil.copytree(original, tmp_path / "founders")


def made(folder: Path, *options: str, names: tuple[str, ...] = FOUNDERS) -> Any:
    files = [folder / name / f"{name}.member" for name in names]
    return run("found", folder / "network.toml", *files, "-o", folder / "genesis.json", *options)


def changed(folder: Path, change: Callable[[dict[str, Any]], object]) -> Path:
    """The genesis after somebody has changed it on its way."""
    path = folder / "genesis.json"
    content = json.loads(path.read_text())
    change(content)
    path.write_text(json.dumps(content))
    return path


def test_all_founders_join_one_private_network(folder: Path) -> None:
    answers = [read("join", folder / "genesis.json", "--home", folder / name, "--yes") for name in FOUNDERS]
    homes = [Home(folder / name) for name in FOUNDERS]
    keys = {load_network_key(home, load_configuration(home)) for home in homes}
    genesis = homes[0].load_genesis()

    assert [answer["own"] for answer in answers] == list(FOUNDERS)
    assert len({(answer["code"], answer["chain_id"]) for answer in answers}) == 1
    assert len(keys) == 1
    assert answers[0]["code"] == comparison_code(genesis, bytes.fromhex(str(keys.pop())))
    assert {home.load_genesis().chain_id for home in homes} == {genesis.chain_id}
    for home in homes:
        own = {signed.member.account: signed.member.multiaddr for signed in members(home)}
        peers = load_configuration(home).p2p.persistent_peers
        assert set(peers) == {address for account, address in own.items() if account != home.load_account()}
        assert genesis.tasks[0].specification.initial_model in set(BlobStore(home.blobs).list())


def members(home: Home) -> Any:
    file = read_founding_file(home.genesis_file)
    assert file is not None
    return file.members


def test_a_home_that_waits_for_its_genesis_says_so(folder: Path) -> None:
    said = complaint(run("start", "--home", folder / "north"), 1)
    assert "is waiting for its network's genesis: run `bflnode join genesis.json --home" in said


def test_who_reads_the_mail_has_neither_a_key_nor_data(folder: Path) -> None:
    sent = [folder / "genesis.json", *folder.glob("*/*.member")]
    text = "".join(path.read_text() for path in sent)
    assert read("join", folder / "genesis.json", "--home", folder / "north", "--yes")
    for name in FOUNDERS:
        for path in (folder / name / "config").glob("*.key"):
            assert stat.S_IMODE(path.stat().st_mode) == 0o600
            assert path.read_text().strip() not in text


@pytest.mark.parametrize(
    ("change", "fault"),
    [
        (lambda content: content["parameters"].update(admission_amount=9), "it differs in parameters"),
        (lambda content: content["tasks"][0].update(escrow=10**9), "it differs in tasks"),
        (lambda content: content["founding"]["members"].reverse(), "these members didn't found this network"),
        (lambda content: content["founding"].pop("network_keys"), "its part 'founding' is damaged"),
        (
            lambda content: content["founding"].update(network_keys=[]),
            "has no pre-shared key although the network is private",
        ),
        (
            lambda content: content["founding"]["network_keys"].append(content["founding"]["network_keys"].pop(0)),
            "sealed for another account",
        ),
        (lambda content: content.pop("founding"), "does not list the network's founders"),
    ],
)
def test_a_changed_genesis_is_refused(folder: Path, change: Callable[[dict[str, Any]], object], fault: str) -> None:
    path = changed(folder, change)
    with pytest.raises(HomeError, match=fault):
        check_genesis(Home(folder / "north"), path)


def test_another_network_key_shows_in_the_digits_that_founders_compare(folder: Path) -> None:
    north = Home(folder / "north")
    file = check_genesis(north, folder / "genesis.json")
    sealed = sealed_network_key(bytes(32), north.load_account()).hex()
    place = [signed.member.name for signed in file.file.members].index("north")
    path = changed(folder, lambda content: content["founding"]["network_keys"].__setitem__(place, sealed))
    other = check_genesis(north, path)

    assert other.founded == file.founded
    assert comparison_code(other.founded.genesis, other.network_key) != comparison_code(
        file.founded.genesis, file.network_key
    )


def test_a_founder_that_moved_asks_for_a_new_genesis_and_joins_that(folder: Path) -> None:
    read("join", folder / "genesis.json", "--home", folder / "north", "--yes")
    account = Home(folder / "north").load_account()
    introduced(folder, "north", 24_009, time_ms=NOW_MS + 1)
    north, path = Home(folder / "north"), folder / "genesis.json"

    with pytest.raises(HomeError, match="has an earlier member file of north: send its author the one in"):
        check_genesis(north, path)
    assert "already exists" in complaint(made(folder), 1)
    assert made(folder, "--force").exit_code == 0
    assert check_genesis(north, path).own.port == 24_009
    assert north.load_account() == account


def test_who_agreed_to_something_else_is_told_so(folder: Path) -> None:
    introduced(folder, "south", 24_002, NETWORK.replace("rounds = 3", "rounds = 30"), time_ms=NOW_MS + 1)
    assert "east and north agreed to another network file" in complaint(made(folder, "--force"), 1)
    with pytest.raises(HomeError, match="has an earlier member file of south"):
        check_genesis(Home(folder / "south"), folder / "genesis.json")


def test_a_stranger_to_the_founders_is_told_how_to_join(folder: Path) -> None:
    with pytest.raises(HomeError, match=r"is not a founder's home: .*`bflnode init --genesis"):
        check_genesis(Home(folder / "west"), folder / "genesis.json")


def test_a_newcomer_reads_its_table_by_the_schema_in_the_genesis(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    agreed = agreement(tmp_path, TABLES)
    founded = found(agreed, [member(agreed.hash, name) for name in FOUNDERS])
    (tmp_path / "new").mkdir()
    (tmp_path / "new" / "genesis.json").write_text(founding_text(founded, bytes(32)))
    monkeypatch.chdir(tmp_path / "new")
    table = ["Age,cp,num", *(f"{age},{age % 4 + 1},{age % 2}" for age in range(40, 60))]
    Path("patients.csv").write_text("\n".join(table))
    Path("schema.toml").write_text(SCHEMA.replace("healthy", "sound"))

    assert read("data", "check", "patients.csv")["rows"] == {"healthy": 10, "ill": 10}
    answer = read("init", "--genesis", "genesis.json", "--home", "home", "--data", "patients.csv")
    assert answer["class_names"] == ["healthy", "ill"]
    assert read_founding_file(Path("genesis.json")).schema == agreed.network.columns  # type: ignore[union-attr]
    changed(Path(), lambda content: content["founding"]["schema"].update(clip=4))
    with pytest.raises(HomeError, match=r"damaged.*the schema is not the network's"):
        read_founding_file(Path("genesis.json"))


def test_a_founder_that_kept_its_key_and_the_genesis_gets_back_into_its_private_network(folder: Path) -> None:
    read("join", folder / "genesis.json", "--home", folder / "north", "--yes")
    lost, new = Home(folder / "north"), Home(folder / "again")
    key = folder / "north" / "config" / "account.key"
    said = run("init", "--genesis", folder / "genesis.json", "--home", new.root, "--account-key", key)
    settings = load_configuration(new)

    assert "admitted" not in said.output
    assert load_network_key(new, settings) == load_network_key(lost, load_configuration(lost))
    assert settings.p2p.persistent_peers == load_configuration(lost).p2p.persistent_peers


def test_a_draft_for_a_table_asks_for_its_schema(tmp_path: Path) -> None:
    (tmp_path / "patients.csv").write_text("age,ill\n40,no\n50,yes\n")
    assert "draft one with `bflnode data schema" in complaint(run("found", f"--draft={tmp_path}/patients.csv"), 1)


def test_nobody_joins_unasked(folder: Path) -> None:
    assert "cannot prompt without a terminal" in complaint(
        run("join", folder / "genesis.json", "--home", folder / "north"), 2
    )
    assert not Home(folder / "north").genesis_file.exists()


def test_an_undialable_name_is_refused_by_init_and_in_an_earlier_releases_member_file(folder, monkeypatch) -> None:
    init = ("init", "--network", folder / "network.toml", "--name", "north", "--home", folder / "north")
    assert "peers cannot dial 'lab_pc'" in complaint(run(*init, "--address", "lab_pc"), 1)
    monkeypatch.setattr("bflnode.node.membership.founding.introducing.require_dialable", lambda _: None)
    read(*init, "--address", "lab_pc", "--host", "127.0.0.1")

    result = run("found", folder / "network.toml", *folder.glob("*/*.member"), "-o", folder / "other.json")

    assert "north must repeat `bflnode init --network`, because peers cannot dial 'lab_pc'" in complaint(result, 1)


def test_data_stay_where_an_address_is_corrected(folder: Path) -> None:
    options = ("--network", folder / "network.toml", "--name", "north", "--home", folder / "north", "--port", 24_001)
    answer = read("init", *options, "--address", "192.0.2.7")
    p2p = load_configuration(Home(folder / "north")).p2p

    assert (answer["samples"], answer["others"]) == ({"train": 4, "test": 4}, ["south", "east"])
    assert (p2p.host, p2p.port, p2p.external_host) == ("0.0.0.0", 24_001, "192.0.2.7")
    assert len(load_shard(Home(folder / "north").shard).train) == 4


@pytest.mark.parametrize(
    ("options", "fault"),
    [
        (("--name", "west"), "'west' is not one of the founders .*: give your name with --name, north, south and east"),
        (("--name", "north", "--host", "0.0.0.0"), "peers cannot dial 0.0.0.0: give --address"),
        (("--name", "north", "--port", "0"), "the other founders need a fixed port for this node"),
        (("--name", "north", "--data", "npz:none.npz"), "none.npz does not exist: check the path"),
        (("--name", "north", "--peer", "x"), "--peer is only for joining an existing network"),
        (("--name", "north", "--genesis", "x"), "give --genesis to join a network, or --network to found one"),
    ],
)
def test_what_a_founder_cannot_mean_is_refused(folder: Path, options: tuple[str, ...], fault: str) -> None:
    result = run("init", "--home", folder / "new", "--network", folder / "network.toml", *options)
    assert re.search(fault, complaint(result, result.exit_code))
    assert not (folder / "new").exists()


def test_a_newcomer_gets_peers_with_the_genesis_and_the_network_key_with_its_admission(folder: Path) -> None:
    for name in FOUNDERS:
        read("join", folder / "genesis.json", "--home", folder / name, "--yes")
    west = folder / "west"
    said = run("init", "--genesis", folder / "genesis.json", "--home", west, "--shard", folder / "north.npz")
    account = read("keys", "--home", west)["account"]

    assert f"have north run\n  bflnode keys admit --out admission.json {account}" in said.output
    with pytest.raises(HomeError, match="there is no such file; it comes with the admission"):
        load_network_key(Home(west), load_configuration(Home(west)))
    assert "can admit new members: ask its owner" in complaint(
        run("keys", "admit", account, "--home", folder / "south"), 1
    )
    credential = folder / "admission.json"
    assert run("keys", "admit", account, "--home", folder / "north", "--out", credential).exit_code == 0
    assert run("keys", "accept", credential, "--home", west).exit_code == 0

    home, north = Home(west), Home(folder / "north")
    assert load_network_key(home, load_configuration(home)) == load_network_key(north, load_configuration(north))
    assert str(load_network_key(north, load_configuration(north))) not in credential.read_text()
    assert len(load_configuration(home).p2p.persistent_peers) == 3
    assert home.load_credential() is not None


VERSIONED = TABLES.replace("[schema]\n", "[schema]\nversion = 2\n")


@pytest.mark.parametrize(
    ("text", "chain_id"),
    [
        (NETWORK, "959ad0f0e9aa50c3"),
        (VERSIONED, "7f09d10742480be0"),
        ("epsilon = 0" + VERSIONED, "27778174ea624670"),
        ('analysis = "describe"' + VERSIONED.replace("rounds = 3", ""), "63a43910f3e724c6"),
        ('architecture = "gam"' + VERSIONED.replace("rounds = 3", ""), "ec0d23c15595f53e"),
    ],
    ids=["images", "private table", "table", "analysis", "gam"],
)
def test_the_genesis_of_a_network_file_is_fixed_within_an_edition(tmp_path: Path, text: str, chain_id: str) -> None:
    """The chain id covers the members' signatures of the agreement's hash."""
    agreed = agreement(tmp_path, text)
    assert found(agreed, [member(agreed.hash, name) for name in FOUNDERS]).genesis.chain_id.hex()[:16] == chain_id


def test_an_unchecked_task_that_nodes_would_train_waits_for_the_founder(folder: Path) -> None:
    """The file's author has given a private task an earlier edition, and an epsilon above the founder's limit."""

    def downgrade(genesis: dict[str, Any]) -> None:
        genesis["edition"] = 11
        genesis["tasks"][0]["terms"]["epsilon_milli"] = 50_000
        genesis["tasks"][0]["specification"]["clusters"] = 1
        genesis["tasks"][0]["terms"] |= {"adapts_clusters": False, "has_group_models": False}

    home = Home(folder / "north")
    limit = load_configuration(home).training.epsilon

    joined = read("join", changed(folder, downgrade), "--home", home.root, "--yes", "--approval", "automatic")

    assert "approve it with `bflnode task approve 0`" in joined["unchecked_task"]
    assert (load_configuration(home).tasks.automatic, load_configuration(home).training.epsilon) == (False, limit)
    [pending] = read("task", "pending", "--home", home.root)
    assert "epsilon" in pending["obstacle"]
    assert BlobStore(home.blobs).has(home.load_genesis().tasks[0].specification.initial_model)
