"""Takes the commands out of the README, the tutorials and the examples' READMEs, and runs a page as one script.

A page's test may add waits, ports and fewer rounds. A page without its own test runs as written.
"""

import re
from pathlib import Path

from markdown_it import MarkdownIt

from tests.e2e.tutorial import ROOT, run_script

PAGES = sorted(
    path.relative_to(ROOT).as_posix()
    for pattern in ("README.md", "docs/tutorials/**/*.md", "examples/**/README.md")
    for path in ROOT.glob(pattern)
)

CANNOT_RUN = {
    r"sudo apt install .*": "needs root and a package mirror",
    r"pip install .*": "needs a package index, and would change the environment of the running tests",
    r"source \.venv/bin/activate": "the scripts have no .venv: they use the environment of the running tests",
    r"make test(-slow)?": "would start these tests again",
}
"""Patterns of whole commands, with the reason. Every other command of `PAGES` runs."""

NOT_COMMANDS = ("text", "toml", "json", "csv")
"""The languages of code blocks that only show something."""

PORTS = "--port $((port += 1)) --rpc-port 0"

VARYING = re.compile(r"\b[0-9a-f]{4,}\b|\d+(\.\d+)?")
"""Ids, codes and figures."""

RANDOM_WORDS = re.compile(
    r" \d+ .*( [A-Z_]{6,}$|\(x| settled )| \w{12} +[A-Z]|packing queue| transaction id|  best |  \.{3} |task \d"
    r"|pay +\d| \w+[ *]+\w{12} +\w{8} +yes "
)
"""Sample lines whose words depend on the moment or on noise."""

SECOND_MACHINE = "## 7. Invite a second machine"
"""The heading from which the testnet's tutorial needs two machines. `tests.partitions.guests` runs that part."""


def blocks(page):
    """The language and the text of each code block that runs on one machine."""
    tokens = MarkdownIt().parse((ROOT / page).read_text(encoding="utf-8").partition(SECOND_MACHINE)[0])
    return [(token.info, token.content) for token in tokens if token.type in ("fence", "code_block")]


def commands(page):
    """The page's commands without their comments. A Python block becomes a command that runs it from a file."""
    found = []
    for language, text in blocks(page):
        if language == "console":
            lines = [line.replace("\n> ", "\n") for line in re.findall(r"(?m)^\$ (.*(?:\n> .*)*)", text)]
            assert lines, f"{page}: no line of this block starts with `$ `:\n{text}"
        elif language in ("sh", "bash"):
            lines = re.findall(r"(?m)^[^#\s](?:.*\\\n)*.*(?:\n(?: |done\b|fi\b).*)*", text)
        elif language == "python":
            found.append(f"cat > block.py <<'END'\n{text}END\npython block.py")
            continue
        else:
            assert language in NOT_COMMANDS, f"{page}: give this block a known language, not {language!r}:\n{text}"
            continue
        found += [re.sub(r" {2,}# .*", "", line) for line in lines]
    return found


def run_page(page, folder: Path, *changes: tuple[str, str], before: str = "", prefix: tuple[str, ...] = ()) -> str:
    """Run the page's commands after a preparing script, and return their output.

    Each change replaces a text that occurs once. It may add waits, ports, fewer rounds, and what the prose asks for.
    """
    runnable = [line for line in commands(page) if not any(re.fullmatch(pattern, line) for pattern in CANNOT_RUN)]
    script = "".join(f"{line}\ntest $? = 0\n" for line in runnable)  # `bash -e` ignores a failure before `&&`
    for old, new in changes:
        assert script.count(old) == 1, f"{page} has {script.count(old)} times: {old}"
        script = script.replace(old, new)
    return run_script(f"{before}\n{script}", folder, prefix)


def until(command, pattern):
    """Shell code that waits for a command's output to match, and fails with that output after ten minutes."""
    matches = f"bflnode {command} > seen && grep -qE '{pattern}' seen"
    return f"end=$((SECONDS + 600)); until {matches}; do ((SECONDS < end)) || {{ cat seen; exit 1; }}; sleep 1; done; "


def request_code(name):
    """A shell word with the code of a join request that the last `until` has seen."""
    return f"""$(grep -B1 "named '{name}'" seen | grep -oP 'code \\K\\w+')"""


def shape(text):
    return " ".join(VARYING.sub("#", text).split())


def missing_samples(page, output):
    """The page's lines of sample output that were not printed, apart from their ids and figures."""
    lines = "".join(text for language, text in blocks(page) if language == "console").splitlines()
    samples = [line for line in lines if not line.startswith(("$", ">"))]
    return [line for line in samples if not RANDOM_WORDS.match(line) and shape(line) not in shape(output)]
