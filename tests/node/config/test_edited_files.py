"""Files that people edit say the same whatever program saved them."""

import json
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path

import pytest

from bflnode.consensus.chain.genesis import format_genesis
from bflnode.consensus.codec.keys import SecretKey, account_text
from bflnode.consensus.codec.types import ChainId, Hash
from bflnode.fl.tables.loading import TableOptions, read_site
from bflnode.fl.tables.readers.reading import read_table
from bflnode.fl.tables.schemas.schema_text import read_schema
from bflnode.node.config.home import Home, HomeError, read_credential, read_genesis, read_seed
from bflnode.node.config.settings import load_configuration
from bflnode.node.diagnosis.secrets_removal import Secrets
from bflnode.node.experiments.file import read_experiment
from bflnode.node.keys.keystore import PASSPHRASE_FILE_VARIABLE, passphrase_from_file
from bflnode.node.membership.decisions.upgrades import approve, read_approval
from bflnode.node.membership.founding.member import read_members
from bflnode.node.membership.founding.network_file import draft_for_tables, read_agreement
from bflnode.node.p2p.address_book import AddressBook
from bflnode.node.p2p.protection.bans import Ban, Bans
from bflnode.node.testnets.folder import load_testnet
from tests.node.drivers import genesis_of
from tests.node.membership.founding.founders import NETWORK, SCHEMA, member
from tests.node.tasks.task_files import read_order
from tests.saved_texts import saved

KEY = SecretKey.from_seed(bytes(range(32)))

SETTINGS = '# Prüfnetz\nname = "Zoë"\n[p2p]\nport = 7\npersistent_peers = [\n"/ip4/192.0.2.7/tcp/1",\n]\n'

ORDER = 'name = "pets"\narchitecture = "mlp/1x6x5/3"\nreward = 0.25\n'

PEER = "/ip4/192.0.2.7/tcp/1/p2p/12D3KooWGC6TvWhfajpgX6wvJHhYvKpTGRW4xGdjw3cPhZ7fkgcz"


def _settings(path: Path) -> object:
    home = Home(path.parent)
    home.configuration_file.parent.mkdir(exist_ok=True)
    home.configuration_file.write_bytes(path.read_bytes())
    return load_configuration(home).model_dump()


def _testnet(path: Path) -> object:
    (path.parent / "testnet.json").write_bytes(path.read_bytes())
    return load_testnet(path.parent)


def _answers(path: Path) -> object:
    table = path.with_name("site.csv")
    table.write_text("age,sex\n41,m\n52,f\n")
    return read_site(table, TableOptions(answers=path)).answers


def _passphrase(path: Path) -> object:
    with pytest.MonkeyPatch.context() as patched:
        patched.setenv(PASSPHRASE_FILE_VARIABLE, str(path))
        return passphrase_from_file()


READERS: dict[str, tuple[str, Callable[[Path], object]]] = {
    "settings": (SETTINGS, _settings),
    "genesis": (format_genesis(genesis_of(4)), read_genesis),
    "testnet": (json.dumps({"options": {"rounds": 3}, "nodes": ["node0"]}, indent=2), _testnet),
    "key": (f"{KEY.seed.hex()}\n", read_seed),
    "key in capitals": (f"{KEY.seed.hex().upper()}\n", read_seed),
    "credential": (json.dumps({"account": account_text(KEY.account), "credential": "07" * 64}), read_credential),
    "approval": (approve(KEY, ChainId(bytes(32)), 2, 9).text, read_approval),
    "order": (ORDER, read_order),
    "experiment": ('name = "small"\n[[methods]]\nname = "fedavg"\n', lambda path: read_experiment(path)[0]),
    "network": (NETWORK, read_agreement),
    "member": (member(Hash(bytes(32)), "north").to_text(), read_members),
    "schema": (SCHEMA, read_schema),
    "network with a schema": (SCHEMA, lambda path: draft_for_tables(path).strip()),
    "answers": ('factor.chol = 38.67  # Labor Süd\nvalue.sex.m = "männlich"\n', _answers),
    "address book": (
        json.dumps({"peers": [{"address": PEER, "met_ms": 5}]}),
        lambda path: AddressBook(lambda: 7, path).proven,
    ),
    "bans": (json.dumps({"bans": [asdict(Ban("192.0.2.7", 9, "flood"))]}), lambda path: Bans(lambda: 7, path).all()),
}
"""The text of each kind of file, and what its reader makes of it."""

ANY_ENCODING: dict[str, tuple[str, Callable[[Path], object]]] = {
    "passphrase": ("correct horse battery stäple\n", _passphrase),
    "table": ("Größe;Stadt\n1,5;Köln\n\n2,5;Bonn\n", lambda path: str(read_table(path).columns)),
}
"""Files that may have an old code page too."""


@pytest.mark.parametrize("name", READERS | ANY_ENCODING)
def test_every_file_says_the_same_however_it_was_saved(tmp_path: Path, name: str) -> None:
    text, read = (READERS | ANY_ENCODING)[name]
    path = tmp_path / "file"
    path.touch(mode=0o600)
    path.write_text(text, encoding="utf-8")
    right = read(path)
    assert right
    for content in (*saved(text), *saved(f"{text}\n\n")):
        path.write_bytes(content)
        assert read(path) == right


@pytest.mark.parametrize("name", sorted(READERS.keys() - {"address book", "bans"}))
def test_every_file_of_a_code_page_is_refused_with_the_remedy(tmp_path: Path, name: str) -> None:
    path = tmp_path / "file"
    path.touch(mode=0o600)
    path.write_bytes("# Zoë".encode("cp1252"))
    with pytest.raises((HomeError, ValueError), match="save it again with the encoding UTF-8"):
        READERS[name][1](path)


def test_secrets_are_removed_from_logs_however_their_file_was_saved(tmp_path: Path) -> None:
    home = Home(tmp_path)
    home.configuration_file.parent.mkdir()
    home.network_key_file.write_text(KEY.seed.hex(), encoding="utf-16")
    home.configuration_file.write_text('[p2p]\npassword = "correct horse battery"\n', encoding="utf-16")
    log = f"key {KEY.seed.hex()} and correct horse battery".encode()
    assert Secrets(home).remove_from(log) == b"key [removed] and [removed]"
