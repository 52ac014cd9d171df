import pytest

from bflnode.node.config.memory import Memory, memory_limits

V2 = {"memory.max": "1000", "memory.current": "990", "memory.stat": "anon 940\nactive_file 20\ninactive_file 30"}
V1 = {
    "memory.limit_in_bytes": "1000",
    "memory.usage_in_bytes": "990",
    "memory.stat": "active_file 0\ntotal_active_file 20\ntotal_inactive_file 30",
}


@pytest.mark.parametrize(
    ("line", "groups", "limits"),
    [
        ("0::/", {".": V2}, [Memory(1000, 60)]),
        ("0::/slice/unit", {"slice": V2, "slice/unit": V2 | {"memory.max": "max"}}, [Memory(1000, 60)]),
        ("4:memory:/docker/id", {"memory": V1}, [Memory(1000, 60)]),
        ("4:memory:/", {"memory": V1 | {"memory.limit_in_bytes": "9223372036854771712"}}, []),
        ("0::/", {}, []),
    ],
)
def test_limits_of_cgroups_follow_the_machine(tmp_path, line, groups, limits):
    (tmp_path / "meminfo").write_text("MemTotal: 8 kB\nMemAvailable: 4 kB\nHugePages_Total: 0\n")
    (tmp_path / "cgroup").write_text(f"1:cpu:/\n{line}\n")
    for group, files in groups.items():
        (tmp_path / group).mkdir(parents=True, exist_ok=True)
        for name, text in files.items():
            (tmp_path / group / name).write_text(f"{text}\n")
    assert memory_limits(tmp_path / "meminfo", tmp_path / "cgroup", tmp_path) == [Memory(8192, 4096), *limits]
