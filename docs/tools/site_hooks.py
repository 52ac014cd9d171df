"""MkDocs hooks that build the site from pages written for reading in the repository.

Those pages link to files outside docs/. The top-level pages become pages of the site, and other linked files are
copied into it, source files as plain text, so the site needs no code host. The index of commands becomes the full
command reference.
"""

import posixpath
import re
import runpy
from codecs import BOM_UTF8
from pathlib import Path
from typing import Any

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel
from mkdocs.structure.pages import Page

ROOT = Path(__file__).parents[2]

TOP_LEVEL_PAGES = {
    "README.md": "index.md",
    "CHANGELOG.md": "changelog.md",
    "CONTRIBUTING.md": "contributing.md",
}

PICTURES = (".png", ".svg", ".jpg")

CODE_OR_LINK = re.compile(
    r"```.*?```|`[^`]*`|\[(?P<text>[^\]]*)\]\((?![a-z]+:)(?P<path>[^)#\s]+)(?P<anchor>#[^)\s]*)?\)", re.DOTALL
)
"""Code is matched too, so that text in it is not taken for a link."""


def on_config(config: MkDocsConfig) -> None:
    config.nav = _expanded(config.nav)


def _expanded(entry: Any) -> Any:
    """A navigation entry in which each folder is replaced by its pages."""
    if isinstance(entry, list):
        return [_expanded(item) for item in entry]
    if isinstance(entry, dict):
        return {title: _expanded(item) for title, item in entry.items()}
    return _pages_in(entry) if entry.endswith("/") else entry


def _pages_in(folder: str) -> list[str]:
    return sorted(posixpath.join(folder, page.name) for page in (ROOT / "docs" / folder).glob("*.md"))


def on_files(files: Files, config: MkDocsConfig) -> None:
    for name, address in TOP_LEVEL_PAGES.items():
        files.append(File.generated(config, address, abs_src_path=str(ROOT / name)))


def on_page_markdown(markdown: str, page: Page, config: MkDocsConfig, files: Files) -> str:
    def site_link(link: re.Match[str]) -> str:
        if link["path"] is None:
            return link[0]
        target = (Path(page.file.abs_src_path).parent / link["path"]).resolve()
        if not target.exists() or not target.is_relative_to(ROOT.resolve()):
            return link[0]  # MkDocs reports it
        path = target.relative_to(ROOT.resolve()).as_posix()
        address = _address(path, config, files)
        if address is None:
            return link["text"] if path in link["text"] else f"{link['text']} (`{path}/` in the repository)"
        relative = posixpath.relpath(address, posixpath.dirname(page.file.src_uri) or ".")
        return f"[{link['text']}]({relative}{link['anchor'] or ''})"

    if page.file.src_uri == "reference/cli.md":
        markdown = runpy.run_path(str(ROOT / "docs/tools/cli_reference.py"))["full_page"]()
    return CODE_OR_LINK.sub(site_link, markdown)


def _address(path: str, config: MkDocsConfig, files: Files) -> str | None:
    """Where the site has a file of the repository, which is added if need be. None for a folder without pages."""
    if path in TOP_LEVEL_PAGES:
        return TOP_LEVEL_PAGES[path]
    if (ROOT / path).is_dir():
        return next(iter(_pages_in(path.removeprefix("docs/"))), None) if path.startswith("docs/") else None
    if path.startswith("docs/") and not path.startswith("docs/tools/"):
        return path.removeprefix("docs/")
    is_picture = path.endswith(PICTURES)
    address = f"source/{path}" if is_picture else f"source/{path}.txt"
    if files.get_file_from_path(address) is None:
        # The byte order mark tells browsers a text's encoding where the web server does not.
        content = (b"" if is_picture else BOM_UTF8) + (ROOT / path).read_bytes()
        files.append(File.generated(config, address, content=content, inclusion=InclusionLevel.INCLUDED))
    return address
