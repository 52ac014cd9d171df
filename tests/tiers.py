"""A pytest plugin that marks the tests which `text.txt`, `quick.txt` and `release.txt` list.

A line of those files names a folder, a file, a test or one case of a test. The Makefile selects by the markers, and
`make test-slow` takes every test without one, so no test is outside the tiers.
"""

from pathlib import Path, PurePosixPath

import pytest


def listed(tier):
    lines = Path(__file__).with_name(f"{tier}.txt").read_text(encoding="utf-8").splitlines()
    return {line for line in lines if line and not line.startswith("#")}


TEXT, QUICK, RELEASE = map(listed, ("text", "quick", "release"))


def lines_for(nodeid):
    """Every line that would list a test, or a whole file."""
    file = nodeid.partition("::")[0]
    return {nodeid, nodeid.partition("[")[0], file, *map(str, PurePosixPath(file).parents)}


def pytest_itemcollected(item):
    names = lines_for(item.nodeid)
    if names & RELEASE:
        item.add_marker(pytest.mark.release)
    if item.get_closest_marker("release"):
        return
    if names & TEXT:
        item.add_marker(pytest.mark.text)
    if names & QUICK and not item.get_closest_marker("slow"):
        item.add_marker(pytest.mark.quick)
