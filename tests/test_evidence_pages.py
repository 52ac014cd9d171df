"""The manual's tables are those of the stored evidence, and finished steps reach the pages."""

import json
import shutil
from dataclasses import asdict, fields
from functools import partial
from pathlib import Path

import pytest
from click.testing import CliRunner

from benchmarks import evidence_pages, evidence_tables, network, nvflare_deployment, privacy, privacy_audit
from benchmarks.evidence import STEPS
from benchmarks.evidence_pages import BLOCKS, DATED, PAGES, VERSIONS, content
from benchmarks.evidence_runner import DONE, RECORD, read_record, state
from benchmarks.result_tables import BLOCK, EVIDENCE, written

AUDITS = ("privacy/audit-rows", "privacy/audit-persons")


def write_json(path: Path, value: object) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(value, default=asdict))
    return path.parent


@pytest.mark.parametrize("path", PAGES, ids=lambda path: path.name)
def test_a_page_has_the_tables_of_the_stored_evidence(path):
    page = path.read_text(encoding="utf-8")

    assert written(page, partial(content, EVIDENCE)) == page, "run `python -m benchmarks.evidence_pages`"


def test_every_block_stands_once_and_every_step_has_a_block():
    found = [block[2] for path in PAGES for block in BLOCK.finditer(path.read_text(encoding="utf-8"))]

    assert sorted(name for name in found if name not in DATED) == sorted([*BLOCKS, VERSIONS])
    assert {step.name for block in BLOCKS.values() for step in block.steps} == {step.name for step in STEPS}


def test_the_stored_evidence_has_only_the_results_of_its_steps():
    steps = read_record(EVIDENCE)["steps"]
    expected = {path for name in steps for path in evidence_pages.result_files(EVIDENCE / name, name)}

    assert set(filter(Path.is_file, EVIDENCE.rglob("*"))) == {*expected, EVIDENCE / RECORD}


def finish(output: Path, name: str, processor: str, bound: float, outcome: str = DONE) -> None:
    record = {"commit": "HEAD", "code": "abc"} | read_record(output)
    machine = {"cores": 2, "processor": processor}
    record["steps"][name] = [{"state": outcome, "machine": machine, "pid": 7, "command": [str(output)]}]
    write_json(output / RECORD, record)
    write_json(output / name / "result.json", privacy_audit.Audit(1e-5, 0.5, {"count": 0, "models": bound}))
    (output / name / "stderr.txt").write_text(str(output))


def test_a_block_is_written_once_a_resumed_copy_has_finished_its_steps(tmp_path, monkeypatch):
    first, second, stored, page = (tmp_path / name for name in ("first", "second", "stored", "page.md"))
    for name, value in {"EVIDENCE": stored, "PAGES": [page]}.items():
        monkeypatch.setattr(evidence_pages, name, value)
    monkeypatch.setattr(evidence_pages.result_plots, "draw_beside_paper", lambda _: None)
    monkeypatch.setattr(evidence_pages, "git", lambda *_: 'project.version = "1.2"')
    page.write_text(old := "Before\n<!-- audit -->\nold\n<!-- end -->\nAfter\n")

    def run(output, *flags):
        return CliRunner().invoke(evidence_pages.main, [str(output), *flags], catch_exceptions=False)

    finish(first, AUDITS[0], "Intel(R) X", 0.25)
    finish(first, AUDITS[1], "Intel(R) X", 9, "failed")
    assert f"Not written: audit\n  missing steps: {AUDITS[1]}\n" in run(first).stdout
    assert page.read_text() == old
    assert [path.name for path in sorted(stored.rglob("*.*"))] == [RECORD, "result.json"]
    assert set(read_record(stored)["steps"][AUDITS[0]][0]) == {"state", "machine"}

    shutil.copytree(stored, second)
    assert [step.name for step in STEPS if state(read_record(second), step) == DONE] == [AUDITS[0]]
    finish(second, AUDITS[1], "AMD Y", 0.3)
    assert "Not written: audit" not in run(second).stdout
    assert page.read_text().splitlines()[5:] == [
        "| a row | 0.50 | 0.25 |",
        "| a person with five rows | 0.50 | 0.30 |",
        "",
        "<!-- end -->",
        "After",
    ]
    assert content(stored, VERSIONS).splitlines()[5:] == [
        f"| `{AUDITS[1]}` | 1.2 | HEAD | 2 cores of AMD Y |",
        "| the rest of `privacy` | 1.2 | HEAD | 2 cores of Intel X |",
    ]

    write_json(second / RECORD, read_record(second) | {"code": "other"})
    assert f"delete {stored} to replace all of it" in run(second).stderr

    write_json((third := tmp_path / "third") / RECORD, {"commit": "later", "code": "other", "steps": {}})
    finish(third, AUDITS[1], "Intel(R) X", 0.4)
    assert f"Newly stored steps: {AUDITS[1]}\n" in run(third, "--replace").stdout
    assert page.read_text().splitlines()[5:7] == [
        "| a row | 0.50 | 0.25 |",
        "| a person with five rows | 0.50 | 0.40 |",
    ]
    assert content(stored, VERSIONS).splitlines()[5:] == [
        "| the rest of `privacy` | 1.2 | HEAD | 2 cores of Intel X |",
        f"| `{AUDITS[1]}` | 1.2 | later | 2 cores of Intel X |",
    ]
    page.write_text("<!-- audits -->\n<!-- end -->\n")
    assert "a page has the unknown block audits" in run(first).stderr


