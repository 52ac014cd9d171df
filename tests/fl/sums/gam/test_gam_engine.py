"""The engine of `gam`: the quality of its models, the events that it survives, its limits and its valuation."""

import tracemalloc
from dataclasses import replace

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from benchmarks.tabular_network import EPSILON, played_rounds, run_task
from bflnode.consensus.chain.sum_terms import Method, SumTerms
from bflnode.consensus.economy.shapley import approximate_shapley_values, coalitions, is_complete, packed
from bflnode.fl.data.samples import LabelledData, Shard, concatenated
from bflnode.fl.engines import engine_for
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.gam import Gam, gam_outputs
from bflnode.fl.scoring.evaluation import evaluate_outputs
from bflnode.fl.sums import ring
from bflnode.fl.sums.contribution import newton_coalitions, validation_loss
from bflnode.fl.sums.engine import RoundResult, RoundStart, UnsupportedTaskError
from bflnode.fl.sums.gam.budget import MAX_ROUNDS, MIN_ROUNDS, budget_share, size_error
from bflnode.fl.sums.gam.design import SCALARS
from bflnode.fl.sums.gam.state import MAX_HISTORY, State
from bflnode.fl.sums.noise import noisy_words
from bflnode.fl.sums.ring import LIMIT, SpoiltSumError, Total
from bflnode.fl.sums.scoring import evaluate_linear
from bflnode.fl.tables.schemas.columns import CategoryColumn, NumberColumn
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.node.workers.aggregation.sum_planning import max_state_bytes
from tests.fl.sums.gam.tables import COLUMNS, engine_of, fitted, loss, mean_risks, sample, schema_of, task_of
from tests.fl.sums.linear_data import sites_of

each_target = pytest.mark.parametrize("classes", [1, 2, 3])


def remaining_gap(model, classes):
    """The excess loss over the true model's, as a fraction of a constant model's."""
    test, outputs = sample(classes, 5000, 99)
    best, constant = (evaluate_outputs(one, test).loss for one in (outputs, 0 * outputs + outputs.mean(axis=0)))
    return (loss(model, test) - best) / (constant - best)


def numbers(count):
    return [NumberColumn(name=f"x{index}", has_indicator=True) for index in range(count)]


def category(levels, name="k"):
    return CategoryColumn(name=name, levels=tuple(f"level {index}" for index in range(levels)))


@each_target
def test_the_model_finds_the_curves_and_the_interaction_that_a_linear_model_misses(classes):
    schema, (data, _), (test, _) = schema_of(classes), sample(classes, 9000), sample(classes, 5000, 99)
    model, (*_, linear) = fitted(schema, data).model, run_task(schema, sites_of(data, 3), "none", 0)

    assert remaining_gap(model, classes) < 0.1
    assert loss(model, test) < 0.95 * evaluate_linear(linear.model, test).loss
    assert parse(serialize(model), architecture(task_of(schema).architecture_id).table).keys() == model.keys()


@pytest.mark.parametrize(
    ("rounds", "failed"), [(10, (1,)), (10, (4,)), (10, (5, 9)), (10, (10,)), (MIN_ROUNDS, ()), (MAX_ROUNDS, ())]
)
def test_failed_rounds_and_any_allowed_number_of_rounds_give_a_good_model_with_pairs(rounds, failed):
    model = fitted(schema_of(2), sample(2, 9000)[0], sites=1, rounds=rounds, failed=failed).model
    assert remaining_gap(model, 2) < 0.15
    assert len(Gam.of(model).pairs) == 6


@pytest.mark.parametrize("succeeded", [(10,), (9, 10), (1, 10)])
def test_a_task_without_a_gradient_round_predicts_the_base_rate(succeeded):
    data, _ = sample(2, 3000, offset=-1)
    model = fitted(schema_of(2), data, failed=set(range(1, 11)) - set(succeeded)).model
    assert mean_risks(model, data)[1] == pytest.approx(data.labels.mean(), abs=0.04)


