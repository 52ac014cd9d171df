"""Homes of a testnet: one genesis, keys and per-site data, addresses of each other, newcomers, and refusals."""

import json
import stat
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from PIL import Image

from bflnode.consensus.chain.specification import AggregationFunctionId, ProbeMode, Similarity, StrategyId, Weighting
from bflnode.consensus.codec.keys import admission_payload, verify
from bflnode.consensus.codec.types import TOKEN
from bflnode.fl.data.samples import DatasetError, load_shard
from bflnode.fl.loaders import datasets
from bflnode.fl.models.architectures import UnknownArchitecture, architecture
from bflnode.fl.models.task_model import task_model
from bflnode.node.cli.testnets.setup import DATASETS
from bflnode.node.config.home import Home, HomeError
from bflnode.node.config.settings import load_configuration
from bflnode.node.p2p.transport.listening import check_port_is_free
from bflnode.node.p2p.transport.peer_identity import peer_id_text
from bflnode.node.testnets import folder as testnet_folder
from bflnode.node.testnets import homes as testnet_homes
from bflnode.node.testnets.folder import SPARE_SHARDS, free_ports, load_testnet
from bflnode.node.testnets.homes import add_node, make_testnet
from bflnode.storage.blob_store import BlobStore
from tests.node.command_line import run

NODES = 4
OPTIONS = testnet_homes.TestnetOptions(validators=NODES, rounds=3, alpha=0.5)


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> testnet_homes.Testnet:
    """A testnet that tests only look at."""
    return make_testnet(tmp_path_factory.mktemp("homes") / "net", OPTIONS)


def files(directory: Path) -> list[Path]:
    return sorted(directory.rglob("*"))


def test_all_homes_have_one_genesis_whose_validators_they_are(made: testnet_homes.Testnet) -> None:
    genesis = made.homes[0].load_genesis()

    assert {home.load_genesis().chain_id for home in made.homes} == {genesis.chain_id}
    accounts = sorted(home.load_account_key().account for home in made.homes)
    assert [validator.account for validator in genesis.validators] == accounts
    assert {validator.stake for validator in genesis.validators} == {5 * TOKEN}


def test_keys_are_different_and_for_their_owner_only(made: testnet_homes.Testnet) -> None:
    keys = [key for home in made.homes for key in (home.account_key_file, home.peer_key_file)]
    keys.append(made.directory / "admission.key")

    assert len({key.read_text() for key in keys}) == 2 * NODES + 1
    assert {stat.S_IMODE(key.stat().st_mode) for key in keys} == {0o600}


def test_of_each_pair_of_nodes_the_later_one_dials_the_earlier(made: testnet_homes.Testnet) -> None:
    settings = [load_configuration(home) for home in made.homes]
    addresses = tuple(
        f"/ip4/127.0.0.1/tcp/{own.p2p.port}/p2p/{peer_id_text(home.load_peer_seed())}"
        for home, own in zip(made.homes, settings, strict=True)
    )

    assert [own.p2p.persistent_peers for own in settings] == [addresses[:index] for index in range(NODES)]
    ports = [port for own in settings for port in (own.p2p.port, own.rpc.port)]
    assert len(set(ports)) == 2 * NODES


def test_the_data_is_spread_without_loss_over_nodes_and_spares(made: testnet_homes.Testnet) -> None:
    spare = sorted((made.directory / "spare").iterdir())
    shards = [load_shard(path) for path in (*(home.shard for home in made.homes), *spare)]
    whole = datasets.load("digits", None, datasets.LoadOptions(seed=OPTIONS.seed, test_share=0.35))

    assert len(spare) == SPARE_SHARDS
    assert sum(len(shard.train) for shard in shards) == len(whole.train)
    assert all(len(shard.train) >= 10 and len(shard.test) >= 2 for shard in shards)


def test_every_home_holds_the_tasks_files_and_no_samples_that_its_rules_do_not_need(
    made: testnet_homes.Testnet,
) -> None:
    specification = made.homes[0].load_genesis().tasks[0].specification

    assert (specification.probe_set, specification.validation_set) == (bytes(32), bytes(32))
    for home in made.homes:
        assert (
            BlobStore(home.blobs).size(specification.initial_model) == task_model(specification.architecture).size_bytes
        )
        assert [path.name for path in home.blobs.glob("??/*")] == [specification.initial_model.hex()]
        assert home.test_set.exists()


