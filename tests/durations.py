"""A pytest plugin that starts the longest files first, so that no process is left alone with one at the end.

`durations.json` has each file's seconds in each tier. Every run leaves its own figures in pytest's cache, and
`python -m tests.durations` copies them from there.
"""

import json
import math
from collections import Counter, defaultdict
from pathlib import Path

import pytest

STORED = Path(__file__).with_suffix(".json")

CACHE_KEY = "durations/files"

_seconds = defaultdict(Counter)


def _place(test):
    """The tier and file of a test item or its report."""
    tier = next((name for name in ("release", "quick", "text") if name in test.keywords), "slow")
    return tier, test.nodeid.partition("::")[0]


@pytest.hookimpl(trylast=True)  # after `-m` has selected a tier
def pytest_collection_modifyitems(items):
    """A file without a stored duration may be long, so it comes first."""
    stored, expected = json.loads(STORED.read_text(encoding="utf-8")), Counter()
    for tier, file in sorted(set(map(_place, items))):
        expected[file] += stored.get(tier, {}).get(file, math.inf)
    items.sort(key=lambda item: (-expected[_place(item)[1]], _place(item)[1]))


def pytest_runtest_logreport(report):
    tier, file = _place(report)
    _seconds[tier][file] += report.duration


def pytest_sessionfinish(session, exitstatus):
    config = session.config
    is_partial = config.getoption("--resume") or config.getoption("-k") or exitstatus == pytest.ExitCode.INTERRUPTED
    if hasattr(config, "cache") and not hasattr(config, "workerinput") and not is_partial:
        config.cache.set(CACHE_KEY, _merged(config.cache.get(CACHE_KEY, {}), _seconds, config.rootpath))


def _merged(old, new, root):
    from tests import tiers  # not at the top, where pytest would not yet have registered it as a plugin

    def is_current(tier, file):
        return (root / file).exists() and (tier == "release" or not tiers.lines_for(file) & tiers.RELEASE)

    merged = {tier: {**old.get(tier, {}), **new.get(tier, {})} for tier in {*old, *new}}
    return {
        tier: {file: round(seconds) for file, seconds in files.items() if is_current(tier, file)}
        for tier, files in merged.items()
    }


def main():
    root = STORED.parents[1]
    measured = root / ".pytest_cache" / "v" / CACHE_KEY
    if not measured.exists():
        raise SystemExit("no durations have been measured in this checkout: run `make check` first")
    old, new = (json.loads(file.read_text(encoding="utf-8")) for file in (STORED, measured))
    STORED.write_text(json.dumps(_merged(old, new, root), indent=1, sort_keys=True) + "\n", encoding="utf-8")


if __name__ == "__main__":
    main()
