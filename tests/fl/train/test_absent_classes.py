"""With smoothed class rates, a site predicts the classes that only its partners have."""

from dataclasses import replace

import numpy as np
import pytest

from bflnode.fl.aggregate.strategies import PRIOR_ROWS, AggregationRule, Contribution, outputs
from bflnode.fl.data.class_rates import ClassRates
from bflnode.fl.data.samples import Shard
from bflnode.fl.loaders.datasets import load_digits
from bflnode.fl.methods.method import ClientContext
from bflnode.fl.methods.prior_rows import PriorRows
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.inference import logits
from bflnode.fl.models.networks import load_classifier
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.prior import with_prior

DIGITS = load_digits()
SMOOTHING = PriorRows(local_training="regularised", smooths_rates=True)


def without(data, classes):
    return data.take(np.flatnonzero(~np.isin(data.labels, classes)))


def federate(method, network, trains, rounds, learning_rate=0.01):
    """The sites' last updates, and the global model."""
    received, kept = parse(network.initial_weights(1), network.table), [{}] * len(trains)
    for number in range(1, rounds + 1):
        config = TrainingConfig(learning_rate=learning_rate, seed=number, device="cpu")
        common = {"round": number, "architecture": network, "config": config, "received": received}
        updates = [
            method.train(ClientContext(client=site, shard=Shard(train, train), kept=kept[site], **common))
            for site, train in enumerate(trains)
        ]
        contributions = [
            Contribution(sent=update.sent, received=received, holds=[count > 0 for count in train.histogram()])
            for update, train in zip(updates, trains, strict=True)
        ]
        received = dict(outputs(AggregationRule(name=PRIOR_ROWS), contributions, [0] * len(trains)))[0]
        kept = [update.kept for update in updates]
    return updates, load_classifier(network, received)


def sites(absent):
    """A third of 450 digits for each list of classes, without these classes."""
    return [without(DIGITS.train.take(np.arange(site, 450, 3)), classes) for site, classes in enumerate(absent)]


def test_smoothing_changes_neither_the_updates_nor_the_sites_state():
    network = architecture("mlp/1x8x8/10")
    smoothed, masked = (
        federate(replace(SMOOTHING, smooths_rates=is_on), network, sites([[7], [], []]), 2)[0][0]
        for is_on in (True, False)
    )

    assert serialize(dict(smoothed.sent)) == serialize(dict(masked.sent))
    assert serialize(dict(smoothed.kept)) == serialize(dict(masked.kept))
    assert [np.isfinite(one.model.log_prior[7].item()) for one in (smoothed, masked)] == [True, False]


@pytest.mark.parametrize(("name", "scale"), [("mlp/1x8x8/10", 1), ("linear/1x1x64/10", 20)])
def test_sites_have_half_the_global_recall_on_absent_classes_and_lose_at_most_half_a_point(name, scale):
    """Smoothed rates alone give the first model too little recall. They cost the second, with large logits, more."""
    network, absent = architecture(name), [[7], [2], [0]] if scale == 1 else [[1, 3, 7, 9], [0, 2], [4, 5, 6]]

    def scaled(data):
        return replace(data, inputs=scale * data.inputs.reshape(-1, *network.input_shape))

    trains, new = [scaled(one) for one in sites(absent)], scaled(DIGITS.train.take(np.arange(450, len(DIGITS.train))))
    updates, result = federate(replace(SMOOTHING, min_steps=20 * (scale == 1)), network, trains, 10)

    scores = []
    for update, train, classes in zip(updates, trains, absent, strict=True):
        own = logits(update.model, new.inputs)
        shared = logits(with_prior(result, ClassRates.of_counts(train.histogram()).values), new.inputs)
        masked = np.where(np.isin(np.arange(10), classes), -np.inf, own)
        own_hits, shared_hits, masked_hits = (one.argmax(1) == new.labels for one in (own, shared, masked))
        is_absent = np.isin(new.labels, classes)
        cost = masked_hits[~is_absent].mean() - own_hits[~is_absent].mean()
        scores.append((own_hits[is_absent].mean(), shared_hits[is_absent].mean(), cost))
    recall, global_recall, cost = np.mean(scores, axis=0)
    assert recall >= global_recall / 2 > 0
    assert recall > 0.6
    assert cost <= 0.005
