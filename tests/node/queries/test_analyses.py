"""The result of an analysis on a stopped home: the command, the proof and the dashboard."""

import json
import re
import shlex
from dataclasses import replace
from pathlib import Path
from urllib.parse import unquote

import numpy as np
import pytest
from markupsafe import escape

from bflnode.consensus.chain.sum_terms import Method
from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.chain.transaction import SumOutcome
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.lightclient.proof_file import AnalysisClaim, decode_proof, encode_proof
from bflnode.consensus.rounds.sums import sum_outputs
from bflnode.fl.models.architectures import architecture
from bflnode.storage.blob_store import BlobStore
from bflnode.studies import connect
from tests.consensus.economy.contract_harness import REQUESTER, ordered
from tests.consensus.rounds.test_sums import ALL, SHAPE, aggregate, release, settle, terms, vote
from tests.fl.analyses.sites import Study, patients
from tests.node.command_line import complaint, read, run
from tests.node.dashboard.test_public_pages import HOSTILE, visitor
from tests.node.stored_homes import home_of

COLUMNS, DIED, SITE, DAYS = patients()


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def settle_with(harness, outcome, model, state):
    release(harness)
    vote(harness)
    harness.block(aggregate(harness, outcome, sum_outputs(model, state)))
    harness.block(*(harness.attest(actor) for actor in ALL))


def analysed(root, method, columns=COLUMNS, *, is_final=True, spoilt_rounds=0, is_stored=True):
    """A home whose chain has one round with the state of a real analysis, and that analysis' findings."""
    study = Study(columns, DIED, SITE, DAYS)
    found = study.run(method)
    files = (study.schema.to_bytes(), study.task_states[-1 if is_final else 1])
    schema, state = (manifest_of([content]).id for content in files)
    harness = ordered(replace(terms(Method[method.upper()], 0, version=found["version"]), schema=schema), ALL, **SHAPE)
    outcome = SumOutcome.FINISHED if is_final else SumOutcome.CONTINUES
    settle_with(harness, outcome, harness.round.clients[0].base, state)
    for _ in range(spoilt_rounds):
        settle(harness, SumOutcome.SPOILT)
    home = home_of(root / "home", harness, REQUESTER)
    for content in files if is_stored else ():
        BlobStore(home.blobs).put(content)
    return home, found


@pytest.fixture(scope="module")
def cox(tmp_path_factory):
    return analysed(tmp_path_factory.mktemp("cox"), "cox")


def printed_check(text):
    return shlex.split(re.search(r"bflnode (proof check .*)", text)[1])


def test_the_printed_check_reproduces_the_table_although_the_genesis_has_expired(cox):
    home, found = cox
    shown = run("task", "result", "--home", home.root, "-o", "my result.proof").stdout
    drug, words = found["coefficients"][1], " ".join(shown.split())

    assert f"arm = control {300 - drug['rows']} reference 1 arm = drug {drug['rows']} {drug['coef']:.3f}" in words
    assert f"{drug['ratio']:.3f} {drug['ratio_low']:.3f} to {drug['ratio_high']:.3f}" in words
    assert "rows used 300 at 3 sites rows dropped 0" in words
    assert run(*printed_check(shown)).stdout.startswith(shown.partition("wrote the proof")[0])


def test_python_and_the_check_of_a_proof_report_the_cautions(tmp_path):
    home, found = analysed(tmp_path, "logistic", {"age": np.where(np.arange(300) < 18, COLUMNS["age"], np.nan)})
    lines, caution = [], "- With fewer than 10 events per term, the intervals may be unreliable."
    fit = connect(home.root, report=lines.append).task("order").wait(0)
    check = printed_check(run("task", "result", "--home", home.root).stdout)

    [(heading, cautions)] = fit.cautions.items()
    assert (lines, cautions) == ([f"Cautions for {heading}:", caution], found["typed_notes"])
    assert f"Cautions:\n{caution}\n" in run(*check).stdout


def test_json_has_the_findings_and_asking_again_keeps_the_first_proof(cox):
    home, found = cox
    command = ("task", "result", "--home", home.root)
    answer = read(*command, "--from", "2")
    first, again = Path(answer["proof"]).read_bytes(), run(*command)

    assert {key: answer[key] for key in found} == found
    assert decode_proof(first).chain.anchor.height == 2
    assert (again.exit_code, "hazard ratio" in again.stdout, Path("order.proof").read_bytes()) == (0, True, first)
    assert "already exists" in complaint(run(*command, "-o", "order.proof"), 1)


def test_the_genesis_is_the_suggested_anchor_until_it_expires(cox, monkeypatch):
    monkeypatch.setattr("bflnode.consensus.lightclient.verifier.trusting_period_ms", lambda _: 10**13)
    answer = read("task", "result", "--home", cox[0].root)
    checked = read("proof", "check", answer["proof"], "--trust", answer["trust"])

    assert (answer["trust"], answer["lasting_trust"]) == (checked["chain_id"], "{height}:{block}".format(**checked))


