"""Approvals of an upgrade as operators handle them: files that are made, mixed up, changed, and put together."""

import json
from dataclasses import fields
from pathlib import Path

import pytest

from bflnode.consensus.chain.edition import LATEST_EDITION, EditionRules
from bflnode.node.cli.chain.upgrade import _weigh
from bflnode.node.config.home import Home
from bflnode.node.membership.decisions.upgrades import corrections, put_together, read_approval
from bflnode.node.testnets.homes import add_node
from tests.node.command_line import complaint, read, run
from tests.node.nodes import small_network
from tests.node.old_networks import old_network


@pytest.fixture
def homes(tmp_path: Path) -> tuple[Home, ...]:
    """Stopped validators of a chain of the first edition."""
    return old_network(tmp_path, edition=1, validators=4).homes


def approved(home: Home, file: Path, *options: object) -> Path:
    """An approval by a home's validator."""
    result = run("chain", "upgrade", "approve", "-o", file, "--home", home.root, *options)
    assert result.exit_code == 0, result.output
    return file


def test_every_correction_has_words_for_those_who_approve_it() -> None:
    found = corrections(1, LATEST_EDITION)
    assert list(found) == [field.name for field in fields(EditionRules)]
    assert all(text.endswith(".") and "\n" not in text for text in found.values())
    assert corrections(LATEST_EDITION, LATEST_EDITION) == {}


def test_status_says_what_a_later_edition_corrects_and_who_could_follow(homes: tuple[Home, ...]) -> None:
    found = read("chain", "upgrade", "status", "--home", homes[0].root)
    assert (found["edition"], found["latest_edition"]) == (1, LATEST_EDITION)
    assert set(found["corrections"]) == set(corrections(1, LATEST_EDITION))
    assert sorted(str(entry["knows_latest"]) for entry in found["validators"]) == ["None", "None", "None", "True"]
    assert "waits_by_heads: " in run("chain", "upgrade", "status", "--home", homes[0].root).stdout


def test_approvals_of_the_same_days_fit_together_and_one_validator_counts_once(
    homes: tuple[Home, ...], tmp_path: Path
) -> None:
    files = [approved(home, tmp_path / f"{number}.json") for number, home in enumerate(homes)]
    chain_id, body = put_together([*files, files[0]], map(read_approval, [*files, files[0]]))
    assert chain_id == homes[0].load_genesis().chain_id
    assert (body.edition, body.last_height) == (LATEST_EDITION, 200_000)
    assert [approval.account for approval in body.approvals] == sorted(home.load_account() for home in homes)


def test_approvals_for_different_heights_or_chains_are_told_apart(homes: tuple[Home, ...], tmp_path: Path) -> None:
    other = old_network(tmp_path / "other", edition=1).homes[0]
    first, second = approved(homes[0], tmp_path / "a"), approved(homes[1], tmp_path / "b", "--last-block", 7)
    apply = ("chain", "upgrade", "apply", "--home", homes[0].root)
    assert "up to block 7: have one of them made again" in complaint(run(*apply, first, second), 1)
    assert "are for different chains" in complaint(run(*apply, first, approved(other, tmp_path / "c")), 1)


@pytest.mark.parametrize(
    ("change", "fault"),
    [
        ({"edition": LATEST_EDITION - 1}, "was changed since it was signed"),
        ({"last_height": 10**6}, "was changed since it was signed"),
        ({"signature": "00"}, "is not an upgrade approval"),
        ({"edition": "2"}, "is not an upgrade approval"),
        ({"account": None}, "is not an upgrade approval"),
    ],
)
def test_a_changed_approval_is_refused(
    homes: tuple[Home, ...], tmp_path: Path, change: dict[str, object], fault: str
) -> None:
    file = approved(homes[0], tmp_path / "a.json")
    file.write_text(json.dumps(json.loads(file.read_text()) | change))
    assert fault in complaint(run("chain", "upgrade", "apply", file, "--home", homes[0].root), 1)


def test_what_is_no_file_of_ours_is_refused_in_one_line(homes: tuple[Home, ...], tmp_path: Path) -> None:
    (tmp_path / "text").write_text("[[[")
    (tmp_path / "bytes").write_bytes(b"\xff[[[")
    for file, fault in (
        ("text", "is not an upgrade approval"),
        ("bytes", "is not text"),
        ("missing", "cannot read the approval"),
    ):
        assert fault in complaint(run("chain", "upgrade", "apply", tmp_path / file, "--home", homes[0].root), 1)


def test_who_cannot_approve_is_told_why(homes: tuple[Home, ...], tmp_path: Path) -> None:
    approve = ("chain", "upgrade", "approve", "-o", tmp_path / "a.json", "--home")
    assert "update bflnode first" in complaint(run(*approve, homes[0].root, "--edition", LATEST_EDITION + 1), 1)
    modern = small_network(tmp_path / "m")
    assert f"has edition {LATEST_EDITION} already" in complaint(run(*approve, modern.homes[0].root), 1)
    assert not (tmp_path / "a.json").exists()


def test_an_account_without_a_stake_cannot_approve(tmp_path: Path) -> None:
    _, newcomer = add_node(old_network(tmp_path, edition=1))
    result = run("chain", "upgrade", "approve", "-o", tmp_path / "a.json", "--home", newcomer.root)
    assert "this account is not a validator" in complaint(result, 1)


def test_only_a_running_node_upgrades_its_chain(homes: tuple[Home, ...], tmp_path: Path) -> None:
    file = approved(homes[0], tmp_path / "a.json")
    assert "no node runs on" in complaint(run("chain", "upgrade", "apply", file, "--home", homes[0].root), 3)


@pytest.mark.parametrize("knows_latest", [True, False, None])
def test_a_halt_is_predicted_only_if_a_missing_validator_may_lack_the_edition(
    homes: tuple[Home, ...], tmp_path: Path, capsys: pytest.CaptureFixture[str], knows_latest: bool | None
) -> None:
    files = [approved(home, tmp_path / f"{number}.json") for number, home in enumerate(homes[:3])]
    chain = read("chain", "upgrade", "status", "--home", homes[0].root)
    for entry in chain["validators"]:
        entry["knows_latest"] = knows_latest

    _weigh(put_together(files, map(read_approval, files))[1], chain)

    printed = capsys.readouterr().err
    assert ("missing: " in printed, "the chain halts" in printed) == (True, not knows_latest)
