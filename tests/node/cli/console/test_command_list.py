"""The rendered help of every command: sections, whole summaries and documented options."""

import re
from collections.abc import Iterator

import click
import pytest
from click.testing import CliRunner

from bflnode.node.cli.console.command_list import SectionedRoot
from bflnode.node.cli.console.spellings import RenamedOption
from bflnode.node.cli.root import bflnode
from tests.node.command_line import complaint, run


def walk(command: click.Command, path: str = "") -> Iterator[tuple[str, click.Command]]:
    yield path, command
    if isinstance(command, click.Group):
        for name, child in command.commands.items():
            yield from walk(child, f"{path} {name}".strip())


COMMANDS = dict(walk(bflnode))
GROUPS = {path: command for path, command in COMMANDS.items() if isinstance(command, click.Group)}


def rendered(path: str = "", columns: int = 80, root: click.Group = bflnode) -> str:
    """The whole help on a terminal of that width, of which click leaves two columns free."""
    flag = "--help-all" if root is bflnode and not path else "--help"
    result = CliRunner().invoke(root, [*path.split(), flag], terminal_width=columns - 2)
    assert result.exit_code == 0, result.output
    return result.output


def sections(text: str) -> dict[str, list[str]]:
    found = re.findall(r"^(\w[\w ]*):\n((?:  .*\n)+)", text, re.MULTILINE)
    return {heading: re.findall(r"^  (\w+)", rows, re.MULTILINE) for heading, rows in found if heading != "Options"}


def unspaced(text: str) -> str:
    """Text that compares equal wherever its lines were wrapped."""
    return "".join(text.split())


def test_every_command_is_listed_in_exactly_one_section() -> None:
    listed = sections(rendered().partition("Aliases:")[0])
    assert list(listed) == ["Getting started", "Node", "Training", "Chain", "Accounts"]
    assert [names[0] for names in listed.values()] == ["testnet", "start", "data", "chain", "account"]
    assert sorted(name for names in listed.values() for name in names) == sorted(bflnode.commands)


def test_command_without_a_section_is_listed_unless_hidden() -> None:
    root = SectionedRoot("root")
    root.add_section("Node", click.Command("start"))
    root.add_command(click.Command("extra"))
    root.add_command(click.Command("secret", hidden=True))
    assert sections(rendered(root=root)) == {"Node": ["start"], "Other commands": ["extra"]}


def test_every_command_is_registered_under_its_own_name() -> None:
    assert [command.name for command in bflnode.commands.values()] == list(bflnode.commands)


def test_help_fits_one_screen_and_names_the_rest() -> None:
    text = run("--help").stdout
    assert len(text.splitlines()) < 30, "the prompt takes a line too"
    assert max(map(len, text.splitlines())) <= 80
    expected = "testnet start stop status logs page chain block round account task model found invite"
    assert sections(text) == {"Main commands": expected.split()}
    assert unspaced("`bflnode --help-all`") in unspaced(text)
    assert unspaced("balance, wallet account") in unspaced(rendered())


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("balance north --json", "account north --json"),
        ("testnet stop net", "testnet down net"),
        ("task risk --json", "task show risk --json"),
        ("rounds 3 --full", "round 3 --full"),
        ("chain status", "chain head"),
        ("task status", "task show"),
        ("verify --home a", "chain verify --home a"),
        ("verify a.proof", "proof check a.proof"),
        ("help predict", "model predict --help"),
        ("help", "--help"),
        ("model info --task 2", "model list --task 2"),
        *((line, line) for line in ("task list", "task --json", "task pubilsh", "task create", "status version", "")),
    ],
)
def test_an_alias_keeps_the_rest_of_the_line(typed, meant):
    assert bflnode.expand_alias(typed.split()) == meant.split()


@pytest.mark.parametrize(("alias", "words"), bflnode.aliases.items())
def test_every_alias_reaches_its_command_and_hides_none(alias, words):
    assert alias not in COMMANDS
    found, expected = run(*alias.replace("*", "7").split(), "--help"), run(*words.split(), "--help")
    assert (found.exit_code, found.stdout) == (0, expected.stdout)


