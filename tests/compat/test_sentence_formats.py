"""Sentences that are formats, because code reads them in released files or in the answers of older nodes.

Each literal is a release's. The reader must understand it, and today's writer must produce what the reader expects.
"""

import ast
import re
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from bflnode.consensus.chain.terms import BFLN_TERMS
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.fl.models.model_file import _OMISSION_NOTE
from bflnode.fl.recipes.installation import SECRET_SEEDS
from bflnode.fl.tables.checks.mapped_cells import _GENERATED_TITLE
from bflnode.fl.tables.checks.omitted_cells import NOTE
from bflnode.node.api.wait_types import job_text
from bflnode.node.chain.decision_file import FEW_VALIDATORS, FEW_VOTERS
from bflnode.node.chain.participation import NOT_NAMED
from bflnode.node.cli.console.task_report import _ILLUSTRATION
from bflnode.node.findings.label_warnings import DATASET_PREFIX
from bflnode.node.ingest.mapping_file import _TITLE
from bflnode.node.membership.invitations.join_client import KEY_REMOVED
from bflnode.node.models.model_identity import origin_text
from bflnode.node.privacy.accounting.history import IMPORT_NOTE
from bflnode.node.privacy.datasets.recorded_policy import policy_note, recorded_policy
from bflnode.node.privacy.guarantee import privacy_text
from bflnode.node.privacy.ledger import WITHDRAWAL_NOTE, Event, LedgerEntry
from bflnode.node.privacy.outputs.task_files import WITH_SITE_RATES, described_kind
from bflnode.node.queries.task_remarks import round_remarks
from bflnode.node.support import formatting
from bflnode.node.support.wait_notices import with_elapsed
from bflnode.node.sync.block_sync import FIRST_BLOCK
from bflnode.node.sync.peer_access import NOT_A_MEMBER, REMOVED
from bflnode.node.testnets.trial_summary import is_class_count
from bflnode.node.workers.learners import _StepCounter
from tests.consensus.economy.contract_harness import TERMS, ordered
from tests.consensus.rounds.screening.test_verdicts import FOUR, play

TASK, MODEL, APPLIED = "2" * 64, "3" * 64, "1" * 64


@pytest.mark.parametrize(
    ("kind", "rates", "ending", "expected"),
    [
        ("local-only", None, "", "local-only model"),
        ("personalised", "site", ", with the site's class rates", "personalised model"),
        ("global", "site", ", with the site's class rates", WITH_SITE_RATES),
        ("global", "given", ", with the given class rates", ""),
    ],
)
def test_a_files_origin_says_whether_it_is_a_sites_model(kind, rates, ending, expected):
    origin = f'task "a" (222222222222), round 2, model {MODEL}; applied: {kind} model {APPLIED} of round 2{ending}'
    applied = {"kind": kind, "id": APPLIED, "round": 2, "class_rates": rates}

    assert origin_text({"task_name": "a", "task": TASK, "round": 2, "id": MODEL, "applied": applied}) == origin
    assert described_kind(SimpleNamespace(origin=origin, class_rates=None)) == expected


def test_a_tasks_summary_finds_the_illustration_of_epsilon():
    illustration = ". Membership inference between two records succeeds in at most 78 of 100 cases (guessing: 50)"

    assert _ILLUSTRATION.fullmatch(illustration)
    assert _ILLUSTRATION.search(privacy_text(replace(BFLN_TERMS, epsilon_milli=2000)))


def test_a_testnets_stored_note_on_its_classes_is_recognised():
    assert is_class_count("the new task gets 2 classes, with these numbers of samples: 'a' (5), 'b' (7)")


