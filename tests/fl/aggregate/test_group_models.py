"""Under group models, a cluster's model is the one that its members would have in a task of their own."""

import hashlib
from dataclasses import replace
from itertools import count
from math import prod

import numpy as np
import pytest

from bflnode.fl.aggregate.strategies import PRIOR_ROWS, AggregationRule, Aggregator, Contribution
from bflnode.fl.models.task_model import task_model
from bflnode.fl.tensors.weights import parse, serialize

RULE = AggregationRule(name=PRIOR_ROWS, server_step=1.25, shared=0.0, has_group_models=True)


def contributions(architecture, labels, holds=None):
    """Each cluster has a base model of its own."""
    model, numbers = task_model(architecture), count()
    start = parse(model.network.initial_weights(0), model.table)

    def values(shape):
        """From 1 to 2. A hash gives them, so that no version of numpy changes the vectors."""
        words = hashlib.shake_256(b"%d" % next(numbers)).digest(2 * prod(shape))
        return 1 + np.frombuffer(words, "<u2").reshape(shape) / 2**16

    def weights():
        return {spec.name: values(spec.shape).astype(start[spec.name].dtype) for spec in model.table.tensors}

    bases = [weights() for _ in set(labels)]
    return [
        Contribution(sent=weights(), received=bases[label], holds=holds[at] if holds else [True] * 3, weight=at + 1)
        for at, label in enumerate(labels)
    ], model


def one_model(entries):
    """Edition 8's global model."""
    return next(Aggregator(replace(RULE, shared=1.0, has_group_models=False), entries, [0] * len(entries)).outputs())


@pytest.mark.parametrize("architecture", ["linear/1x1x5/3", "mlp/1x1x5/3"])
@pytest.mark.parametrize(
    ("labels", "result"), [("000", 0), ("0101", None), ("01110", 1), ("001122", None), ("0001", 0), ("0012", None)]
)
def test_each_cluster_gets_its_members_model_and_a_majority_gives_the_result(architecture, labels, result):
    labels = list(map(int, labels))
    entries, _ = contributions(architecture, labels)
    *models, last = map(serialize, Aggregator(RULE, entries, labels, has_global=True).outputs())
    members = ([one for one, own in zip(entries, labels, strict=True) if own == label] for label in sorted(set(labels)))
    assert models == [serialize(one_model(own)) for own in members]
    assert last == (serialize(one_model(entries)) if result is None else models[result])


@pytest.mark.parametrize("clusters", [(1,), (0, 1), (0, 1, 2)])
def test_the_result_has_only_the_clusters_that_the_chain_names(clusters):
    labels = [0, 0, 1, 0, 2]
    entries, _ = contributions("mlp/1x1x5/3", labels)
    *models, last = map(
        serialize, Aggregator(RULE, entries, labels, has_global=True, result_clusters=clusters).outputs()
    )
    assert models == list(map(serialize, Aggregator(RULE, entries, labels).outputs()))
    assert last == serialize(one_model([one for one, own in zip(entries, labels, strict=True) if own in clusters]))


def test_a_cluster_takes_only_the_rows_that_it_lacks_from_the_global_model():
    labels, holds = [0, 0, 1, 1], [[True, False, False], [True, True, False], [True] * 3, [False, True, True]]
    entries, model = contributions("mlp/1x1x5/3", labels, holds)
    aggregator = Aggregator(RULE, entries, labels, has_global=True)
    first, _, common = aggregator.outputs()
    for name in model.roles.class_rows:
        assert np.array_equal(first[name][:2], one_model(entries[:2])[name][:2])
        assert np.array_equal(first[name][2], common[name][2])
        size = first[name].size
        parts = [next(aggregator.outputs({name: span}))[name] for span in (slice(0, size - 1), slice(size - 1, size))]
        assert np.array_equal(np.concatenate(parts), first[name].ravel())


def test_vectors():
    """Edition 9's outputs with a missing class, an unheld class and a majority, which no later version may change."""
    digest = hashlib.sha256()
    for labels in ([0, 0, 1, 1], [0, 1, 0, 0]):
        holds = [[True, False, False], [True, True, False], [True, False, False], [True, False, False]]
        entries, _ = contributions("mlp/1x1x5/3", labels, holds)
        for model in Aggregator(RULE, entries, labels, has_global=True).outputs():
            digest.update(serialize(model))
    assert digest.hexdigest() == "837e70204ebe7b65bf19931612cfecac0b88075d72afa00cf78af7409feba2de"


def test_each_cluster_has_its_own_batch_statistics():
    labels = [0, 0, 0, 1, 1, 1]
    entries, model = contributions("mlp/1x1x5/3", labels)
    roles = replace(model.roles, statistics=frozenset(entries[0].sent) - model.roles.class_rows)
    first, second, _ = Aggregator(
        replace(RULE, roles=roles, uses_median_statistics=True), entries, labels, has_global=True
    ).outputs()
    for name in roles.statistics:
        for found, members in ((first, entries[:3]), (second, entries[3:])):
            assert np.array_equal(found[name], np.median([one.sent[name] for one in members], axis=0))
