"""The comparison of the sites on a real ledger, and the limits of the automatic cancellation."""

import json
import shlex
from dataclasses import replace
from functools import partial

import numpy as np
import pytest

from benchmarks.scorecard.grid.sum_cells import faulty_site
from benchmarks.scorecard.grid.sum_sites import Consortium
from benchmarks.scorecard.grid.sum_task import Memo, Setup, SumRun, honest_sites, with_training_rows
from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.terms import terms_in_force
from bflnode.consensus.codec.keys import SecretKey, account_text
from bflnode.fl.data.samples import LabelledData, Shard
from bflnode.fl.sums import ring
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.config.home import Home
from bflnode.node.duties.auto_cancel import comparison_text, is_in_time, task_share
from bflnode.node.duties.comparison import noise_multiples
from bflnode.node.findings.disagreement import compared_rounds, framing_index, named_index, retraining_command
from bflnode.node.tasks.notes import visibility_text
from tests.node.tasks.test_sums import NUMERIC, SCHEMA, drafted

NUMBERS = SCHEMA | {"columns": {name: {"centre": 0, "scale": 1} for name in ("age", "dose")}}
THREE_CLASSES = SCHEMA | {"classes": {"no": [0], "mild": [1], "yes": [2]}}
EVERY_ROUND = range(1, 11)


def consortium(sites=4):
    def shard(seed):
        random = np.random.default_rng(seed)
        inputs = random.normal(size=(1500, 1, 1, 2)).astype(np.float32)
        labels = (inputs.sum(axis=(1, 2, 3)) + random.logistic(size=1500) > 1).astype(np.int64)
        return Shard(*[LabelledData(inputs, labels, ("no", "yes"))] * 2, schema=schema.to_bytes())

    schema = Schema.from_document(NUMBERS)
    shards = tuple(map(shard, range(sites)))
    return Consortium(shards, shards[0].test, schema)


def played(kind, rounds, faults=None, sites=4):
    """`faults` has a fault and its rounds by site."""
    data = consortium(sites)
    members, spoil = honest_sites(data), partial(faulty_site, consortium=data, seed=0)
    members |= {at: spoil(members[at], *fault) for at, fault in (faults or {}).items()}
    return SumRun(Setup(kind, 1), data, members, Memo()).play(rounds)


def named(run):
    found = run.agreements()
    index = named_index(list(found.values()))
    return None if index is None else list(found)[index]


def comparisons(run):
    """Each compared round's number, and its new sites."""
    return [
        (one.settled.slot.number, {run.chain.number_of(one.sites[index]) for index in one.new})
        for one in compared_rounds(run.chain.tree, run.chain.stored_task)
    ]


def played_late(kind, number, fault, sites=4):
    """Site 1 joins in round `number`, after which the task is halted."""
    data = consortium(sites)
    members = honest_sites(data)
    if fault == "reversed":
        members[1] = faulty_site(members[1], fault, EVERY_ROUND, data, 0)
    elif fault == "unrelated":
        members[1] = with_training_rows(members[1], lambda rows: replace(rows, labels=np.roll(rows.labels, 1)))
    members[1] = replace(members[1], rounds=range(number, 11), is_late=True)
    return SumRun(Setup(kind, 1), data, members, Memo()).play(number)


@pytest.mark.parametrize(("kind", "number"), [("gam", 3), ("gam", 9), ("linear", 2), ("linear", 8)])
def test_a_late_site_is_compared_in_its_first_round_and_named_only_if_reversed(kind, number):
    """The raw gradient of a site whose inputs predict nothing also points against the others' by then."""
    runs = [played_late(kind, number, fault) for fault in ("reversed", "unrelated", "none")]

    assert [named(run) for run in runs] == [1, None, None]
    assert comparisons(runs[0])[1:] == [(number, {1})]


@pytest.mark.parametrize(("kind", "first"), [("gam", 2), ("linear", 1)])
def test_two_sites_are_compared_once_a_third_has_joined(kind, first):
    run = played_late(kind, 5, "reversed", sites=3)

    assert (comparisons(run), named(run)) == ([(first, {0, 2}), (5, {0, 1, 2})], 1)


def test_the_calibration_round_of_gam_is_not_compared():
    assert comparisons(played_late("gam", 10, "reversed")) == [(2, {0, 2, 3})]


def test_a_site_is_named_only_in_the_round_that_compares_it():
    assert [named_index([-9.0, 5.0, -4.0], among) for among in ((), (2,), (1,))] == [0, 2, None]


@pytest.mark.parametrize("sites", [3, 4])
@pytest.mark.parametrize(("kind", "number"), [("gam", 2), ("linear", 1)])
def test_only_a_reversed_site_is_named(kind, number, sites):
    run = played(kind, number, {1: ("reversed", EVERY_ROUND)}, sites)

    assert comparisons(run) == [(number, set(range(sites)))]
    assert (named(run), named(played(kind, number, sites=sites))) == (1, None)


def multiples(run):
    settled = run.settled[-1]
    vectors = run.summed[settled.slot.number][1]
    variances = [ring.total([vector], run._engine.length).noise_variance for vector in vectors]
    return noise_multiples(run.chain.stored_task, settled, variances)


