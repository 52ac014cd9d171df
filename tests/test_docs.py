"""What the documentation says is there: links, command lines, numbers of records, and figures that code defines."""

import ast
import re
import shlex
from collections.abc import Iterator
from dataclasses import dataclass, fields
from itertools import pairwise
from pathlib import Path

import click
import pytest

from bflnode.consensus.chain.genesis import default_parameters
from bflnode.consensus.codec.types import TOKEN
from bflnode.consensus.economy.cluster_pay import bfln_payout
from bflnode.fl.loaders.datasets import KINDS
from bflnode.fl.models.architectures import architecture
from bflnode.node.cli.root import bflnode
from tests.command_reference import CLI_PAGE, command_index, full_reference, site_text

ROOT = Path(__file__).parent.parent
DOCS = ROOT / "docs"
RECORDS = sorted((DOCS / "internals" / "adr").glob("*.md"))
PAGES = sorted([*ROOT.glob("*.md"), *DOCS.rglob("*.md")])

COLUMNS = 100
"""Most of a line of prose."""

LINK = re.compile(r"\[[^\]]*\]\(([^)\s]+)\)")
RECORD_LINK = re.compile(r"\[ADR (\d+)\]\((?:[\w./]*adr/)?(\d+)-")
INLINE = re.compile(r"(?<!`)`(bflnode [^`]+)`(?!`)")
SUBSTITUTION = re.compile(r"\$\((bflnode [^|)]*)[^$]*\)")
SHELL_END = {"|", "||", "&", "&&", ";", ">", ">>", "<", "2>", "2>&1"}


@dataclass(frozen=True)
class CommandLine:
    """A command line in a page: a whole one in a block of code, or perhaps only the beginning of one in a sentence."""

    page: Path
    text: str
    is_whole: bool


def _name(page: Path) -> str:
    return str(page.relative_to(ROOT))


def _without_code(text: str) -> str:
    return re.sub(r"```.*?```", "", text, flags=re.DOTALL)


def _blocks(text: str) -> list[str]:
    return re.findall(r"```\w*\n(.*?)```", text, flags=re.DOTALL)


def _command_lines(page: Path) -> Iterator[CommandLine]:
    text = site_text(page)
    for block in _blocks(text):
        for line in block.replace("\\\n", " ").splitlines():
            command = line.removeprefix("$ ")
            if command.startswith("bflnode "):
                yield CommandLine(page, SUBSTITUTION.sub("VALUE", command), is_whole=True)
            for inner in SUBSTITUTION.findall(line):
                yield CommandLine(page, inner, is_whole=True)
    for found in INLINE.findall(_without_code(text)):
        yield CommandLine(page, found, is_whole=False)