@pytest.mark.parametrize(
    ("changes", "has_probe", "has_validation"),
    [
        ({"rule": "paa"}, True, False),
        ({"rule": "paa", "probe_mode": "aggregator"}, False, False),
        ({"pay": "shapley"}, False, True),
        ({"consensus": "race"}, False, False),
    ],
)
def test_sets_of_samples_are_made_for_rules_that_use_them(
    tmp_path: Path, changes: dict[str, Any], has_probe: bool, has_validation: bool
) -> None:
    made = make_testnet(tmp_path / "net", replace(OPTIONS, **changes))
    specification, blobs = made.homes[0].load_genesis().tasks[0].specification, BlobStore(made.homes[1].blobs)

    assert blobs.has(specification.probe_set) == has_probe
    assert blobs.has(specification.validation_set) == has_validation


@pytest.mark.parametrize(("options", "expected"), [((), (8, True)), (("--clusters", 2), (2, False))])
def test_two_clusters_are_fixed_only_if_they_were_asked_for(tmp_path, options, expected):
    assert run("testnet", "init", "-v", 3, "--samples", 300, *options, "-o", tmp_path / "net").exit_code == 0
    (task,) = Home(tmp_path / "net" / "node0").load_genesis().tasks

    assert (task.specification.clusters, task.terms.adapts_clusters) == expected


@pytest.mark.parametrize(("edition", "cause"), [(11, "can give wrong results"), (99, "knows no later one")])
def test_a_new_testnet_has_only_the_latest_edition(tmp_path, edition, cause):
    refused = run("testnet", "init", "--edition", edition, "-o", tmp_path / "net")

    assert (refused.exit_code, f"{cause}: leave out --edition" in refused.stderr) == (2, True)


def test_the_task_is_what_was_asked_for(tmp_path: Path) -> None:
    options = replace(
        OPTIONS,
        rounds=7,
        clusters=3,
        epochs=2,
        batch_size=16,
        learning_rate_micro=50_000,
        probe_mode="aggregator",
        weighting="samples",
        rule="prior-rows",
        step_permille=1500,
        momentum_permille=0,
        shared_permille=400,
        similarity="prototypes",
        psi=8,
        min_clients=2,
        architecture="cnn/1x8x8/10",
    )

    (task,) = make_testnet(tmp_path / "net", options).homes[0].load_genesis().tasks

    specification = task.specification
    assert (specification.rounds, specification.clusters, specification.psi) == (7, 3, 8)
    assert (specification.epochs, specification.batch_size, specification.learning_rate_micro) == (2, 16, 50_000)
    assert (specification.probe_mode, specification.weighting) == (ProbeMode.AGGREGATOR, Weighting.SAMPLES)
    assert (specification.rule, specification.step_permille) == (StrategyId.PRIOR_ROWS, 1500)
    assert (specification.momentum_permille, specification.shared_permille) == (0, 400)
    assert (specification.clients_min, specification.clients_start) == (2, NODES)
    assert specification.architecture == "cnn/1x8x8/10"
    assert task.escrow == 7 * specification.reward


def test_learning_starts_from_a_model_that_is_named(tmp_path: Path) -> None:
    start = architecture("mlp/1x8x8/10").initial_weights(7)
    (tmp_path / "start").write_bytes(start)
    home = make_testnet(tmp_path / "net", replace(OPTIONS, initial=str(tmp_path / "start"))).homes[0]
    assert BlobStore(home.blobs).get(home.load_genesis().tasks[0].specification.initial_model) == start


def test_an_aggregator_that_shares_the_machine_with_many_nodes_has_longer() -> None:
    assert [testnet_homes._local_deadlines(nodes).aggregate_ms for nodes in (4, 20, 64)] == [20_000, 20_000, 64_000]