@pytest.mark.parametrize(("kind", "number"), [("gam", 2), ("linear", 1)])
def test_an_honest_site_reports_the_usual_noise(kind, number):
    assert multiples(played(kind, number)) == pytest.approx([1] * 4, abs=1e-3)


def test_a_site_that_overstates_its_noise_cannot_get_another_one_named():
    data = consortium()
    members = honest_sites(data)
    liar = faulty_site(members[1], "reversed", [2], consortium=data, seed=0)
    members[1] = replace(liar, scale=lambda number: 6.0 if number == 2 else 1.0)
    run = SumRun(Setup("gam", 1), data, members, Memo())
    members[1] = replace(members[1], damage=overstating_noise(run._engine.length))
    sites = list(run.play(2).agreements())

    assert named(run) in (0, 2, 3), "by the agreements alone"
    assert sites[framing_index(sites.index(named(run)), multiples(run))] == 1


def overstating_noise(length):
    def damage(number, words, _used):
        words = words.copy()
        words[length] *= np.uint64(72 if number == 2 else 1)
        return words

    return damage


@pytest.mark.parametrize(
    ("found", "index"), [([1, 1.9, 1], None), ([72, 1, 1], None), ([1, 2.1, 1], 1), ([72, 3, 9], 2)]
)
def test_only_the_noise_of_another_site_casts_doubt_on_the_named_one(found, index):
    assert framing_index(0, found) == index


def test_sums_that_screening_rejected_are_not_compared():
    run = played("gam", 2, {0: ("garbage", [2]), 1: ("reversed", EVERY_ROUND)})

    assert (sorted(run.agreements()), named(run)) == ([1, 2, 3], 1)


def test_a_spoilt_round_postpones_the_comparison():
    run = played("gam", 3, dict.fromkeys(range(4), ("x100", [1])))

    assert comparisons(run) == [(3, {0, 1, 2, 3})]


@pytest.mark.parametrize(("settled", "share", "is_early"), [(2, 0.294, True), (3, 0.393, False)])
def test_a_task_is_cancelled_only_while_that_costs_under_a_third_of_its_budget(settled, share, is_early):
    chain = played("gam", settled).chain

    assert task_share(chain.tree, chain.stored_task) == pytest.approx(share, abs=1e-3)
    assert is_in_time(chain.tree, chain.stored_task) == is_early


def test_the_remedy_keeps_a_members_name_one_word():
    task = replace(played("gam", 0).chain.stored_task, number=7)
    words = shlex.split(retraining_command(task, ["St Mary's", "$(north)"]))

    assert words == ["bflnode", "task", "publish", "7", "--set", """sites=["St Mary's","$(north)"]"""]


def in_force(folder, settings, edition=12):
    body = drafted(folder, {"architecture": "gam"} | settings).body
    return body.specification, terms_in_force(body.terms, rules_of(edition))


def home_with(folder, key):
    home = Home(folder / "home")
    home.account_key_file.parent.mkdir(parents=True)
    home.account_key_file.write_text(key)
    home.account_key_file.chmod(0o600)
    return home


@pytest.mark.parametrize(
    ("settings", "edition", "text"),
    [
        ({}, 12, "in round 2, this node names it and cancels the task, for 29% of its privacy budget"),
        ({}, 11, "can only warn, because only gam tasks that were published in edition 12"),
        ({"architecture": "linear"}, 12, "in round 1, this node names it and can only warn, because only gam"),
        ({"rounds": 7}, 12, "can only warn, because with these rounds and this epsilon, a cancellation would cost 41%"),
        ({"epsilon": 1}, 12, "a cancellation would cost 34%"),
        ({"secure_aggregation": True}, 12, "none, because secure aggregation hides each site's sums"),
        ({"schema": NUMERIC}, 12, "none, because it needs an outcome with two classes, not a number"),
        ({"schema": THREE_CLASSES}, 12, "none, because it needs an outcome with two classes, not 3"),
    ],
)
def test_the_plan_says_what_the_node_will_do(tmp_path, settings, edition, text):
    line = comparison_text(home_with(tmp_path, "00" * 32), *in_force(tmp_path, settings, edition), is_wanted=True)

    assert text in line
    assert line.startswith("none") or "misses small sites" in line


def test_the_plan_says_that_a_node_with_a_remote_signer_can_only_warn(tmp_path):
    pointer = {"account": account_text(SecretKey(bytes(32)).account), "hello": "00" * 64, "signer": "signer.sock"}
    line = comparison_text(home_with(tmp_path, json.dumps(pointer)), *in_force(tmp_path, {}), is_wanted=True)

    assert "can only warn, because its remote signer" in line


@pytest.mark.parametrize("kind", ["gam", "linear"])
@pytest.mark.parametrize("is_masked", [False, True])
def test_consent_names_the_outcome_rate_unless_masks_hide_it(tmp_path, kind, is_masked):
    _, terms = in_force(tmp_path, {"architecture": kind, "secure_aggregation": is_masked})

    assert ("each site's approximate outcome rate" in visibility_text(terms)) != is_masked