def test_a_masked_task_whose_last_round_was_spoilt_gives_the_model_before_it(tmp_path):
    model = architecture("linear/1x1x3/2").initial_weights(0)
    harness = ordered(terms(), ALL, **{**SHAPE, "rounds": 2})
    settle_with(harness, SumOutcome.CONTINUES, manifest_of([model]).id, NO_BLOB)
    settle(harness, SumOutcome.SPOILT)
    home = home_of(tmp_path / "home", harness, REQUESTER)
    BlobStore(home.blobs).put(model)

    shown = run("task", "result", "--raw", "--home", home.root).stdout

    assert "global model of learning round 1 of 2" in run(*printed_check(shown)).stdout


@pytest.mark.parametrize("change", [(b'"control","drug"', b'"drug","control"'), (b"[300.0]", b"[900.0]")])
def test_a_proof_with_another_schema_or_state_is_rejected(cox, change):
    check, file = printed_check(run("task", "result", "--home", cox[0].root).stdout), Path("order.proof")
    body = decode_proof(file.read_bytes())
    file.write_bytes(encode_proof(body.chain, AnalysisClaim.from_bytes(body.claim.replace(*change), max_bytes=2**20)))

    assert "is not the one on the chain" in complaint(run(*check), 4)


def test_a_failed_analysis_exits_with_its_message_also_with_json(tmp_path):
    home, found = analysed(tmp_path, "logistic", {**COLUMNS, "months": 12 * COLUMNS["age"]})
    as_json = run("task", "result", "--home", home.root, "--json")

    assert found["message"] in complaint(run("task", "result", "--home", home.root), 1)
    assert (as_json.exit_code, json.loads(as_json.stdout)["failure"]) == (1, "collinear")


@pytest.mark.parametrize(
    ("case", "message"),
    [
        ({"is_final": False}, "has not finished"),
        ({"is_final": False, "spoilt_rounds": 2}, "ended without a result"),
        ({"is_stored": False}, "start the node, which will fetch it"),
    ],
)
def test_without_a_result_no_table_is_printed(tmp_path, case, message):
    home, _ = analysed(tmp_path, "logistic", **case)

    assert message in complaint(run("task", "result", "--home", home.root), 1)


def test_the_dashboard_has_a_forest_plot_and_survival_curves(cox):
    home, found = cox
    with visitor(home) as browser:
        page = browser.get("/tasks/order").text

    assert ("arm = drug vs control" in page, page.count("<polygon")) == (True, len(found["curves"]))
    assert [escape(note) in page for note in found["notes"]] == [True, True]
    assert any(note.startswith("Survival curves end early") for note in found["notes"])


def test_a_description_offers_scales_and_its_column_names_stay_text(tmp_path):
    home, _ = analysed(tmp_path, "describe")
    with visitor(home) as browser:
        page = browser.get("/tasks/order").text

    assert (f"Histogram of {escape(HOSTILE)}" in page, HOSTILE in page) == (True, False)
    assert re.search(r"age +300 .* centre = 63, scale = 1\d", run("task", "result", "--home", home.root).stdout)


def test_the_command_writes_the_files_that_the_dashboard_offers(cox):
    answer = read("task", "result", "--home", cox[0].root, "--csv", "out/tables", "--figures", "out")
    written = {Path(name).name: Path(name).read_bytes() for name in answer["files"]}
    with visitor(cox[0]) as browser:
        links = re.findall(r'href="\.\.([^"]+)" download', browser.get("/tasks/order").text)
        offered = {unquote(link.split("/")[-1]): browser.get(link).content for link in links}
        absent = browser.get("/tasks/order/files/absent.svg")

    assert {"estimates.csv", "forest.svg", "survival-arm.svg"} <= set(written)
    assert (set(offered), absent.status_code) == (set(written), 404)
    # The visitor's pages rename the analysis.
    assert {name for name in written if offered[name] != written[name]} == {"summary.csv", "notes.csv"}


def test_a_file_in_the_way_or_an_unknown_term_stops_the_command_before_it_writes(cox):
    command = ("task", "result", "--home", cox[0].root, "--figures", ".", "--csv")
    Path("forest.svg").write_text("mine")

    assert "forest.svg already exists" in complaint(run(*command), 1)
    assert "choose from age, arm" in complaint(run(*command, "--force", "--term", "weight"), 1)
    assert "put TASK before --csv" in complaint(run(*command, "order"), 2)
    assert [path.name for path in Path().iterdir()] == ["forest.svg"]
    assert "wrote the tables into .: summary.csv" in run(*command, "--force", "--term", "arm").stdout
    assert "The model also has age" in Path("forest.svg").read_text()
