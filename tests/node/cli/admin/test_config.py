"""`config show` has every setting with the value that a node would use, its source, and no secret."""

import json
import os

import pytest

from bflnode.node.config.settings import change_settings, load_configuration
from tests.consensus.economy.contract_harness import ordered
from tests.node.command_line import complaint, read, run
from tests.node.stored_homes import home_of

SECRET = "s3cr@t/x"


@pytest.fixture
def home(tmp_path, monkeypatch):
    for name in list(os.environ):
        if name.lower() == "https_proxy":
            monkeypatch.delenv(name)
    home = home_of(tmp_path / "home", ordered())
    home.configuration_file.write_text("")
    monkeypatch.setenv("BFLNODE_HOME", str(home.root))
    return home


def settings(*options):
    return {one.pop("name"): one for one in read("config", "show", *options)["settings"]}


def test_each_value_is_the_nodes_and_names_its_source(home, monkeypatch):
    change_settings(home, {"name": "node", "p2p": {"port": 1, "max_peers": 9}, "storage": {"blob_quota": "1KiB"}})
    monkeypatch.setenv("BFLNODE_P2P__PORT", "2")
    monkeypatch.setenv("bflnode_log_level", "debug")
    monkeypatch.setenv("BFLNODE_STORAGE", '{"keep_rounds": 3}')

    assert {name: (one["value"], one["source"], one["variable"]) for name, one in settings("--changed").items()} == {
        "name": ("node", "file", None),
        "log_level": ("debug", "environment", "bflnode_log_level"),
        "p2p.port": (2, "environment", "BFLNODE_P2P__PORT"),
        "p2p.max_peers": (9, "file", None),
        "storage.keep_rounds": (3, "environment", "BFLNODE_STORAGE"),
        "storage.blob_quota": (1024, "file", None),
    }
    loaded = load_configuration(home).model_dump(mode="json")
    expected = {name: loaded.pop(name) for name in ("name", "log_level")}
    expected |= {f"{section}.{key}": value for section, values in loaded.items() for key, value in values.items()}
    assert {name: one["value"] for name, one in settings().items()} == expected
    assert "p2p.port 2 (BFLNODE_P2P__PORT)" in " ".join(run("config").stdout.split())


@pytest.mark.parametrize("variable", ["", "BFLNODE_P2P__PROXY", "HTTPS_PROXY"])
@pytest.mark.parametrize("scheme", ["http://", ""])
def test_no_output_has_a_secret(home, monkeypatch, variable, scheme):
    proxy = f"{scheme}anna:{SECRET}@proxy.invalid:3128"
    (home.root / "token").write_text(SECRET)
    webhook = {"webhook_url": f"https://hooks.invalid/{SECRET}", "webhook_token_file": "token"}
    change_settings(home, {"notifications": webhook, "p2p": {"proxy": None if variable else proxy}})
    if variable:
        monkeypatch.setenv(variable, proxy)

    found = settings()

    assert {name: one["value"] for name, one in found.items() if one["is_masked"]} == {
        "p2p.proxy": f"{scheme}***@proxy.invalid:3128",
        "notifications.webhook_url": "***",
    }
    assert found["p2p.proxy"]["variable"] == (variable or None)
    everything = json.dumps(found) + run("config", "show").output
    assert [word for word in ("s3cr", "anna", "hooks.invalid") if word in everything] == []


@pytest.mark.parametrize(
    "content",
    [
        f'[p2p]\nproxy = "socks5://anna:{SECRET}@proxy.invalid"',
        f'[p2p]\nproxy = "http://anna:{SECRET}@proxy.invalid',
        f'[notifications]\nwebhook_url = "ftp://hooks.invalid/{SECRET}"',
        f'[notifications]\nwebhook = "https://hooks.invalid/{SECRET}"',
    ],
)
def test_the_error_about_a_wrong_setting_has_no_secret(home, content):
    home.configuration_file.write_text(content)

    assert "s3cr" not in complaint(run("config", "show"), 1)