@pytest.mark.parametrize("classes", [1, 2])
@pytest.mark.parametrize("present", [range(3, 11), range(1, 6), (1, 2, 6, 7, 10)], ids=["late", "lost", "unsteady"])
def test_the_scales_follow_a_large_site_that_comes_or_leaves(classes, present):
    engine, result = engine_of(schema_of(classes)), RoundResult({})
    small, large = (sample(classes, rows, rows)[0] for rows in (2000, 16_000))
    for number in range(1, 11):
        start, variance = RoundStart(number, result.model, result.state), 4 / engine.budget_share(number)
        sites = (small, large) if number in present else (small,)
        statistics = (engine.statistic(start, Shard(data, data)) for data in sites)
        vectors = [noisy_words(one, variance, bytes([number, site])).tobytes() for site, one in enumerate(statistics)]
        result = engine.advance(start, ring.total(vectors, engine.length))
    assert remaining_gap(result.model, classes) < 0.25


@pytest.mark.parametrize("seed", range(3))
def test_a_rare_outcome_with_500_events_is_calibrated(seed):
    data, _ = sample(2, 20_000, seed, offset=-3.08)
    assert 450 < data.labels.sum() < 600
    model = fitted(schema_of(2), data, sites=5, seed=seed).model
    assert mean_risks(model, data)[1] == pytest.approx(data.labels.mean(), rel=0.1)