def _anchors(text: str) -> set[str]:
    """A page's explicit anchors, and those that code hosts make from its headings."""
    prose = _without_code(text)
    titles = re.findall(r"^#+ (.+)$", prose, flags=re.MULTILINE)
    plain = (re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", title) for title in titles)
    explicit = re.findall(r'<a id="([^"]+)">', prose)
    return {*explicit, *(re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in plain)}


def _link_fault(page: Path, target: str) -> str | None:
    if re.match(r"[a-z]+:", target):
        return None
    path, _, anchor = target.partition("#")
    file = (page.parent / path).resolve() if path else page
    if not file.is_relative_to(ROOT) or not file.exists():
        return f"{_name(page)}: {target} is not there"
    if anchor and anchor not in _anchors(file.read_text(encoding="utf-8")):
        return f"{_name(page)}: {target} names no heading"
    return None


def _command_fault(line: CommandLine) -> str | None:
    """Why a command line can't be one of ours, judged by the command tree: verbs, options, values, arguments."""
    words = shlex.split(line.text, comments=True)
    end = next((index for index, word in enumerate(words) if word in SHELL_END), len(words))
    command: click.Command = bflnode
    options: dict[str, click.Option] = {}
    given: set[str] = set()
    arguments: list[str] = []
    queue = words[1:end]
    while queue:
        word = queue.pop(0)
        if word.startswith("-") and word not in ("-h", "--help") and command in bflnode.defaults:
            command = command.commands[bflnode.defaults[command]]
        options = {name: option for option in _options(command) for name in (*option.opts, *option.secondary_opts)}
        if word.startswith("-") and word != "-":
            name, equals, value = word.partition("=")
            option = options.get(name)
            if option is None:
                return f"{command.name} has no option {name}"
            given.add(str(option.name))
            if not option.is_flag and not option.count:
                value = value if equals else queue.pop(0) if queue else ""
                del queue[: option.nargs - 1]
                if isinstance(option.type, click.Choice) and value not in option.type.choices:
                    return f"{value!r} is no value of {name}"
        elif isinstance(command, click.Group) and not arguments:
            if word.isupper() and not line.is_whole:
                return None  # a placeholder: `bflnode VERB --help`
            found = command.commands.get(word)
            if found is None:
                return f"{command.name} has no verb {word!r}"
            command = found
        else:
            arguments.append(word)
    return _argument_fault(command, arguments, given) if line.is_whole else None


def _options(command: click.Command) -> list[click.Option]:
    parameters = command.get_params(click.Context(command))
    return [parameter for parameter in parameters if isinstance(parameter, click.Option)]


def _argument_fault(command: click.Command, arguments: list[str], given: set[str]) -> str | None:
    if isinstance(command, click.Group) and not command.invoke_without_command and "help" not in given:
        return f"{command.name} needs a verb"
    wanted = [parameter for parameter in command.params if isinstance(parameter, click.Argument)]
    least = sum(argument.required for argument in wanted)
    most = len(arguments) if any(argument.nargs == -1 for argument in wanted) else len(wanted)
    if "help" not in given and not least <= len(arguments) <= most:
        return f"{command.name} takes {least} to {most} arguments, not {arguments}"
    missing = [option.opts[-1] for option in _options(command) if option.required and option.name not in given]
    return f"{command.name} needs {missing[0]}" if missing and "help" not in given else None


@pytest.mark.parametrize("page", PAGES, ids=_name)
def test_links_lead_somewhere(page: Path) -> None:
    targets = LINK.findall(_without_code(page.read_text(encoding="utf-8")))

    assert [fault for target in targets if (fault := _link_fault(page, target))] == []


def test_a_broken_link_is_noticed() -> None:
    page = DOCS / "internals/protocol.md"

    assert _link_fault(page, "nowhere.md") == "docs/internals/protocol.md: nowhere.md is not there"
    assert _link_fault(page, "wire.md#nothing") == "docs/internals/protocol.md: wire.md#nothing names no heading"
    assert _link_fault(page, "../../elsewhere") == "docs/internals/protocol.md: ../../elsewhere is not there"


@pytest.mark.parametrize("page", PAGES, ids=_name)
def test_prose_is_wrapped(page: Path) -> None:
    lines = _without_code(page.read_text(encoding="utf-8")).splitlines()

    assert [line for line in lines if len(line) > COLUMNS and not line.startswith(("|", "<!--"))] == []


@pytest.mark.parametrize("page", PAGES, ids=_name)
def test_tables_and_lists_are_whole(page: Path) -> None:
    """A blank line ends a table, and a wrapped line that begins with a number and a point begins a list."""
    lines = _without_code(page.read_text(encoding="utf-8")).splitlines()
    headless = [
        row
        for before, row, after in zip(["", *lines], lines, [*lines[1:], ""], strict=False)
        if row.startswith("|") and not before.startswith("|") and not after.startswith(("|-", "| -"))
    ]
    numbers = [int(found[1]) for line in lines if (found := re.match(r" *(\d+)\. ", line))]

    assert headless == []
    assert [number for last, number in pairwise([0, *numbers]) if number not in (1, last + 1)] == []


@pytest.mark.parametrize("page", PAGES, ids=_name)
def test_command_lines_are_ones_of_the_command_line(page: Path) -> None:
    faults = [f"{line.text}: {fault}" for line in _command_lines(page) if (fault := _command_fault(line))]

    assert faults == []


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("bflnode sing", "bflnode has no verb 'sing'"),
        ("bflnode chain sing", "chain has no verb 'sing'"),
        ("bflnode status --loud", "status has no option --loud"),
        ("bflnode model eval --on moon", "'moon' is no value of --on"),
        ("bflnode validator bond", "bond takes 1 to 1 arguments, not []"),
        ("bflnode chain --loud", "list has no option --loud"),
        ("bflnode block 1 2 | head", "block takes 0 to 1 arguments, not ['1', '2']"),
        ("bflnode testnet init", "init needs --output"),
        ("bflnode chain export - | gzip", None),
        ("bflnode chain", "chain needs a verb"),
        ("bflnode chain verify --reexecute --home a  # slow", None),
    ],
)
def test_a_wrong_command_line_is_noticed(text: str, fault: str | None) -> None:
    assert _command_fault(CommandLine(DOCS, text, is_whole=True)) == fault