def test_a_combination_and_its_numbers_are_what_was_asked_for(tmp_path: Path) -> None:
    options = replace(OPTIONS, combination="trimmed-mean", hostile_permille=250, clip_permille=1500)

    (task,) = make_testnet(tmp_path / "net", options).homes[0].load_genesis().tasks

    found = task.specification
    assert (found.rule, found.combination) == (StrategyId.PRIOR_ROWS, AggregationFunctionId.TRIMMED_MEAN)
    assert (found.hostile_permille, found.clip_permille) == (250, 1500)
    assert found.shared_permille == 1000, "a combination that bounds hostile clients works on all of them"


@pytest.mark.parametrize(
    ("rule", "numbers", "similarity"),
    [("prior-rows", (1250, 700, 0), Similarity.UPDATES), ("paa", (1000, 0, 1000), Similarity.PROTOTYPES)],
)
def test_settings_are_those_of_the_rule_unless_asked_otherwise(
    tmp_path: Path, rule: str, numbers: tuple[int, int, int], similarity: Similarity
) -> None:
    (task,) = make_testnet(tmp_path / "net", replace(OPTIONS, rule=rule)).homes[0].load_genesis().tasks

    found = task.specification
    assert (found.step_permille, found.momentum_permille, found.shared_permille) == numbers
    assert found.similarity is similarity


@pytest.mark.parametrize(
    ("changes", "complaint"),
    [
        ({"rule": "paa", "shared_permille": 500}, "leave out --shared, or use --rule prior-rows"),
        ({"similarity": "updates", "probe_mode": "aggregator"}, "leave out --probe-mode, or use --similarity"),
        ({"probe_mode": "aggregator"}, "leave out --probe-mode, or use --similarity"),
    ],
)
def test_what_means_nothing_together_is_refused(tmp_path: Path, changes: dict[str, Any], complaint: str) -> None:
    with pytest.raises(HomeError, match=complaint):
        make_testnet(tmp_path / "net", replace(OPTIONS, **changes))


def test_weights_that_a_combination_would_ignore_are_refused(tmp_path: Path) -> None:
    with pytest.raises(HomeError, match="median counts clients equally: leave out --weighting samples"):
        make_testnet(tmp_path / "net", replace(OPTIONS, combination="median", weighting="samples"))
    assert not (tmp_path / "net").exists()


@pytest.mark.parametrize(("validators", "needed"), [(1, 1), (3, 3), (4, 3), (5, 4), (6, 5), (7, 5), (20, 14)])
def test_a_round_needs_more_than_two_thirds_of_the_nodes(validators: int, needed: int) -> None:
    assert testnet_homes.TestnetOptions(validators=validators).clients_min == needed
    assert 3 * needed > 2 * validators


def test_the_same_seed_gives_the_same_data_and_model_but_other_keys(
    made: testnet_homes.Testnet, tmp_path: Path
) -> None:
    again = make_testnet(tmp_path / "net", OPTIONS)

    for one, other in zip(made.homes, again.homes, strict=True):
        assert one.shard.read_bytes() == other.shard.read_bytes()
        assert one.load_account_key().account != other.load_account_key().account
    first, second = (testnet.homes[0].load_genesis().tasks[0].specification for testnet in (made, again))
    assert (first.initial_model, first.probe_set) == (second.initial_model, second.probe_set)


@pytest.mark.parametrize(("architecture", "shape"), [("", (3, 64, 64)), ("cnn/3x16x16/2", (3, 16, 16))])
def test_images_of_several_sizes_are_scaled_to_what_the_model_takes(
    tmp_path: Path, architecture: str, shape: tuple[int, int, int]
) -> None:
    generator = np.random.default_rng(0)
    for name in ("ash", "birch"):
        (tmp_path / "photos" / name).mkdir(parents=True)
        for number in range(120):
            pixels = generator.integers(0, 256, (8 + number % 3, 9, 3), dtype=np.uint8)
            Image.fromarray(pixels).save(tmp_path / "photos" / name / f"{number}.png")
    options = replace(OPTIONS, validators=1, alpha=0, dataset="imagefolder", dataset_path=str(tmp_path / "photos"))
    made = make_testnet(tmp_path / "net", replace(options, architecture=architecture))
    shard = load_shard(made.homes[0].shard)
    assert (shard.input_shape, shard.train.class_names) == (shape, ("ash", "birch"))


