"""Wang et al.'s Shapley values, reputation, pay and race, and subclasses that replace one of them."""

from collections import Counter
from dataclasses import dataclass, replace
from itertools import permutations

import numpy as np
import pytest

from bflnode.consensus.economy import reputation as ledger
from bflnode.fl.methods.mechanism import Decision, decide
from bflnode.fl.methods.method import AggregationInput, MethodError
from bflnode.fl.methods.registry import make_method
from bflnode.fl.methods.state import decode_state, encode_state
from bflnode.fl.methods.wang import shapley_values
from bflnode.fl.train.local import measure
from bflnode.methods import Bfln, Wang
from tests.fl.methods.clients import data, gathered, initial, sent

VALIDATION = data([0, 0, 0, 1, 1, 2])
BLANK = {name: np.zeros_like(tensor) for name, tensor in initial().items()}


def predicting(*logits: float):
    return BLANK | {"decision.bias": np.array(logits, dtype=np.float32)}


def with_updates(*updates, **changes) -> AggregationInput:
    return replace(gathered(*updates), data=lambda client=None: VALIDATION, **changes)


HONEST = (
    sent(0, predicting(3, 0, 0), received=BLANK, histogram=(9, 0, 0)),
    sent(1, predicting(0, 0, 3), received=BLANK, histogram=(0, 0, 9)),
)
FLIPPED = sent(2, predicting(-3, 0, 0), received=BLANK, histogram=(9, 0, 0))


def play(method: Wang, rounds: int, updates=(*HONEST, FLIPPED), clients: int = 3) -> list[Decision]:
    """The state is stored between rounds, as in an experiment."""
    state, decisions = {}, []
    for number in range(1, rounds + 1):
        one = with_updates(*updates, round=number, seed=number, state=state, clients=clients, next_clients=(0,))
        decisions.append(decide(method, one))
        state = decode_state(encode_state(state))
    return decisions


def brute_force(loss, deltas):
    values, orders = np.zeros(len(deltas)), list(permutations(range(len(deltas))))
    for order in orders:
        losses = [loss(deltas[list(order[:size])].sum(axis=0)) for size in range(len(order) + 1)]
        values[list(order)] -= np.diff(losses)
    return values / len(orders)


def test_shapley_values_of_the_glove_game():
    """A pair of gloves lowers the loss by 1. The only left glove completes it in four of six orders."""
    gloves = list(np.array([[1.0, 0], [0, 1], [0, 1], [0, 0]]))

    assert shapley_values(lambda held: 1 - held.min(), gloves, 16, 0) == pytest.approx([2 / 3, 1 / 6, 1 / 6, 0])


def test_exact_values_equal_the_mean_over_all_orders_and_sampled_ones_approach_it():
    deltas, calls = np.random.default_rng(0).normal(size=(6, 3)), []

    def loss(total):
        calls.append(total)
        return float(np.log(np.exp(total).sum()))

    expected = brute_force(loss, deltas)
    calls.clear()
    sampled = np.array([shapley_values(loss, list(deltas), 60, seed) for seed in range(100)])

    assert len(calls) == 100 * 61
    assert shapley_values(loss, list(deltas), 64, 0) == pytest.approx(expected)
    assert sampled.sum(axis=1) == pytest.approx(expected.sum())
    assert sampled.mean(axis=0) == pytest.approx(expected, abs=0.02)
    assert sampled[0] != pytest.approx(expected, abs=0.001)


def test_one_pair_of_permutations_is_exact_for_pairwise_interactions():
    deltas = np.random.default_rng(0).normal(size=(5, 3))

    def loss(total):
        return float(np.square(total - 1).sum())

    assert shapley_values(loss, list(deltas), 1, 0) == pytest.approx(brute_force(loss, deltas))


def test_contributions_follow_equation_2():
    """Three of six labels are 0, and one is 2. Each of the two clients adds 3/2 to its class's logit."""
    none, both = np.log(3), np.log(1 + 2 * np.exp(1.5)) - 1.5 * 4 / 6
    first, second = (np.log(2 + np.exp(1.5)) - 1.5 * share for share in (3 / 6, 1 / 6))
    expected = {0: (none - first + second - both) / 2 / both, 1: (none - second + first - both) / 2 / both}

    assert Wang().contributions(with_updates(*HONEST)) == pytest.approx(expected)


def test_a_large_validation_set_is_reduced_with_its_class_proportions():
    """These models ignore their inputs, so only the class proportions matter."""
    small = with_updates(*HONEST)
    large = replace(small, data=lambda client=None: data([0, 1, 0, 2, 0, 1] * 10))

    assert Wang(validation_samples=6).contributions(large) == pytest.approx(Wang().contributions(small))
    assert Wang(validation_samples=2).contributions(large) != pytest.approx(Wang().contributions(small))
    assert Wang(validation_samples=0).contributions(large) == pytest.approx(Wang().contributions(small))


def test_the_aggregators_loss_is_that_of_a_full_evaluation():
    one = with_updates(*HONEST)

    assert one.loss(initial()) == measure(one.classifier(initial()), VALIDATION).loss


def test_an_update_is_judged_on_its_clients_classes_and_not_by_its_contribution():
    one = with_updates(*HONEST, FLIPPED)

    assert Wang().contributions(one)[1] < 0
    assert Wang().false_updates(one) == [2]


@pytest.mark.parametrize(("tolerance", "false"), [(0.15, [1]), (0.0, [0, 1]), (0.5, [])])
def test_an_update_may_undo_a_share_of_the_progress(tolerance, false):
    """On class 0, the loss has fallen from 1.10 to 0.09. The two updates raise it to 0.15 and 0.55."""
    method, first = Wang(tolerance=tolerance), with_updates(*HONEST)
    method.false_updates(first)
    later = [
        sent(client, predicting(logit, 0, 0), received=predicting(3, 0, 0), histogram=(9, 0, 0))
        for client, logit in enumerate((2.5, 1))
    ]

    assert method.false_updates(with_updates(*later, round=2, state=first.state)) == false


