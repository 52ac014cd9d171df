"""What a person calls accounts: read as written, and whatever is wrong with it costs the names alone."""

from pathlib import Path

import pytest

from bflnode.consensus.codec.keys import SecretKey, account_text
from bflnode.node.config.account_labels import with_names
from bflnode.node.config.account_names import Names, add_names, read_names
from bflnode.node.config.home import HomeError, make_home

BOB, EVE = (account_text(SecretKey(bytes([seed]) * 32).account) for seed in (1, 2))


def test_names_are_added_to_those_that_are_there_and_heard_of_at_once(tmp_path: Path) -> None:
    home = make_home(tmp_path / "home")
    names = Names(home.names_file)
    assert names.accounts() == {}

    add_names(home, {"Böb": BOB})
    assert names.accounts() == {"Böb": BOB}
    add_names(home, {"eve": EVE})
    assert names.accounts() == {"Böb": BOB, "eve": EVE}


def test_an_account_has_its_name_in_a_text_whole_or_by_its_first_digits() -> None:
    text = f"{BOB} copied {EVE[:12]}, not {BOB[:11]}"
    assert with_names(text, {"bob": BOB, "eve": EVE}) == f"bob copied eve, not {BOB[:11]}"


@pytest.mark.parametrize(
    ("content", "fault"),
    [("bob = 1", "write lines such as"), (f'bob = "{BOB[2:]}"', "hex digits, not"), ("bob =", "not valid TOML")],
)
def test_a_wrong_file_is_complained_about_once_and_names_nobody(
    tmp_path: Path, content: str, fault: str, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "names.toml"
    path.write_text(content)
    with pytest.raises(HomeError, match=fault):
        read_names(path)

    names = Names(path)
    assert (names.accounts(), names.accounts()) == ({}, {})
    assert caplog.text.count(fault) == 1
