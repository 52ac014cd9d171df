"""The label prior: what it adds, what it hides, and that it never gets into a model that is sent."""

from collections.abc import Sequence
from math import log

import numpy as np
import pytest
import torch

from bflnode.fl.aggregate.strategies import PRIOR_ROWS, AggregationRule, Contribution, outputs
from bflnode.fl.data.samples import LabelledData, Shard, numbered_classes
from bflnode.fl.loaders.datasets import load_digits
from bflnode.fl.methods.method import ClientContext
from bflnode.fl.methods.prior_rows import PriorRows
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.inference import repeatable_torch
from bflnode.fl.scoring.decision_rule import prediction_of
from bflnode.fl.serving.site_model import SiteModel
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.fl.train.fitting import TrainingConfig, TrainingError
from bflnode.fl.train.local import evaluate
from bflnode.fl.train.prior import with_prior
from bflnode.fl.train.settings import SiteTraining
from bflnode.fl.train.site_round import SiteRound
from tests.fl.train.rounds import run_round

TINY = architecture("mlp/1x1x2/3")
INITIAL = TINY.initial_weights(0)


def data(labels: list[int], classes: int = 3) -> LabelledData:
    inputs = np.random.default_rng(0).random((len(labels), 1, 1, 2), dtype=np.float32)
    return LabelledData(inputs, np.array(labels, dtype=np.int64), numbered_classes(classes))


def test_logits_get_the_logarithm_of_class_shares_and_absent_classes_none() -> None:
    classifier = TINY.load(INITIAL)
    inputs = torch.zeros((1, 1, 1, 2))

    with torch.inference_mode():
        added = with_prior(classifier, (3, 0, 1))(inputs) - classifier(inputs)

    assert added[0].tolist() == [pytest.approx(log(0.75)), -float("inf"), pytest.approx(log(0.25))]


def test_training_with_the_prior_sends_what_the_experiments_method_sends() -> None:
    shard, config = Shard(data([0, 0, 1, 1, 1]), data([0, 1])), TrainingConfig(epochs=2, batch_size=2, seed=4)
    with repeatable_torch(1):
        update = PriorRows().train(
            ClientContext(
                client=0, round=1, architecture=TINY, shard=shard, config=config, received=parse(INITIAL, TINY.table)
            )
        )

    with_it = run_round(
        SiteRound(TINY, shard.train, config, SiteTraining(has_prior=True)),
        parse(INITIAL, TINY.table),
        shard.test,
        share=0.5,
    )

    assert (
        serialize(with_it.trained)
        == serialize(dict(update.sent))
        != serialize(
            run_round(
                SiteRound(TINY, shard.train, config, SiteTraining()), parse(INITIAL, TINY.table), shard.test
            ).trained
        )
    )
    assert with_it.received.accuracy == evaluate(TINY, INITIAL, shard.test, shard.train).accuracy
    row = with_it.trained["decision.weight"][2]
    assert row.tolist() == parse(INITIAL, TINY.table)["decision.weight"][2].tolist(), "an absent class has no gradient"


def test_predictions_with_a_prior_never_name_an_absent_class() -> None:
    inputs = data([0] * 50).inputs
    found = prediction_of(SiteModel(TINY, is_newton=False, is_fitted=False).function(INITIAL, data([2, 2])), inputs)

    assert set(found.labels.tolist()) == {2}
    assert found.probabilities[:, 2].tolist() == [1.0] * 50
    assert set(
        prediction_of(SiteModel(TINY, is_newton=False, is_fitted=False).function(INITIAL), inputs).labels.tolist()
    ) != {2}


def test_a_prior_of_other_data_is_refused() -> None:
    with pytest.raises(TrainingError, match="with 4 classes, the architecture"):
        evaluate(TINY, INITIAL, data([0]), data([0], classes=4))


DIGITS = architecture("mlp/1x8x8/10")


def digits_of(classes: Sequence[int], samples: int) -> Shard:
    """The first samples of some digits, as a client has them."""
    whole = load_digits()
    known = np.flatnonzero(np.isin(whole.train.labels, classes))[:samples]
    return Shard(whole.train.take(known), whole.test.take(np.flatnonzero(np.isin(whole.test.labels, classes))))


@pytest.mark.parametrize(("name", "samples"), [("mlp", 1), ("mlp", 70), ("linear", 70)])
def test_a_client_with_one_class_sends_a_model_of_its_own(name: str, samples: int) -> None:
    """Its prior leaves it nothing to lose: it sent what it had received, and was left out as a copier."""
    digits = architecture(f"{name}/1x8x8/10")
    shard, initial = digits_of([3], samples), digits.initial_weights(0)

    trained = run_round(
        SiteRound(digits, shard.train, TrainingConfig(), SiteTraining(has_prior=True)),
        parse(initial, digits.table),
        shard.test,
    )

    assert serialize(trained.trained) != initial
    assert trained.losses == (0.0,) * 5
    assert trained.post.accuracy == trained.received.accuracy == 1.0, "its prior knows that there is no other class"


def test_the_shared_model_learns_the_class_of_a_client_that_has_no_other_and_keeps_the_rest() -> None:
    """Without label smoothing it names a nine for most of the rest (.29 right), without the client never a nine."""
    clients = [digits_of(classes, 200) for classes in (range(5), range(4, 9), [9])]
    model = DIGITS.initial_weights(0)
    for number in range(10):
        config = TrainingConfig(learning_rate=0.01, seed=number)
        received = parse(model, DIGITS.table)
        contributions = [
            Contribution(
                sent=parse(
                    serialize(
                        run_round(
                            SiteRound(DIGITS, shard.train, config, SiteTraining(has_prior=True)),
                            parse(model, DIGITS.table),
                            shard.test,
                        ).trained
                    ),
                    DIGITS.table,
                ),
                received=received,
                holds=[count > 0 for count in shard.train.histogram()],
            )
            for shard in clients
        ]
        model = serialize(dict(outputs(AggregationRule(name=PRIOR_ROWS), contributions, [0] * 3))[0])

    accuracies = [accuracy or 0.0 for accuracy in evaluate(DIGITS, model, load_digits().test).class_accuracies]

    assert accuracies[9] > 0.15
    assert np.mean(accuracies[:9]) > 0.7