def test_two_false_updates_bar_a_client_from_aggregation_pay_and_the_race():
    decisions = play(Wang(), 12)

    assert [one.accepted for one in decisions] == [(0, 1, 2)] * 2 + [(0, 1)] * 10
    assert [one.incentives.weights.get(2, 0) for one in decisions] == [0] * 12
    assert {one.incentives.next_aggregator for one in decisions[1:]} == {0, 1}
    assert decisions[-1].result.newcomers["decision.bias"].tolist() == [1.5, 0, 1.5]


def test_reputation_is_points_plus_a_decaying_data_value_with_the_ledgers_constants():
    one, method = with_updates(*HONEST, FLIPPED, clients=4), Wang()
    entries = [replace(ledger.NEW, good=good, bad=bad, tasks=good + bad) for good, bad in ((1, 0), (0, 1), (0, 0))]

    assert method.reputation(one).tolist() == method.reputation(one).tolist() == [2, 2, -2, 2]
    assert [(ledger.earned(entry) + ledger.advanced(entry)) / ledger.POINT for entry in entries] == [2, -2, 2]
    assert method.reputation(replace(one, round=2)).tolist() == [2.5, 2.5, -5.5, 2]
    assert method.threshold == ledger.BAR / ledger.POINT


def test_pay_follows_equation_3():
    class Fixed(Wang):
        def contributions(self, gathered):
            return {0: 0.3, 1: -0.2, 2: 0.1}

    (decision,) = play(Fixed(), 1)

    assert decision.incentives.weights == pytest.approx({0: 0.65 * 3 / 4 + 0.125, 1: 0.125, 2: 0.65 / 4})
    assert decision.incentives.fee == 0.05


@pytest.mark.parametrize(("bias", "shares"), [(0.0, [1 / 3] * 3), (1.0, [3 / 7, 3 / 7, 1 / 7])])
def test_reputation_counts_in_the_race_only_with_a_bias(bias, shares):
    one, method = with_updates(*HONEST, FLIPPED), Wang(race_bias=bias)
    wins = Counter(method.elect(replace(one, seed=seed), None) for seed in range(1000))

    assert [wins[client] / 1000 for client in range(3)] == pytest.approx(shares, abs=0.05)


def test_a_round_in_which_all_are_barred_pays_nobody_and_still_has_a_winner():
    last = play(Wang(), 3, [replace(FLIPPED, client=0)], clients=1)[-1]

    assert (last.accepted, last.result, last.incentives.weights, last.incentives.next_aggregator) == ((), None, {}, 0)


class OwnPay(Wang):
    def pay(self, gathered, result):
        return {update.client: update.samples for update in gathered.sent}


class OwnPayAndElection(OwnPay):
    def elect(self, gathered, result):
        return 2


class OwnClusters(Wang):
    def cluster(self, gathered):
        return [update.client for update in gathered.sent]


class NoBarring(Wang):
    def screen(self, gathered):
        return [update.client for update in gathered.sent]


class StricterScreen(Wang):
    def screen(self, gathered):
        return [client for client in super().screen(gathered) if client != 1]


def choices(method: Wang):
    decisions = play(method, 6)
    return {
        "accepted": [one.accepted for one in decisions],
        "weights": [one.incentives.weights for one in decisions],
        "aggregators": [one.incentives.next_aggregator for one in decisions],
        "labels": [one.result.labels for one in decisions],
    }


@pytest.mark.parametrize(
    ("subclass", "changed"),
    [(OwnPay, {"weights"}), (OwnPayAndElection, {"weights", "aggregators"}), (OwnClusters, {"labels"})],
)
def test_a_subclass_changes_only_its_own_rule(subclass, changed):
    own, published = choices(subclass()), choices(Wang())

    assert {key for key in own if own[key] != published[key]} == changed


def test_reputation_still_counts_with_an_own_screen():
    last = play(NoBarring(), 3)[-1]
    one = with_updates(*HONEST, FLIPPED, next_clients=(0,))
    decide(StricterScreen(), one)

    assert (last.accepted, last.incentives.weights[2]) == ((0, 1, 2), 0)
    assert one.state["wang"]["points"].tolist() == [[1, 0], [0, 0], [0, 1]]


def test_a_subclass_of_both_papers_checks_the_settings_of_both():
    @dataclass(frozen=True, kw_only=True)
    class Both(Wang, Bfln):
        pass

    with pytest.raises(MethodError, match="rho is 0"):
        Both(rho=0)


@pytest.mark.parametrize(
    ("hook", "answer", "words"),
    [
        ("false_updates", [False, False, True], "false_updates returned False: return client numbers from 0 to 2"),
        ("contributions", {0: 1.0}, "contributions returned no value for client 1"),
    ],
)
def test_a_wrong_answer_names_its_hook(hook, answer, words):
    with pytest.raises(MethodError, match=words):
        play(type("Wrong", (Wang,), {hook: lambda self, gathered: answer})(), 1)


@pytest.mark.parametrize(
    ("setting", "value", "advice"),
    [
        ("alpha", 3, "0 or less"),
        ("evaluations", 0, "1 to"),
        ("tolerance", -1, "0 or more"),
        ("value_decay", 2, "0 to 1"),
    ],
)
def test_a_setting_out_of_range_is_refused(setting, value, advice):
    with pytest.raises(MethodError, match=f"{setting} is {value}: give {advice}"):
        make_method("wang", {setting: value})
