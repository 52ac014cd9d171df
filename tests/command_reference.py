"""The two forms of docs/reference/cli.md, generated from today's commands."""

import runpy
from functools import cache
from pathlib import Path

DOCS = Path(__file__).parents[1] / "docs"
CLI_PAGE = DOCS / "reference/cli.md"


def command_index() -> str:
    """The page as the repository should have it."""
    return runpy.run_path(str(DOCS / "tools/cli_reference.py"))["index_page"]()


@cache
def full_reference() -> str:
    """The page as the site shows it."""
    return runpy.run_path(str(DOCS / "tools/cli_reference.py"))["full_page"]()


def site_text(page: Path) -> str:
    """The Markdown from which the site builds a page."""
    return full_reference() if page == CLI_PAGE else page.read_text(encoding="utf-8")