def test_the_versions_are_one_sentence_only_if_all_steps_have_measured_one_commit(tmp_path):
    attempt = {"state": DONE, "machine": {"cores": 2, "processor": "X"}}
    steps = {step.name: [attempt] for step in STEPS}

    def versions(steps):
        return content(write_json(tmp_path / RECORD, {"version": "1.2", "commit": "abc", "steps": steps}), VERSIONS)

    assert versions(steps) == "The command measured version 1.2 at commit abc, on 2 cores of X."
    assert "| `pay` | 1.2 | def |" in versions(
        steps | {"pay": [attempt | {"replacement": {"version": "1.2", "commit": "def"}}]}
    )
    assert "| benchmarks |" in versions(steps | {"pay": []})


def test_a_simulator_is_compared_with_fedavg_in_the_same_turn(tmp_path):
    others = dict.fromkeys(evidence_tables.SIMULATORS, 1)
    turns = [{"workload": "table", "fedavg": time} | others for time in (0.25, 0.5)]
    turns += [{"workload": "table-250", "fedavg": 1}, {"workload": "cnn", "fedavg": 2, "plain": 3}]

    found = evidence_tables.simulator([write_json(tmp_path / "result.json", turns)])

    assert found.splitlines()[3] == "| plain PyTorch loop, ratio | 3.00 (2.00\N{EN DASH}4.00) | - | 1.50 |"


def test_attack_rates_are_ranges_over_the_hospitals(tmp_path):
    attacks = (privacy.Attack(0.6, 0.9), privacy.Attack(0.7, 0.9))
    outcomes = {privacy.Way("mlp", None).name: [privacy.Outcome(0.8, 1, attacks), privacy.Outcome(0.9, 1)]}

    found = evidence_tables.attack([write_json(tmp_path / "result.json", outcomes)])

    assert found.splitlines()[2:] == ["| mlp, no noise | 85.0 ± 5.0 | 60 to 70 | 90 |"]


def test_the_ratio_to_nvflare_is_paired(tmp_path):
    pairs = [("bflnode", 1), ("nvflare-tuned", 4), ("bflnode", 2), ("nvflare-tuned", 1)]
    pairs += [("bflnode-private", 2), ("bflnode-private", 3)]
    runs = [nvflare_deployment.Measured("cnn", side, [time, time, 99], 0, []) for side, time in pairs]

    found = evidence_tables.nvflare([write_json(tmp_path / "cnn" / "result.json", runs)])

    assert found.splitlines()[2:] == [
        "| small CNN, loopback | 1.5 | 2.5 | 1.12 (0.25\N{EN DASH}2.00) |",
        "| small CNN, loopback, private network | 2.5 | 2.5 | 1.75 (0.50\N{EN DASH}3.00) |",
    ]


def test_a_wide_area_round_omits_the_first(tmp_path):
    (folder := tmp_path / "resnet").mkdir()
    (folder / "results.jsonl").write_text(json.dumps({"round_s": [60, 12], "floor_s": 2.7, "included": [4, 3]}) + "\n")

    assert evidence_tables.wide_area([folder]).splitlines()[2:] == ["| ResNet-18 | wide area | 12 | 2.7 | 3 |"]


def test_networks_are_summarised_by_their_size(tmp_path):
    given = dict.fromkeys((field.name for field in fields(network.Measured)), 0)
    given |= {"nodes": 4, "latency_s": (0.1, 9), "sent_bytes": 7e4, "cpu_s": 0.2, "memory_mib": 300}
    folders = [
        write_json(tmp_path / str(time) / "result.json", [network.Measured(**given | {"round_s": time})])
        for time in (1, 2, 6)
    ]

    assert evidence_tables.network(folders).splitlines()[2:] == [
        "| 4 | 2.00 (1.00\N{EN DASH}6.00) | 0.20 | 0.10 | 0.07 |"
    ]
