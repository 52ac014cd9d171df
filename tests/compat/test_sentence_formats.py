"""Sentences that are formats, because code reads them in released files or in the answers of older nodes.

Each literal is a release's. The reader must understand it, and today's writer must produce what the reader expects.
"""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from bflnode.consensus.chain.terms import BFLN_TERMS
from bflnode.node.commands.console.task_report import _GROUP_ADVICE, _ILLUSTRATION
from bflnode.node.data.model_identity import origin_text
from bflnode.node.privacy.guarantee import privacy_text
from bflnode.node.privacy.outputs.task_files import WITH_SITE_RATES, described_kind
from bflnode.node.queries.reader import open_reader
from bflnode.node.testnets.trial_summary import is_class_count
from tests.node.state.test_result_groups import named_home, trained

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


@pytest.mark.slow
def test_a_tasks_summary_finds_the_advice_on_group_models(tmp_path):
    with open_reader(named_home(tmp_path, trained((0, 0, 1, 1)))) as reader:
        (caution,) = reader.result("order")["cautions"]

    assert _GROUP_ADVICE.sub("", caution).endswith("can be much worse than their own models.")
    assert _GROUP_ADVICE.sub("", "2 groups. Get a cluster's model with `bflnode task result 1`.") == "2 groups."


def test_a_testnets_stored_note_on_its_classes_is_recognised():
    assert is_class_count("the new task gets 2 classes, with these numbers of samples: 'a' (5), 'b' (7)")