@pytest.mark.parametrize(("classes", "failed"), [(1, ()), (2, ()), (3, ()), (2, (10,))])
def test_the_mean_prediction_holds_per_row_when_sick_persons_have_more_rows(classes, failed):
    once, often = (sample(classes, 12_000, seed, offset)[0] for seed, offset in enumerate((-2, -1)))
    persons = np.arange(12_000, dtype=np.uint64)
    data = concatenated([replace(once, units=persons), replace(often, units=persons // 4 + 10**6)])

    model = fitted(schema_of(classes), data, sites=2, failed=failed).model

    if classes == 1:
        assert gam_outputs(model, data.inputs).mean() == pytest.approx(data.targets.mean(), abs=10)
    else:
        assert mean_risks(model, data) == pytest.approx(np.bincount(data.labels) / len(data), rel=0.1)


@pytest.mark.parametrize("classes", [1, 2, 20])
@pytest.mark.parametrize(
    ("column", "row"),
    [(COLUMNS[0], [0.3]), (COLUMNS[1], [0, 2]), (COLUMNS[2], [0, 0, 0]), (category(1), [2])],
    ids=["constant", "missing", "missing without an indicator", "one level"],
)
def test_a_single_column_without_information_gives_the_constant_model(classes, column, row):
    data, outputs = sample(classes, 3000)
    data = replace(data, inputs=np.tile(np.float32(row), (3000, 1, 1, 1)))
    constant = evaluate_outputs(0 * outputs + outputs.mean(axis=0), data).loss
    assert loss(fitted(schema_of(classes, [column]), data, sites=1).model, data) < 1.02 * constant


def test_frequent_levels_among_many_are_learnt_and_an_unexpected_missing_value_is_the_average():
    generator, schema = np.random.default_rng(0), schema_of(2, [category(500)])
    levels = np.minimum(generator.zipf(1.5, 5000), 500) - 1
    labels = (generator.random(5000) < np.where(levels % 2, 0.8, 0.2)).astype(np.int64)
    data = LabelledData(2 * np.eye(500, dtype="f4")[levels, None, None], labels, schema.class_names)

    (curve,) = Gam.of(fitted(schema, data, sites=1).model).curves

    assert np.abs(np.diff(curve[:4, 0])).min() > 1.5
    assert curve[-1] == 0


@pytest.mark.slow
def test_malicious_sums_give_finite_models_and_usable_states_or_spoil_the_round():
    are_spoilt = []

    @settings(max_examples=15, deadline=None)
    @given(st.sampled_from([1, 2, 4]), st.integers(0, 2**32))
    def play(classes, seed):
        generator, engine, state = np.random.default_rng(seed), engine_of(schema_of(classes), MIN_ROUNDS), b""
        data, _ = sample(classes, 20)
        for number in range(1, MIN_ROUNDS + 1):
            magnitudes = generator.choice([0, 1e-7, 1, 1e3, 64 * LIMIT], generator.choice([1, engine.length]))
            values = magnitudes * generator.choice([-1, 1, 0.3], engine.length)
            total = Total(values, 3, generator.choice([0, 1e-7, 100, 64 * LIMIT]))
            start = RoundStart(number, {}, state)
            assert np.abs(engine.statistic(start, Shard(data, data)).values).max() <= len(data)
            try:
                result = engine.advance(start, total)
            except SpoiltSumError:
                are_spoilt.append(True)
            else:
                are_spoilt.append(False)
                state, models = result.state, [result.model, *engine.site_models(start, total, [values, 0 * values])]
                assert all(np.isfinite(tensor).all() for model in models for tensor in model.values())

    play()
    assert np.mean(are_spoilt) < 0.25  # about one round in a thousand overflows


@pytest.mark.parametrize("rounds", [1, 2, 3, 4, MIN_ROUNDS, 10, MAX_ROUNDS])
def test_the_rounds_spend_exactly_the_budget(rounds):
    shares = [budget_share(number, rounds) for number in range(1, rounds + 1)]
    assert min(shares) > 0
    assert sum(shares) == pytest.approx(1, abs=1e-12)


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"schema": b""}, "needs a table"),
        ({"is_private": False}, "set an epsilon"),
        ({"rounds": MIN_ROUNDS - 1}, "cannot run 6 rounds: choose from 7 to 50"),
        ({"rounds": MAX_ROUNDS + 1}, "cannot run 51 rounds"),
        ({"architecture_id": "linear/1x1x7/2"}, "only gam/1x1x7/2"),
        ({"schema": schema_of(21).to_bytes()}, "20 classes, not 21"),
        ({"schema": schema_of(2, numbers(501)).to_bytes()}, "500 columns, not 501"),
        ({"schema": schema_of(2, [category(501)]).to_bytes()}, "500 levels in a column, not 501"),
        ({"schema": schema_of(2, [category(401, name) for name in "abcde"]).to_bytes()}, "2,000 encoded inputs"),
        ({"schema": schema_of(20, numbers(147)).to_bytes()}, "131,072 sums per round, not 131,163"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_unsuitable_tasks_are_refused(changes, reason):
    with pytest.raises(UnsupportedTaskError, match=reason):
        engine_for(replace(task_of(schema_of(2)), **changes))


@pytest.mark.parametrize(
    ("classes", "columns"),
    [(2, numbers(500)), (3, numbers(500)), (20, numbers(146)), (2, [category(125, f"k{at}") for at in range(16)])],
    ids=["2 classes", "3 classes", "20 classes", "levels"],
)
def test_the_states_of_the_largest_tables_stay_within_the_limit_of_nodes(classes, columns):
    schema = schema_of(classes, columns)
    design = engine_of(schema).design
    features = 1 + sum(one.levels or 25 for one in design.columns) + 20 * 144
    history = MAX_HISTORY * features * (2 * design.scores + 1)
    values = sum(design.count_sizes) + 2 * len(columns) + 200 + features * design.scores + history

    assert size_error(schema) == ""
    assert 8 * values <= max_state_bytes(SumTerms(Method.GAM, ring.size_bytes(design.length)))


def test_a_state_is_read_as_it_was_written_and_keeps_a_bounded_history():
    data, design = sample(3, 500)[0], engine_of(schema_of(3)).design
    written = fitted(schema_of(3), data, sites=1, rounds=14).state
    state = State.from_bytes(written, design)
    assert (state.to_bytes(), state.steps, len(state.history)) == (written, 12, MAX_HISTORY)


def test_a_sites_memory_grows_no_faster_than_its_rows():
    data, engine, peaks = sample(2, 1000)[0], engine_of(schema_of(2)), []
    start = RoundStart(9, {}, fitted(schema_of(2), data, sites=1).state)
    for rows in (10_000, 100_000):
        many = data.take(np.arange(rows) % 1000)
        tracemalloc.start()
        try:
            engine.statistic(start, Shard(many, many))
            peaks.append(tracemalloc.get_traced_memory()[1] / rows)
        finally:
            tracemalloc.stop()
    assert peaks[1] <= peaks[0] < 250


@each_target
def test_the_site_models_average_to_the_rounds_model(classes):
    engine, sites = engine_of(schema_of(classes), MIN_ROUNDS), sites_of(sample(classes, 900)[0], 3)
    for start, vectors, result in played_rounds(engine, sites, "local", 0, range(1, MIN_ROUNDS + 1), EPSILON):
        own = [ring.total([vector], engine.length).values for vector in vectors]
        models = engine.site_models(start, ring.total(vectors, engine.length), own)
        for name, tensor in result.model.items():
            assert np.mean([model[name] for model in models], axis=0) == pytest.approx(tensor, rel=1e-4, abs=1e-4)


class Cheating:
    """An engine that multiplies one site's gradient. With the factor 0, that site adds no noise either."""

    def __init__(self, engine, site, factor):
        self._engine, self._site, self._factor = engine, site, factor

    def __getattr__(self, name):
        return getattr(self._engine, name)

    def statistic(self, start, shard):
        honest = self._engine.statistic(start, shard)
        if shard is not self._site or not start.state:
            return honest
        values = honest.values.copy()
        values[2 * self._engine.design.scores + SCALARS :] *= self._factor
        return replace(honest, values=values, sensitivity=honest.sensitivity * bool(self._factor))


@pytest.mark.parametrize("classes", [1, pytest.param(2, marks=pytest.mark.release)])
@pytest.mark.parametrize(
    ("cheat", "factor", "most"), [("wrong labels", 1, 0.2), ("zeros", 0, 0), ("update x3", 3, 1.3)]
)
def test_cheats_gain_little_or_nothing_in_contribution_pay(classes, cheat, factor, most):
    task, (validation, _) = task_of(schema_of(classes), MIN_ROUNDS), sample(classes, 400, 1)
    sites = sites_of(sample(classes, 8000)[0], 4)
    if cheat == "wrong labels":
        sites[-1].train.inputs[:] = sites[-1].train.inputs[::-1].copy()
    engine = Cheating(engine_for(task), sites[-1], factor)
    played = played_rounds(engine, sites, "local", 0, range(1, MIN_ROUNDS + 1), EPSILON)
    rounds = [newton_coalitions(task, start, vectors) for start, vectors, _ in played]

    players, losses = [tuple(range(len(sites)))] * len(rounds), []
    while not is_complete(players, packed(losses)):
        wanted = coalitions(players, packed(losses))[len(losses) :]
        losses += [validation_loss(rounds[one.round].model(one.members), validation, "gam") for one in wanted]

    *honest, cheating = approximate_shapley_values(players, packed(losses)).values()
    assert min(honest) > 0
    assert cheating <= most * np.mean(honest)


@pytest.mark.parametrize("unit", [1, 1000])
def test_a_lengthened_step_is_shortened_whatever_the_targets_unit(unit):
    schema, (data, _) = schema_of(1), sample(1, 4000)
    target = schema.numeric_target
    schema = replace(schema, numeric_target=replace(target, centre=unit * target.centre, scale=unit * target.scale))
    task, sites = task_of(schema, MIN_ROUNDS), sites_of(replace(data, targets=unit * data.targets), 5)
    engine = engine_for(task)
    *_, (start, vectors, _) = played_rounds(engine, sites, "local", 0, (1, 2), EPSILON)
    cheat = engine.statistic(start, sites[0])
    values = 10 * cheat.values
    values[: 2 * engine.design.scores + SCALARS + 1] = 0  # nothing for the intercept
    vectors = [noisy_words(replace(cheat, values=values), 0, b"").tobytes(), *vectors[1:]]

    found = newton_coalitions(task, start, vectors)

    cheating, *honest = (np.linalg.norm(found.model(1 << at)["curves"] - found.model(0)["curves"]) for at in range(5))
    assert cheating <= 1.01 * max(honest)
