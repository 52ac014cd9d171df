"""Member files: mail and chat may do what they like to lines, and no other change passes."""

from pathlib import Path

import pytest

from bflnode.consensus.codec.types import Hash
from bflnode.node.config.home import HomeError
from bflnode.node.membership.founding.member import SignedMember, read_members
from tests.node.membership.founding.founders import key_of, member

AGREED = Hash(bytes([7]) * 32)


def read(folder: Path, text: str, encoding: str = "utf-8") -> tuple[SignedMember, ...]:
    path = folder / "a.member"
    path.write_text(text, encoding=encoding)
    return read_members(path)


def test_a_member_file_is_read_back(tmp_path: Path) -> None:
    signed = member(AGREED, "north")

    assert read(tmp_path, signed.to_text()) == (signed,)
    assert (signed.member.account, signed.is_genuine) == (key_of("north").account, True)


def test_it_has_an_address_that_nodes_understand() -> None:
    assert str(member(AGREED, "north").member.multiaddr).startswith("/ip4/192.0.2.7/tcp/555/p2p/12D3KooW")
    assert str(member(AGREED, "north", host="fd00::7").member.multiaddr).startswith("/ip6/fd00::7/tcp/555/p2p/")
    assert str(member(AGREED, "north", host="n.example.org").member.multiaddr).startswith("/dns/n.example.org/tcp/555/")
    assert member(AGREED, "north", host="", port=0).member.multiaddr is None


def test_mail_and_chat_may_quote_wrap_and_join_it(tmp_path: Path) -> None:
    north, south = member(AGREED, "north"), member(AGREED, "south")
    quoted = "Hello all,\n" + "".join(f"> {line}\n" for line in north.to_text().splitlines())
    wrapped = south.to_text().replace("-----", "—").upper().replace("\n", " \r\n\r\n")

    assert read(tmp_path, quoted + wrapped) == (north, south)
    assert read(tmp_path, quoted + wrapped, "utf-16") == (north, south)


@pytest.mark.parametrize(
    ("damage", "fault"),
    [
        (lambda text: text[: len(text) // 2], "not a member file, or is incomplete: give the complete files that"),
        (lambda text: text.replace("\n", "", 3)[:240] + text[260:], "damaged in transit .*have it sent again"),
        (
            lambda text: text.replace(b"192.0.2.7".hex(), b"192.0.2.8".hex()),
            "its signature is invalid",
        ),
        (lambda _: "", "not a member file"),
    ],
)
def test_a_damaged_file_is_refused(tmp_path: Path, damage: object, fault: str) -> None:
    text = member(AGREED, "north").to_text()
    digits = "".join(text.splitlines()[2:-1])
    whole = f"-----BEGIN BFLNODE MEMBER-----\n{digits}\n-----END BFLNODE MEMBER-----\n"
    assert read(tmp_path, whole)
    with pytest.raises(HomeError, match=fault):
        read(tmp_path, damage(whole))  # type: ignore[operator]


def test_an_address_that_says_something_else_as_well_is_refused(tmp_path: Path) -> None:
    signed = member(AGREED, "north", host="192.0.2.7/tcp/1/p2p/x")
    with pytest.raises(HomeError, match="its address is invalid"):
        read(tmp_path, signed.to_text())
