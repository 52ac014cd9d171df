"""Settings: flag > environment > file > default, and every mistake named."""

from pathlib import Path

import pytest

from bflnode.node.config.home import Home, HomeError, make_home
from bflnode.node.config.settings import Configuration, load_configuration, shard_path


@pytest.fixture
def home(tmp_path: Path) -> Home:
    return make_home(tmp_path)


def write(home: Home, text: str) -> None:
    home.configuration_file.write_text(text, encoding="utf-8")


def test_a_home_without_settings_has_the_defaults(home: Home) -> None:
    configuration = load_configuration(home)
    assert configuration.p2p.port == 26656
    assert configuration.rpc.host == "127.0.0.1"
    assert configuration.training.enabled
    assert shard_path(home, configuration) == home.shard


def test_a_flag_beats_the_environment_which_beats_the_file(home: Home, monkeypatch: pytest.MonkeyPatch) -> None:
    write(home, '[p2p]\nport = 1\nhost = "10.0.0.1"\nmax_peers = 7\n[rpc]\nport = 4\n')
    monkeypatch.setenv("BFLNODE_P2P__PORT", "2")
    monkeypatch.setenv("BFLNODE_P2P__HOST", "10.0.0.2")
    p2p = load_configuration(home, {"p2p": {"port": 3}}).p2p
    assert (p2p.port, p2p.host, p2p.max_peers) == (3, "10.0.0.2", 7)


def test_a_relative_home_of_the_user_is_expanded_in_the_shards_path(home: Home) -> None:
    write(home, '[training]\nshard = "~/data.npz"\n')
    assert shard_path(home, load_configuration(home)) == Path.home() / "data.npz"


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("[p2p]\nport = 70000\n", "p2p.port"),
        ("[p2p]\nprot = 1\n", "p2p.prot: there is no such setting"),
        ('[training]\ndevice = "tpu"\n', "training.device"),
        ('log_level = "loud"\n', "log_level"),
        ("p2p = 3\n", "p2p"),
        ('[tasks]\nrequesters = ["3fa9"]\n', r"tasks\.requesters\.0: (?!Value)"),
        ("[p2p", "config.toml is not valid TOML"),
        ("[training]\nenabled = True\n", r"line 2, column 11.*true and false must be lower case"),
        ("name = “mine”\n", r"line 1, column 8.*text needs straight quotes"),
        ("unknown = 1\n", "unknown"),
    ],
)
def test_a_mistake_in_the_file_is_named(home: Home, text: str, named: str) -> None:
    write(home, text)
    with pytest.raises(HomeError, match=named):
        load_configuration(home)


def test_a_file_that_is_not_text_is_named(home: Home) -> None:
    home.configuration_file.write_bytes(b"\xff\xff")
    with pytest.raises(HomeError, match=r"config\.toml"):
        load_configuration(home)


def test_a_file_that_cannot_be_read_is_named(home: Home) -> None:
    home.configuration_file.mkdir()
    with pytest.raises(HomeError, match=r"config\.toml"):
        load_configuration(home)


def test_a_bad_environment_variable_is_named(home: Home, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BFLNODE_RPC__PORT", "many")
    with pytest.raises(HomeError, match=r"rpc\.port"):
        load_configuration(home)


def test_settings_cannot_be_changed_while_running(home: Home) -> None:
    configuration = load_configuration(home)
    with pytest.raises(ValueError, match="frozen"):
        configuration.name = "other"
    assert isinstance(configuration, Configuration)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ('[p2p]\npersistent_peers = "/ip4/192.0.2.7"\n', "p2p.persistent_peers: give a list in brackets, it is"),
        ('[p2p]\nport = "many"\n', "p2p.port: give a whole number, it is 'many'"),
        ("[p2p]\nport = 70000\n", "p2p.port: give at most 65535, it is 70000"),
        ("[p2p]\nmax_peers = 0\n", "p2p.max_peers: give at least 1, it is 0"),
        ('[p2p]\nmdns = "perhaps"\n', "p2p.mdns: give true or false, it is 'perhaps'"),
        ('[training]\ndevice = "tpu"\n', "training.device: give 'auto', 'cpu' or 'cuda', it is 'tpu'"),
        ('[storage]\nblob_quota = "much"\n', "storage.blob_quota: give a number of bytes, or text such as"),
        ("[tasks]\nleast_reward = nan\n", "tasks.least_reward: give a finite number, it is nan"),
        ("name = 3\n", "name: give text in quotes, it is 3"),
        ("p2p = 3\n", "p2p: give a table, it is 3"),
    ],
)
def test_a_value_that_cannot_be_is_refused_with_what_to_give(home: Home, text: str, words: str) -> None:
    write(home, text)
    with pytest.raises(HomeError) as caught:
        load_configuration(home)
    assert f"setting {words}" in str(caught.value)


def test_letter_case_does_not_matter_where_there_are_words_to_choose_from(
    home: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(home, 'log_level = "WARNING"\n[training]\ndevice = "CPU"\n')
    monkeypatch.setenv("BFLNODE_SIGNING__NEW_LOG", "Vote")
    configuration = load_configuration(home)
    found = (configuration.log_level, configuration.training.device, configuration.signing.new_log)
    assert found == ("warning", "cpu", "vote")


@pytest.mark.parametrize(
    "text", ["/ip4/1/tcp/2,/ip4/3/tcp/4", "/ip4/1/tcp/2, /ip4/3/tcp/4", '["/ip4/1/tcp/2", "/ip4/3/tcp/4"]']
)
def test_a_list_in_the_environment_has_commas_or_is_json(
    home: Home, monkeypatch: pytest.MonkeyPatch, text: str
) -> None:
    monkeypatch.setenv("BFLNODE_P2P__BOOTSTRAP", text)
    assert load_configuration(home).p2p.bootstrap == ("/ip4/1/tcp/2", "/ip4/3/tcp/4")


def test_a_list_in_the_environment_that_is_half_json_is_not_blamed_on_the_file(
    home: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("BFLNODE_P2P__BOOTSTRAP", '["/ip4/1/tcp/2"')
    with pytest.raises(HomeError, match="write lists as JSON, or with commas") as caught:
        load_configuration(home)
    assert "TOML" not in str(caught.value)


def test_a_relative_path_of_own_data_is_meant_from_the_home(home: Home, monkeypatch: pytest.MonkeyPatch) -> None:
    write(home, '[training]\nshard = "own.npz"\n')
    monkeypatch.chdir("/")
    assert shard_path(home, load_configuration(home)) == home.root / "own.npz"