def test_what_no_rule_needs_of_own_data_stays_with_the_nodes(tmp_path: Path) -> None:
    whole = datasets.load("digits", None)
    datasets.save_shard(tmp_path / "patients.npz", whole)
    made = make_testnet(tmp_path / "net", replace(OPTIONS, dataset="npz", dataset_path=str(tmp_path / "patients.npz")))
    tests = [load_shard(path).test for path in (*(home.shard for home in made.homes), *made.directory.glob("spare/*"))]

    assert sum(map(len, tests)) + len(load_shard(made.directory / "test.npz").test) == len(whole.test)


@pytest.mark.parametrize(("cores", "each"), [(2, 1), (11, 2), (64, 16)])
def test_the_nodes_divide_the_cores(made, monkeypatch, cores, each):
    monkeypatch.setattr(testnet_folder, "usable_cores", lambda: cores)
    assert [testnet_folder.share_of_cores(home) for home in made.homes] == [each] * NODES


def test_a_node_outside_a_readable_testnet_has_all_cores(tmp_path, caplog):
    assert (testnet_folder.share_of_cores(Home(tmp_path / "node")), caplog.text) == (0, "")
    (tmp_path / "testnet.json").write_text("{")
    assert testnet_folder.share_of_cores(Home(tmp_path / "node")) == 0
    assert "testnet.json is damaged" in caplog.text


def test_ports_follow_the_base_port(tmp_path: Path) -> None:
    testnet = make_testnet(tmp_path / "net", replace(OPTIONS, base_port=21_000))

    settings = [load_configuration(home) for home in testnet.homes]
    assert [each.p2p.port for each in settings] == [21_000, 21_002, 21_004, 21_006]
    assert [each.rpc.port for each in settings] == [21_001, 21_003, 21_005, 21_007]


def test_a_port_that_was_found_is_found_by_nobody_else_and_can_be_listened_on(monkeypatch: pytest.MonkeyPatch) -> None:
    [port] = free_ports(0, 1)
    monkeypatch.setattr(testnet_folder, "FIRST_PORT", port)
    monkeypatch.setattr(testnet_folder, "LAST_PORT", port + 2)  # one place to look at
    with pytest.raises(HomeError, match="found no 1 free ports"):
        free_ports(0, 1)
    check_port_is_free("127.0.0.1", port)


def test_a_testnet_is_read_back_as_it_was_made(made: testnet_homes.Testnet) -> None:
    assert load_testnet(made.directory) == made


def test_an_added_node_has_a_valid_credential_data_and_all_addresses(tmp_path: Path) -> None:
    testnet = make_testnet(tmp_path / "net", OPTIONS)
    spare = (testnet.directory / "spare" / "shard0.npz").read_bytes()

    grown, home = add_node(testnet)

    genesis, account = home.load_genesis(), home.load_account_key().account
    credential = home.load_credential()
    assert credential is not None
    verify(genesis.admission_key, "admit", genesis.chain_id, admission_payload(account), credential)
    assert home.shard.read_bytes() == spare
    assert len(load_configuration(home).p2p.persistent_peers) == NODES
    assert grown.nodes == (*testnet.nodes, "node4")
    assert load_testnet(testnet.directory) == grown


def test_nodes_can_be_added_until_the_data_is_used_up(tmp_path: Path) -> None:
    testnet = make_testnet(tmp_path / "net", OPTIONS)
    for _ in range(SPARE_SHARDS):
        testnet, _ = add_node(testnet)

    with pytest.raises(HomeError, match="holds no more data"):
        add_node(testnet)

    assert not (testnet.directory / f"node{NODES + SPARE_SHARDS}").exists()


def test_a_folder_with_something_in_it_is_refused_and_left_alone(tmp_path: Path) -> None:
    (tmp_path / "precious").write_text("1")

    with pytest.raises(HomeError, match=r"is not empty \(it has precious\)"):
        make_testnet(tmp_path, OPTIONS)

    assert files(tmp_path) == [tmp_path / "precious"]


