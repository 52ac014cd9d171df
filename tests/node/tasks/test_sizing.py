"""Deadlines and the predicted disk use follow from the size of the model; compression meets the other settings."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.genesis import default_deadlines
from bflnode.consensus.chain.terms import (
    BFLN_TERMS,
    NO_BLOB,
    SHAPLEY_TERMS,
    Compression,
    terms_faults,
    unsupported_term,
)
from bflnode.node.config.settings import Tasks
from bflnode.node.duties.acceptance import check_model
from bflnode.node.membership.founding.genesis import found
from bflnode.node.tasks.assembly import assemble
from bflnode.node.tasks.builder import TaskInputs, TaskSettingsError, build_specification
from bflnode.node.tasks.entry_points import PUBLISHED
from bflnode.node.tasks.notes import publishing_notes
from bflnode.node.tasks.policy import costs_against
from bflnode.node.tasks.publish import build_draft
from bflnode.node.tasks.sizing import Footprint, footprint, with_valuation_time
from bflnode.node.tasks.task_file import parse_settings
from tests.node.membership.founding.founders import NETWORK, agreement, member

MB = 10**6
SCHEMA = {"target": "ill", "classes": {"no": [0], "yes": [1]}, "columns": {"age": {"centre": 50, "scale": 20}}}


def settings(**given):
    return parse_settings({"name": "large", "reward": 1, "architecture": "mlp/1x8x8/10", **given})


def specification(size_bytes, **given):
    return build_specification(settings(**given), TaskInputs("any", 1, size_bytes, NO_BLOB))


def seconds(task):
    times = task.deadlines
    return [ms // 1000 for ms in (times.commit_ms, times.available_ms, times.aggregate_ms, times.grace_floor_ms)]


def test_small_models_keep_the_usual_deadlines():
    assert specification(20 * MB).deadlines == default_deadlines()


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({}, [600, 2000, 400, 50]),
        ({"compression": "int8"}, [600, 600, 400, 50]),
        ({"secure_aggregation": True}, [600, 1000, 120, 50]),
        ({"recipe": "folder"}, [2400, 500, 120, 60]),
        ({"recipe": "folder", "participants": 12}, [1800, 1200, 240, 60]),
    ],
)
def test_a_large_model_gets_longer_deadlines_that_nodes_still_accept(given, expected):
    task = specification(500 * MB, **given)
    assert seconds(task) == expected
    assert not list(costs_against(Tasks(), task))


def test_the_deadlines_of_a_founding_task_grow_with_its_model(tmp_path):
    agreed = agreement(tmp_path, NETWORK.replace("mlp/1x2x2/2", "resnet18/1x8x8/2"))
    members = [member(agreed.hash, name) for name in ("north", "south", "east")]
    assert found(agreed, members).genesis.tasks[0].specification.deadlines != default_deadlines()


@pytest.mark.parametrize(
    ("clients", "validators", "links", "available_s", "grace_s"),
    [
        (20, 4, {}, 400, 40),  # validators download 20 updates, and each serves 4 base models
        (2, 20, {}, 400, 10),  # each client uploads 20 times
        (20, 4, {"client_mbit": 20}, 2000, 200),
        (20, 4, {"client_mbit": 20, "validator_mbit": 1000}, 400, 50),
        (4, 3, {"client_mbit": 2, "validator_mbit": 100}, 3000, 500),
        (200, 4, {"validator_mbit": 1000}, 400, 49),
    ],
)
def test_deadlines_count_both_directions_at_the_stated_rates(clients, validators, links, available_s, grace_s):
    given = settings(participants=clients, max_participants=clients, links=links)
    times = build_specification(given, TaskInputs("any", 1, 100 * MB, NO_BLOB), validators=validators).deadlines
    usual = default_deadlines()
    assert times.available_ms == max(usual.available_ms, 1000 * available_s)
    assert times.grace_floor_ms == max(usual.grace_floor_ms, 1000 * grace_s)


def test_faster_links_bring_a_large_round_within_the_default_limit():
    slow, fast = (specification(500 * MB, participants=40, links={"client_mbit": mbit}) for mbit in (100, 1000))
    assert [bool(list(costs_against(Tasks(), task))) for task in (slow, fast)] == [True, False]


def test_the_owners_link_rate_decides_which_tasks_a_node_takes():
    usual, slow = (specification(500 * MB, max_participants=5, links={"client_mbit": mbit}) for mbit in (100, 10))

    def reasons(task, updates, **limits):
        return list(costs_against(Tasks(**limits), task, updates=updates))

    assert reasons(usual, 5, link_mbit=100) == reasons(slow, 5, link_mbit=10) == []
    assert "take 2500 s at tasks.link_mbit = 10, but validators vote after 300 s" in reasons(usual, 5, link_mbit=10)[0]
    for limits in ({}, {"link_mbit": 1000}):  # the requester's rate alone extends no limit
        assert "tasks.longest_round is 3600" in reasons(slow, 5, **limits)[0]


def test_faster_links_keep_the_deadline_that_the_chain_requires():
    given = settings(participants=1, max_participants=1, links={"client_mbit": 100_000})
    task = build_specification(
        given, TaskInputs("any", 1, 1000 * MB, NO_BLOB), replace(default_deadlines(), available_ms=1)
    )
    assert "specification.deadlines.available_ms" not in [fault.field for fault in terms_faults(task, BFLN_TERMS)]


def test_a_founding_task_takes_the_link_rates(tmp_path):
    text = NETWORK.replace("mlp/1x2x2/2", "resnet18/1x8x8/2")
    agreed = agreement(tmp_path, f'links.client_mbit = 10\ncompression = "none"\n{text}')
    members = [member(agreed.hash, name) for name in ("north", "south", "east")]
    task = found(agreed, members).genesis.tasks[0].specification
    assert task.deadlines.available_ms == 2 * task.clients_max * task.model_bytes // 1000


@pytest.mark.parametrize(
    ("given", "aggregation_s", "expected_s"),
    [({}, 30, (600, 30, 300)), ({}, 900, (600, 900, 900)), ({"recipe": "folder"}, 900, (1440, 900, 900))],
)
def test_a_given_aggregation_time_extends_attestation_and_stays_within_the_limit(given, aggregation_s, expected_s):
    task = specification(MB, times={"aggregation": aggregation_s}, **given)
    times = task.deadlines
    assert (times.commit_ms / 1000, times.aggregate_ms / 1000, times.attest_ms / 1000) == expected_s
    assert not list(costs_against(Tasks(), task))


def test_a_given_valuation_time_replaces_the_sized_one():
    given = settings(pay="shapley", validation="held.npz", compression="none", times={"valuation": 70})
    inputs = TaskInputs("mlp/1x8x8/10", 10, 100 * MB, NO_BLOB, validation_set=b"v" * 32, key=b"k" * 32)
    _, terms = assemble(given, inputs, PUBLISHED)
    assert (terms.value_ms, terms.judge_ms) == (70_000, 70_000)


def test_a_given_training_time_is_kept():
    assert seconds(specification(500 * MB, participants=12, times={"training": 2400}))[0] == 2400


@pytest.mark.parametrize(
    ("terms", "keep_rounds", "rounds", "models"),
    [
        (None, 0, 10, 1 + 10 * 6),
        (None, 2, 3, 1 + 3 * 6 + 2),
        (BFLN_TERMS, 50, 10, 1 + 10 * 7),
        (SHAPLEY_TERMS, 2, 10, 1 + 10 * 7),
        (replace(SHAPLEY_TERMS, valued_rounds=2), 2, 5, 1 + 5 * 7 + 3),
    ],
)
def test_disk_use_counts_the_rounds_that_pruning_keeps(terms, keep_rounds, rounds, models):
    assert footprint(specification(MB, clusters=2), terms, 4, keep_rounds) == Footprint(4 * MB, models * MB, rounds)


@pytest.mark.parametrize(
    ("given", "reason"),
    [
        ({"secure_aggregation": True}, "cannot be used with secure aggregation"),
        ({"schema": SCHEMA, "architecture": "linear", "solver": "newton"}, "cannot be combined with compression"),
    ],
)
def test_compression_is_refused_for_sums(tmp_path, given, reason):
    with pytest.raises(TaskSettingsError, match=reason):
        build_draft(settings(compression="int8", **given), tmp_path)


def test_the_chain_and_validators_check_the_terms_of_compression(tmp_path):
    order = build_draft(settings(compression="int8", clusters=1, min_steps=0), tmp_path)
    task, terms = order.body.specification, order.body.terms
    assert [unsupported_term(terms, rules_of(edition)) for edition in (3, 4)] == ["compression", ""]
    for wrong in (replace(terms, compressed_bytes=0), replace(terms, compression=Compression.NONE)):
        assert [fault.field for fault in terms_faults(task, wrong)] == ["terms.compressed_bytes"]
    check_model(task, terms, order.model)
    with pytest.raises(ValueError, match="but its terms say 7"):
        check_model(task, replace(terms, compressed_bytes=7), order.model)
    masked = build_draft(settings(secure_aggregation=True), tmp_path).body
    both = replace(terms, sums=masked.terms.sums, election=masked.terms.election)
    assert [fault.field for fault in terms_faults(masked.specification, both)] == ["terms.compression"]


@pytest.mark.parametrize(
    ("size_bytes", "given", "terms", "expected_s"),
    [
        (MB, {}, SHAPLEY_TERMS, 600),
        (500 * MB, {}, BFLN_TERMS, 600),
        (500 * MB, {"max_participants": 4}, SHAPLEY_TERMS, 2000),
        (500 * MB, {}, SHAPLEY_TERMS, 42_000),
        (500 * MB, {}, replace(SHAPLEY_TERMS, valued_rounds=2), 8400),
        (500 * MB, {"max_participants": 100}, SHAPLEY_TERMS, 86_400),
        (500 * MB, {"participants": 30}, SHAPLEY_TERMS, 93_000),
    ],
)
def test_the_time_for_contribution_evaluation_grows_with_its_work(size_bytes, given, terms, expected_s):
    task = specification(size_bytes, **{"participants": 4, "rounds": 10, **given})
    sized = with_valuation_time(terms, task)
    assert sized == replace(terms, value_ms=1000 * expected_s, judge_ms=1000 * expected_s)
    assert any("computing centre" in note for note in publishing_notes(task, sized)) == (expected_s > 3600)