def test_index_lists_every_page() -> None:
    index = DOCS / "contents.md"
    listed = {DOCS / target for target in LINK.findall(index.read_text(encoding="utf-8"))}

    assert set(DOCS.rglob("*.md")) - listed - set(RECORDS) == {index}


def test_changelog_has_dated_releases_with_the_three_headings() -> None:
    releases = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8").split("\n## ")[1:]

    assert releases
    for index, release in enumerate(releases):
        date = r"\d{4}-\d\d-\d\d" + ("|unreleased" if index == 0 else "")
        headings = re.findall(r"(?m)^### (.+)$", release)
        assert re.match(rf"\d+\.\d+\.\d+ \(({date})\)\n", release)
        assert headings == [heading for heading in ("Upgrade steps", "New", "Fixed") if heading in headings]


def test_messages_name_existing_sections_of_the_advisories() -> None:
    sources = (path.read_text(encoding="utf-8") for path in (ROOT / "node").rglob("*.py"))
    named = {anchor for source in sources for anchor in re.findall(r"docs/advisories\.md#([\w-]+)", source)}

    assert named
    assert named - _anchors((DOCS / "advisories.md").read_text(encoding="utf-8")) == set()


def _definitions(scope: ast.Module | ast.ClassDef, prefix: str = "") -> Iterator[str]:
    for node in scope.body:
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)):
            yield prefix + node.name
        if isinstance(node, ast.ClassDef):
            yield from _definitions(node, f"{node.name}.")


@pytest.mark.parametrize("subject", ["block", "round"])
def test_reading_list_names_definitions_of_its_files(subject: str) -> None:
    page = (DOCS / "internals/architecture.md").read_text(encoding="utf-8")
    section = page.partition(f"### Reading the code of a {subject}")[2].partition("\n#")[0]
    entries = re.findall(r"\[`(\S+\.py)`\]\(\.\./\.\./\1\): ([^;|]+)", section)

    assert len(entries) == section.count(".py)") > 0
    for path, names in entries:
        defined = _definitions(ast.parse((ROOT / path).read_text(encoding="utf-8")))
        assert set(re.findall(r"`(.+?)`", names)).difference(defined) == set(), path


def test_command_index_is_current() -> None:
    is_current = CLI_PAGE.read_text(encoding="utf-8") == command_index()

    assert is_current, "a command or its summary has changed: run `make docs`"


def test_cli_reference_lists_every_default_subcommand() -> None:
    table = CLI_PAGE.read_text(encoding="utf-8").partition("| default subcommand |")[2].partition("\n\n")[0]
    rows = [re.findall(r"`(\w+)`", row) for row in table.splitlines()[2:]]
    listed = {name: subcommand for subcommand, *names in rows for name in names}
    groups = {name: one for name, one in bflnode.commands.items() if isinstance(one, click.Group)}
    defaults = {name: bflnode.defaults[group] for name, group in groups.items() if group in bflnode.defaults}

    assert defaults.items() <= listed.items()
    assert set(listed) - set(defaults) == {name for name, group in groups.items() if group.invoke_without_command}


def test_a_link_to_a_command_works_in_the_repository_and_on_the_site() -> None:
    assert _link_fault(DOCS / "contents.md", "reference/cli.md#bflnode-task-publish") is None
    assert _anchors(command_index()) == _anchors(full_reference())


def _option_names(command: click.Command, path: str) -> Iterator[tuple[str, str]]:
    for option in command.params:
        yield from ((path, name) for name in (*option.opts, *option.secondary_opts) if name.startswith("-"))
    for name, subcommand in getattr(command, "commands", {}).items():
        yield from _option_names(subcommand, f"{path} {name}")


def test_cli_reference_has_every_option_under_its_command() -> None:
    introduction, *rest = re.split(r"(?m)^###+ `(.+)`$", full_reference())
    sections = {"bflnode": introduction, **dict(zip(rest[::2], rest[1::2], strict=True))}
    listed = {path: set(re.findall(r"(?<![\w-])--?\w[\w-]*", _without_code(text))) for path, text in sections.items()}

    assert [(path, name) for path, name in _option_names(bflnode, "bflnode") if name not in listed[path]] == []


def test_readme_and_tutorial_show_command_lines() -> None:
    shown = {_name(page): sum(line.is_whole for line in _command_lines(page)) for page in PAGES}

    assert shown["README.md"] >= 3
    assert shown["docs/tutorials/testnet.md"] >= 10


