"""No command of the README, the tutorials or the examples' READMEs escapes the tests, unless `CANNOT_RUN` lists it."""

import re
from pathlib import Path

import pytest

from tests.e2e.manual import CANNOT_RUN, PAGES, commands, missing_samples, run_page

PAGE = """
1. In a list:

    ```console
    $ for word in one two; do
    >   echo $word
    > done
    ```

```sh
# a comment
sudo apt install make   # listed
echo three \\
  four
for word in five; do
  echo $word
done
```

```text
exit 1
```

```python
for word in ["six"]:
    print(word)  # indented
```
"""


def test_pages_without_a_test_of_their_own_run_as_written(tmp_path_factory):
    tests = "".join(path.read_text(encoding="utf-8") for path in Path(__file__).parent.glob("test_*.py"))
    tested = re.findall(r'run_page\(\s*"(.+?)"', tests)

    assert set(tested) <= set(PAGES)
    for page in sorted(set(PAGES).difference(tested)):
        assert missing_samples(page, run_page(page, tmp_path_factory.mktemp("page"))) == []


@pytest.mark.parametrize("pattern", CANNOT_RUN)
def test_a_page_has_each_command_that_is_listed_as_unable_to_run(pattern):
    assert [line for page in PAGES for line in commands(page) if re.fullmatch(pattern, line)]


def test_every_kind_of_block_runs(tmp_path):
    (tmp_path / "page.md").write_text(PAGE)

    assert run_page(tmp_path / "page.md", tmp_path) == "one\ntwo\nthree four\nfive\nsix\n"


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("```console\n$ bflnode --loud && true\n$ true\n```", "--loud"),
        ("```python\nimport absent\n```", "No module named"),
        ("```console\nbflnode status\n```", "no line of this block starts with"),
        ("```\nbflnode status\n```", "known language"),
        ("    bflnode status", "known language"),
    ],
)
def test_a_command_that_fails_or_would_be_overlooked_fails_its_page(tmp_path, text, reason):
    (tmp_path / "page.md").write_text(text)

    with pytest.raises(AssertionError, match=reason):
        run_page(tmp_path / "page.md", tmp_path)