@pytest.mark.parametrize(
    ("text", "released"),
    [
        (REMOVED, "this account was removed by a decision: use the key that replaces it, or ask the members"),
        (NOT_A_MEMBER, "this account is not a member: ask a member to run `bflnode decision draft --add-member`"),
        (KEY_REMOVED, "a decision has removed this key, so the site needs a new home"),
        (
            NOT_NAMED,
            "it names its sites, and this member is not one of them: ask the requester for a task that names it",
        ),
        (FEW_VALIDATORS, "with under 4 equal validators, the chain halts whenever one is offline"),
        (
            FEW_VOTERS,
            "with under 4 voting members, one lost key ends all decisions, so each should back up its home. Without a "
            "backup, the way out is a new chain: `bflnode found --continue --lost NAME`",
        ),
        (IMPORT_NOTE, "imported from an earlier version"),
        (SECRET_SEEDS, "secret seeds"),
        (WITHDRAWAL_NOTE, "withdrawal"),
        (DATASET_PREFIX, "in dataset {}, "),
        (NOTE, "# Rare cells, if any, are omitted for privacy.\n"),
        (_OMISSION_NOTE, "# Rare cells, if any, are omitted for privacy.\n"),
    ],
)
def test_a_text_that_is_compared_with_stored_or_received_ones_is_the_released_one(text, released):
    assert text == released


def test_a_peers_refusal_has_its_code_and_values():
    assert str(Rejection(Reason.BARRED, fault="why")) == "barred: fault=why"
    assert str(Rejection(Reason.PRUNED, start=1, first=8)) == "pruned: start=1, first=8"
    assert FIRST_BLOCK.search("pruned: start=1, first=8")[1] == "8"


def test_a_column_mappings_title_is_not_taken_for_the_owners_comment():
    released = "# Column mapping file for a.csv. The node never sends it to other members.\n"

    assert _GENERATED_TITLE.sub("", released) == _GENERATED_TITLE.sub("", _TITLE.format(name="a.csv")) == "\n"


def literals(*patterns):
    """The string literals of the node's modules whose paths match."""
    files = [file for pattern in patterns for file in Path(formatting.__file__).parents[1].glob(pattern)]
    parts = (part for file in files for part in ast.walk(ast.parse(file.read_text())))
    return {part.value for part in parts if isinstance(part, ast.Constant) and isinstance(part.value, str)}


def labels(*patterns):
    """The capitalised words that open those literals as "Word: "."""
    return {found[1] for text in literals(*patterns) if (found := re.match(r"([A-Z][A-Za-z]+): ", text))}


def test_a_decisions_warnings_have_the_label_by_which_pages_and_commands_find_them():
    writers = ("queries/decisions.py", "membership/decisions/review.py", "membership/decisions/lapsed_requests.py")

    assert labels(*writers, "membership/decisions/revocations.py", "cli/chain/decision.py") == {"WARNING"}


def test_a_plans_warnings_have_the_label_by_which_a_study_selects_them():
    assert labels("actions/**/*.py", "tasks/*.py") == {"Warning", "Note"}


def test_a_jobs_progress_is_found_in_its_notes():
    notes = [with_elapsed("training with a recipe", 20)]
    _StepCounter(lambda _, note: notes.append(note))(12, 80)

    assert notes == ["training with a recipe; 20.0 s so far", "step 12 of 80"]
    assert [job_text("TrainJob", 0.1, note) for note in notes] == [
        "training (20.0 s so far)",
        "training (step 12 of 80)",
    ]
    assert "loading " in literals("workers/learners.py")


def test_a_remark_on_a_site_has_the_short_id_by_which_views_omit_it():
    harness = ordered(TERMS, FOUR, edition=12)
    settled = play(harness, (250, 100, 100, 100))
    (remark,) = round_remarks(settled, harness.task)

    assert formatting.short(account_text(settled.clients[0].account)) in remark


def test_a_policy_in_the_ledger_is_read_and_written_as_in_0_12():
    account = account_text(ordered(TERMS, FOUR).account(0))
    note = (
        f"privacy required; requesters: {account}; exact analyses allowed with consent per task; min_cell 10; "
        f"max_leverage 0.5; peers: {account}; min_colluders 2; budget year2; privacy unit patient_id"
    )
    entry = LedgerEntry(event=Event.POLICY, dataset="shard", budget="year2", note=note)
    policy = recorded_policy(SimpleNamespace(entries=lambda _: [entry]), "shard")
    assert (policy.privacy, policy.asks_exact, policy.min_cell, policy.unit) == ("required", True, 10, "patient_id")
    assert policy_note(policy) == note