def test_installation_guide_has_the_command_of_the_demo() -> None:
    (demo,) = re.findall(r"\ndemo:.*\n\t\$\(BIN\)/(.*)", (ROOT / "Makefile").read_text(encoding="utf-8"))

    assert f"$ {demo}   # " in (DOCS / "how-to/installation.md").read_text(encoding="utf-8")


def test_decision_records_have_numbers_of_their_own() -> None:
    """One that holds no more goes, and its number isn't given again."""
    numbers = [record.name[:4] for record in RECORDS]

    assert len(set(numbers)) == len(numbers)


@pytest.mark.parametrize("record", RECORDS, ids=_name)
def test_decision_record_has_its_number_and_costs(record: Path) -> None:
    text = record.read_text(encoding="utf-8")

    assert text.startswith(f"# {int(record.name[:4])}. ")
    assert "\n**Costs.** " in text


def test_decision_records_are_named_by_their_numbers() -> None:
    found = [pair for page in PAGES for pair in RECORD_LINK.findall(page.read_text(encoding="utf-8"))]

    assert found
    assert [pair for pair in found if int(pair[0]) != int(pair[1])] == []


def test_protocol_has_the_default_parameters() -> None:
    text = (DOCS / "internals/protocol.md").read_text(encoding="utf-8")
    rows = re.findall(r"^\| (`\w+`(?:, `\w+`)*) \| ([^|]+) \|", text, re.MULTILINE)
    shown = {
        name: int(value.replace(",", "").removesuffix(" tokens")) * (TOKEN if value.endswith("tokens") else 1)
        for names, values in rows
        for name, value in zip(re.findall(r"`(\w+)`", names), values.strip().split(", "), strict=False)
        if name in {field.name for field in fields(default_parameters())}
    }

    assert shown == {field.name: getattr(default_parameters(), field.name) for field in fields(default_parameters())}


def test_protocol_s_example_of_a_payout_is_what_the_code_pays() -> None:
    labels = [label for label, size in enumerate((12, 5, 3)) for _ in range(size)]
    payout = bfln_payout(labels, 20 * TOKEN, 2)
    text = (DOCS / "internals/protocol.md").read_text(encoding="utf-8").replace(",", "")

    for client in {payout.clients[0], payout.clients[12], payout.clients[17]}:
        assert f"= {client.gross} - {client.fee} = {client.net} each" in re.sub(r" +", " ", text)
    assert f"{payout.fees} fees + {payout.dust} dust = {payout.aggregator}" in re.sub(r" +", " ", text)


def test_threat_model_s_example_of_sybils_is_what_the_code_pays() -> None:
    labels = [label for label, size in enumerate((7, 5, 5, 5)) for _ in range(size)]
    net = bfln_payout(labels, 20 * TOKEN, 2).clients[0].net

    assert f"3 x {net / TOKEN:.6f} = {3 * net / TOKEN:.2f} tokens" in (DOCS / "internals/threat-model.md").read_text(
        encoding="utf-8"
    )


def test_learning_page_lists_every_kind_of_data() -> None:
    text = (DOCS / "explanation/learning.md").read_text(encoding="utf-8")

    assert [kind for kind in KINDS if f"`{kind}`" not in text] == []


def test_learning_page_has_the_architectures_sizes() -> None:
    text = (DOCS / "explanation/learning.md").read_text(encoding="utf-8")
    rows = re.findall(r"^\| `([a-z0-9]+/[\dx]+/\d+)` \|.*\| (\d+) \| ([\d,]+) \| ([\d,]+) \|$", text, re.MULTILINE)

    assert len(rows) >= 6
    for name, code_length, parameters, size_bytes in rows:
        chosen = architecture(name)
        floats = sum(spec.elements for spec in chosen.table.tensors if spec.dtype.value == "F32")
        found = (int(code_length), int(parameters.replace(",", "")), int(size_bytes.replace(",", "")))
        assert found == (chosen.code_length, floats, chosen.size_bytes)


def test_the_personalised_model_has_one_name():
    """Fine-tuning is a way to make it, and `fine_tuned` a released key."""
    sources = (path for suffix in ("py", "html") for path in (ROOT / "node").rglob(f"*.{suffix}"))
    paths = (ROOT / "README.md", *(ROOT / "docs").rglob("*.md"), *sources)
    other_name = re.compile(r"(fine-tuned|personal|personalized)\s+models?\b", re.IGNORECASE)
    assert [path.name for path in paths if other_name.search(path.read_text("utf-8"))] == []
    assert "| personalised model " in (ROOT / "docs/reference/glossary.md").read_text("utf-8")
