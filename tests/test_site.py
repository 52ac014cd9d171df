"""The manual's site: it needs no other host, its links work, and it shows the pages as a code host does."""

import re
import shutil
import subprocess
import sys
from collections import Counter
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import quote, urlsplit

import pytest
from markdown_it import MarkdownIt
from playwright.sync_api import sync_playwright

from tests.command_reference import site_text
from tests.waiting import DEADLINE_S

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parent.parent
CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")
BLOCKS = ("h1", "h2", "h3", "h4", "li", "pre", "table", "td")


class Elements(HTMLParser):
    """The start tags of an HTML text, with their attributes."""

    def __init__(self, text: str) -> None:
        super().__init__()
        self.tags: list[tuple[str, dict[str, str | None]]] = []
        self.feed(text)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.append((tag, dict(attrs)))


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("site")
    command = [sys.executable, "-m", "mkdocs", "build", "--strict", "--site-dir", str(folder)]
    built = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert built.returncode == 0, built.stderr
    return folder


def test_pages_load_only_files_of_the_site_and_their_links_work(site: Path) -> None:
    faults = []
    for page in site.rglob("*.html"):
        for tag, attributes in Elements(page.read_text(encoding="utf-8")).tags:
            url = urlsplit(attributes.get("src") or attributes.get("href") or "")
            file = site / url.path[1:] if url.path.startswith("/") else page.parent / url.path
            if tag != "a" if url.netloc else not file.exists():
                faults.append(f"{page.name}: {url.geturl()}")

    assert faults == []


def test_style_sheets_load_nothing_from_other_hosts(site: Path) -> None:
    sheets = [sheet.read_text(encoding="utf-8") for sheet in site.rglob("*.css")]

    assert sheets
    assert re.findall(r"""(?:url\(|@import )["']?(?:https?:)?//\S{0,40}""", "".join(sheets)) == []


def test_a_linked_source_file_is_in_the_site(site: Path) -> None:
    name = "contrib/nginx/bflnode.conf"

    assert f'href="../source/{name}.txt"' in (site / "how-to/operations.html").read_text(encoding="utf-8")
    assert (site / f"source/{name}.txt").read_text(encoding="utf-8-sig") == (ROOT / name).read_text(encoding="utf-8")


def blocks(html: str) -> Counter[str]:
    return Counter(tag for tag, _ in Elements(html).tags if tag in BLOCKS)


def test_pages_have_the_structure_that_commonmark_gives_them(site: Path) -> None:
    """MkDocs needs a blank line before a list, and four spaces before a list or block inside one."""
    top_level = {"README.md": "index.html", "CHANGELOG.md": "changelog.html", "CONTRIBUTING.md": "contributing.html"}
    pages = {ROOT / name: site / address for name, address in top_level.items()}
    pages |= {page: site / page.relative_to(ROOT / "docs").with_suffix(".html") for page in ROOT.glob("docs/**/*.md")}
    commonmark = MarkdownIt().enable("table")
    differences = {}
    for page, built in pages.items():
        expected = blocks(commonmark.render(site_text(page)))
        found = blocks(built.read_text(encoding="utf-8").partition('itemprop="articleBody"')[2].partition("<footer")[0])
        if found != expected:
            differences[page.name] = {"missing": expected - found, "added": found - expected}

    assert differences == {}


@pytest.mark.skipif(CHROMIUM is None, reason="no Chromium is installed")
def test_search_finds_topics_options_settings_and_pasted_messages(site: Path) -> None:
    expected = {
        "remove a member": "how-to/governance.html#removing-a-member",
        "--replace-key": "how-to/governance.html#replacing-a-lost-or-leaked-key",
        "storage.blob_quota": "reference/configuration.html#storage",
        "Error: encoder is not installed": "how-to/troubleshooting.html#encoders",
    }
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(
            executable_path=CHROMIUM, args=["--disable-gpu"], timeout=1000 * DEADLINE_S
        )
        tab = browser.new_page()
        tab.set_default_timeout(1000 * DEADLINE_S)
        tab.route("**/*", lambda route: route.fulfill(path=site / urlsplit(route.request.url).path[1:]))
        tab.goto(f"http://127.0.0.1/search.html?q={quote('xyzzy plugh')}")
        tab.get_by_text("Sections found: 0.").wait_for()
        for query, section in expected.items():
            tab.fill("#mkdocs-search-query", query)
            links = tab.locator("#mkdocs-search-results a").all()

            assert section in [link.get_attribute("href") for link in links[:3]], query