@pytest.mark.parametrize(
    ("change", "error", "message"),
    [
        ({"min_clients": 5}, HomeError, "a round needs 5 clients but there are 4 nodes"),
        ({"base_port": 65_530}, HomeError, "ports 65530 to 65537 do not exist"),
        ({"dataset": "nothing"}, DatasetError, "unknown dataset kind 'nothing'"),
        ({"dataset": "npz", "dataset_path": "/nowhere.npz"}, DatasetError, "/nowhere.npz does not exist"),
        ({"validators": 400}, DatasetError, "for 400 --validators and 3 later nodes: .* too few for 403 clients"),
        ({"architecture": "mlp/1x9x9/10"}, DatasetError, "doesn't fit the data: digits has 1x8x8 and 10 classes"),
        ({"architecture": "transformer"}, UnknownArchitecture, "is not an architecture id"),
    ],
)
def test_what_cannot_be_made_is_said_clearly(
    tmp_path: Path, change: dict[str, object], error: type[Exception], message: str
) -> None:
    with pytest.raises(error, match=message):
        make_testnet(tmp_path / "net", replace(OPTIONS, **change))
    assert files(tmp_path) == [], "the same command can be given again"


def test_a_failure_leaves_what_was_there_before(tmp_path: Path) -> None:
    log = tmp_path / "run" / "launcher.log"
    log.parent.mkdir()
    log.write_text("started")
    with pytest.raises(HomeError, match="ports 65530"):
        make_testnet(tmp_path, replace(OPTIONS, base_port=65_530))
    assert files(tmp_path) == [log.parent, log]


@pytest.mark.parametrize(
    ("folder", "name"), [("Prüfnetz", "testnet-Prufnetz"), ("テスト", "testnet-"), ("testnet", "testnet")]
)
def test_a_folder_may_have_any_letters(tmp_path: Path, folder: str, name: str) -> None:
    testnet = make_testnet(tmp_path / folder, replace(OPTIONS, validators=1))
    assert testnet.homes[0].load_genesis().name == name


def test_a_node_that_cannot_be_added_leaves_no_home(tmp_path: Path) -> None:
    testnet = make_testnet(tmp_path / "net", replace(OPTIONS, validators=1))
    key = testnet.directory / "admission.key"
    key.rename(tmp_path / "elsewhere")
    before = files(testnet.directory)
    with pytest.raises(HomeError, match=r"admission\.key"):
        add_node(testnet)
    assert files(testnet.directory) == before
    (tmp_path / "elsewhere").rename(key)
    assert add_node(testnet)[1].load_credential() is not None


def test_a_path_too_long_for_a_socket_is_refused(tmp_path: Path) -> None:
    with pytest.raises(HomeError, match="bytes too long for sockets"):
        make_testnet(tmp_path / ("x" * 100), OPTIONS)


def without_file(directory: Path) -> None:
    (directory / "testnet.json").unlink()


def with_half_a_file(directory: Path) -> None:
    path = directory / "testnet.json"
    path.write_text(path.read_text()[:40])


def with_unknown_option(directory: Path) -> None:
    path = directory / "testnet.json"
    content = json.loads(path.read_text())
    content["options"]["colour"] = "red"
    path.write_text(json.dumps(content))


@pytest.mark.parametrize(
    ("damage", "message"),
    [(without_file, "is not a testnet"), (with_half_a_file, "is damaged"), (with_unknown_option, "is damaged")],
)
def test_a_folder_that_is_no_testnet_is_named(tmp_path: Path, damage: Callable[[Path], None], message: str) -> None:
    (tmp_path / "testnet.json").write_text(json.dumps({"options": {"validators": 4}, "nodes": ["node0"]}))
    damage(tmp_path)

    with pytest.raises(HomeError, match=message):
        load_testnet(tmp_path)


def test_an_unknown_node_is_answered_with_those_there_are(made: testnet_homes.Testnet) -> None:
    assert made.home("node1") == Home(made.directory / "node1")
    with pytest.raises(HomeError, match="has no node 'node9': it has node0, node1, node2, node3"):
        made.home("node9")


def test_the_command_line_offers_every_kind_of_data_but_tables_which_come_as_sites() -> None:
    assert {*DATASETS, "table"} == set(datasets.KINDS)