@pytest.mark.parametrize(
    ("guess", "hint"),
    [
        ("train", "`bflnode testnet run --data PATH`"),
        ("task create --name a", "`bflnode task publish`"),
        ("model 5f0c", "`bflnode model get --id ID -o FILE`"),
        ("members remove south", "`bflnode decision draft --remove NAME --send`"),
        ("testnet restart net", "`bflnode testnet down` and then `bflnode testnet up`"),
        ("config set name", "config/config.toml"),
        ("task pubilsh", "See `bflnode task --help`"),
    ],
)
def test_a_guess_without_one_meaning_gets_a_hint(guess, hint):
    assert hint in complaint(run(*guess.split()), 2)


@pytest.mark.parametrize(("flags", "is_opened"), [([], True), (["--no-open"], False), (["--no-browser"], False)])
def test_the_browser_is_turned_off_by_either_spelling(flags, is_opened):
    with COMMANDS["page"].make_context("page", [*flags]) as context:
        assert context.params["is_opened"] is is_opened


@pytest.mark.parametrize("typed", ["node1", "testnet/node1"])
def test_a_node_in_place_of_its_testnet_gets_the_right_command(typed, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))  # the user's own last testnet would change the advice
    monkeypatch.chdir(tmp_path)
    (tmp_path / "testnet/node1/run").mkdir(parents=True)
    (tmp_path / "testnet/node1/run/node.log").write_text("a line of node1\n")
    (tmp_path / "testnet/testnet.json").write_text('{"options": {}, "nodes": ["node0", "node1"]}')
    [advised] = re.findall("`bflnode (.*?)`", complaint(run("testnet", "logs", typed), 1))
    assert "a line of node1" in run(*advised.split()).stdout
    assert "testnet init" in complaint(run("testnet", "logs", "node2"), 1)


def test_hints_name_only_commands_and_options_that_exist():
    for advised in re.findall(r"`bflnode ([^`]+)`", " ".join(bflnode.hints.values())):
        words = advised.split()
        command = COMMANDS[" ".join(word for word in words if word.isalpha() and word.islower())]
        assert {word for word in words if word[0] == "-"} <= {flag for one in command.params for flag in one.opts}


def test_join_sends_a_testnet_or_an_invitation_to_start(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "net").mkdir()
    (tmp_path / "net" / "testnet.json").touch()
    said = {
        target: complaint(run("join", target, "--home", "home"), 1) for target in ("net", "testnet", "bfl1" + "q" * 400)
    }
    assert [re.findall("`bflnode (.*?)`", text) for text in said.values()] == [
        ["start --join net --home home"],
        ["testnet up", "start --join testnet --home home"],
        ["start --join INVITATION --home home"],
    ]
    assert "qqq" not in "".join(said.values())


def test_help_starts_with_an_example_that_needs_no_node() -> None:
    introduction = run("--help").stdout.split("Main commands:")[0]
    assert re.findall(r"^ +(bflnode .*)", introduction, re.MULTILINE) == [
        "bflnode testnet up",
        "bflnode start --join testnet",
        "bflnode testnet run --data PATH",
    ]
    assert [one.name for one in COMMANDS["testnet run"].params if one.required or one.name == "home"] == []


@pytest.mark.parametrize("columns", [60, 80])
@pytest.mark.parametrize("path", GROUPS)
def test_summaries_are_whole(path: str, columns: int) -> None:
    text = rendered(path, columns).split("Options:")[1].split("Examples:")[0]
    assert max(map(len, text.splitlines())) <= columns
    assert not re.search(r"(\.\.\.|…)$", text, re.MULTILINE)
    for name, command in GROUPS[path].commands.items():
        assert command.help, name
        sentence = re.split(r"(?<=\.)\s", command.help)[0]
        assert unspaced(name + sentence) in unspaced(text)


@pytest.mark.parametrize("path", COMMANDS)
def test_every_option_is_shown_with_its_help(path: str) -> None:
    has_more = any("--help-all" in option.opts for option in COMMANDS[path].params)
    text = unspaced(run(*path.split(), "--help-all").stdout if has_more else rendered(path))
    for option in COMMANDS[path].params:
        if isinstance(option, click.Option) and not option.hidden:
            assert option.help, option.opts
            assert unspaced(option.help) in text
            shown = option.opts[-1:] if isinstance(option, RenamedOption) else option.opts
            assert all(flag in text for flag in shown)
