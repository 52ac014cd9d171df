"""The usable cores under an affinity, a cgroup's quota and the process's own limit."""

import os

import pytest

from bflnode.fl.support import cores


@pytest.fixture(autouse=True)
def eight_cores(monkeypatch):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(8)))
    monkeypatch.setattr(cores, "_limit", 0)


def version_1(folder, quota_us):
    return {f"cpu/{folder}/cpu.cfs_quota_us": f"{quota_us}\n", f"cpu/{folder}/cpu.cfs_period_us": "100000\n"}


@pytest.mark.parametrize(
    ("own", "files", "expected"),
    [
        ("0::/a/b", {"a/b/cpu.max": "max 100000\n"}, 8),
        ("0::/a/b", {"a/b/cpu.max": "250000 100000\n"}, 3),
        ("0::/a/b", {"a/b/cpu.max": "400000 100000\n", "a/cpu.max": "100000 50000\n"}, 2),
        ("0::/not/mounted", {"cpu.max": "10000 100000\n"}, 1),
        ("0::/", {"cpu.max": "6400000 100000\n"}, 8),
        ("0::/", {"cpu.max": "1 0\n"}, 8),
        ("3:cpuset:/b\n2:cpu,cpuacct:/a", version_1("a", 400_000) | version_1("b", 100_000), 4),
        ("2:cpu:/a", version_1("a", -1), 8),
        ("unreadable", {}, 8),
    ],
)
def test_the_smallest_quota_of_a_cgroup_and_its_ancestors_counts(tmp_path, own, files, expected):
    for name, text in (files | {"own": own}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert cores.usable_cores(tmp_path / "own", tmp_path) == expected


@pytest.mark.parametrize(("limit", "expected"), [(0, 8), (1, 1), (3, 3), (64, 8)])
def test_a_limit_only_lowers_the_number(tmp_path, limit, expected):
    cores.limit_cores(limit)
    assert cores.usable_cores(tmp_path / "missing", tmp_path) == expected
