"""Unknown environment variables are refused, and known ones are not."""

import re
from pathlib import Path

import pytest

from bflnode.node.config.environment import setting_variables
from bflnode.node.config.home import HomeError, make_home
from bflnode.node.config.settings import load_configuration, setting_defaults
from tests.node.command_line import run

ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize(
    ("variable", "meant"),
    [
        ("BFLNODE_TRAINING_EPSILON", "BFLNODE_TRAINING__EPSILON"),
        ("BFLNODE_TRANING__EPSILON", "BFLNODE_TRAINING__EPSILON"),
        ("BFLNODE_TRAINING__EPSILON__", "BFLNODE_TRAINING__EPSILON"),
        ("BFLNODE_EPSILON", "BFLNODE_TRAINING__EPSILON"),
        ("bflnode_home", "BFLNODE_HOME"),
        ("BFLNODE_RPC", "with --rpc"),
        ("BFLNODE_RPC_PORT", "BFLNODE_RPC__PORT"),
        ("BFLNODE_XYZ", "BFLNODE_SECTION__KEY"),
    ],
)
def test_unknown_variable_is_refused_without_its_value(monkeypatch, tmp_path, variable, meant):
    monkeypatch.setenv(variable, "hidden")
    with pytest.raises(
        HomeError, match=f"^the environment variable '{variable}' is unknown: unset it, or [^:]*{meant}$"
    ):
        load_configuration(make_home(tmp_path))


def test_every_variable_in_the_source_is_known(monkeypatch):
    source = "".join(file.read_text() for folder in ("fl", "node", "storage") for file in (ROOT / folder).rglob("*.py"))
    for variable in {*re.findall(r"\bBFLNODE_\w+", source), "bflnode_log_level", "BFLNODE_P2P"}:
        monkeypatch.setenv(variable, "{}")
    assert ("log_level",) in setting_variables(setting_defaults())


def test_variables_of_kubernetes_services_are_not_settings(monkeypatch):
    for service in ("BFLNODE", "BFLNODE_RPC"):
        for suffix in ("SERVICE_HOST", "SERVICE_PORT_RPC", "PORT", "PORT_26657_TCP_ADDR"):
            monkeypatch.setenv(f"{service}_{suffix}", "1")
    assert setting_variables(setting_defaults()) == {}


def test_a_command_that_reads_no_settings_refuses_a_misspelt_home(monkeypatch, tmp_path):
    monkeypatch.setenv("BFLNODE_HOEM", str(tmp_path))
    assert "use BFLNODE_HOME" in run("stop", "--home", tmp_path).output


def test_two_spellings_of_a_variable_must_agree(monkeypatch):
    monkeypatch.setenv("BFLNODE_NAME", "one")
    monkeypatch.setenv("bflnode_name", "other")
    with pytest.raises(HomeError, match="BFLNODE_NAME and bflnode_name differ"):
        setting_variables(setting_defaults())


def test_an_empty_variable_never_erases_a_value(monkeypatch, tmp_path):
    home = make_home(tmp_path)
    monkeypatch.setenv("BFLNODE_P2P__PRIVATE_KEY_FILE", "")
    monkeypatch.setenv("BFLNODE_P2P__BOOTSTRAP", "")
    assert load_configuration(home).p2p.bootstrap == ()
    home.configuration_file.write_text('[P2P]\nprivate_key_file = "network.key"\n')
    with pytest.raises(HomeError, match="BFLNODE_P2P__PRIVATE_KEY_FILE is empty: unset it"):
        load_configuration(home)


def test_spaces_and_a_trailing_comma_add_nothing_to_a_list(monkeypatch, tmp_path):
    monkeypatch.setenv("BFLNODE_P2P__PERSISTENT_PEERS", " /ip4/1/tcp/2 ,")
    p2p = load_configuration(make_home(tmp_path), {"p2p": {"bootstrap": [" /ip4/3/tcp/4 "]}}).p2p
    assert (p2p.persistent_peers, p2p.bootstrap) == (("/ip4/1/tcp/2",), ("/ip4/3/tcp/4",))
