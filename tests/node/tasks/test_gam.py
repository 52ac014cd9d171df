"""`architecture = "gam"` at each entry point: its defaults, its refusals, and the note on the linear default."""

import pytest

from bflnode.consensus.chain.sum_terms import Method
from bflnode.fl.models.model_file import ModelDescription
from bflnode.fl.sums._gam.budget import MAX_ROUNDS, MIN_ROUNDS
from bflnode.fl.sums.methods import engine_for
from bflnode.node.config.home import HomeError
from bflnode.node.data.model_files import content_id, with_description
from bflnode.node.experiments.task import expand_task
from bflnode.node.operations.training_review import training_notes
from bflnode.node.privacy.guarantee import privacy_text, rounds_share
from bflnode.node.task_profile import task_profile
from bflnode.node.workers.sum_jobs import sum_task
from tests.node.command_line import complaint, run
from tests.node.tasks.test_sums import NUMERIC, SCHEMA, drafted, folder, initialised, table  # noqa: F401 (a fixture)

GAM = {"architecture": "gam"}


@pytest.mark.parametrize("settings", [{}, {"schema": NUMERIC}, {"shared_noise": True}, {"secure_aggregation": True}])
def test_gam_is_private_and_has_ten_rounds_by_default(tmp_path, settings):
    body = drafted(tmp_path, GAM | settings).body

    assert (body.terms.sums.method, body.terms.epsilon_milli, body.specification.rounds) == (Method.GAM, 2000, 10)
    assert body.terms.sums.is_masked == bool(settings.keys() & {"shared_noise", "secure_aggregation"})
    assert "Newton" not in privacy_text(body.terms)
    assert task_profile(body.specification, body.terms).scales_sums == ("shared_noise" not in settings)


@pytest.mark.parametrize("rounds", [MIN_ROUNDS, 10, MAX_ROUNDS])
def test_a_site_is_charged_the_engines_share_of_each_round(tmp_path, rounds):
    task = drafted(tmp_path, GAM | {"rounds": rounds})
    engine = engine_for(sum_task(task.body.specification, task.body.terms, lambda _: task.schema))
    shares = [rounds_share(task.body.terms, rounds, [number]) for number in range(1, rounds + 1)]

    assert shares == [engine.budget_share(number) for number in range(1, rounds + 1)]
    assert sum(shares) == pytest.approx(1)


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"epsilon": 0}, "is always differentially private"),
        ({"initial": "model.safetensors"}, "with initial, because it builds its basis functions"),
        ({"solver": "newton"}, "with solver, because it has its own solver"),
        ({"solver": "gradient"}, "with solver, because it has its own solver"),
        ({"training.learning_rate": 0.1}, "training.learning_rate, because .* no local gradient steps"),
        ({"momentum": 0.5}, "momentum, because .* no local gradient steps"),
        ({"min_steps": 5}, "min_steps"),
        ({"local_training": "regularised"}, "local_training"),
        ({"combination": "median"}, "no models that could be compared"),
        ({"rounds": MIN_ROUNDS - 1}, f"rounds below {MIN_ROUNDS}, because it fits its pairs"),
        ({"rounds": MAX_ROUNDS + 1}, "further rounds only add noise"),
        ({"select": "loss"}, "only its last round's model is calibrated"),
        ({"depth": 3}, "depth is only for"),
        ({"schema": None}, "is for tables"),
        ({"analysis": "logistic"}, "trains no model"),
    ],
)
def test_settings_that_gam_cannot_honour_are_refused_with_the_reason(tmp_path, settings, reason):
    with pytest.raises(HomeError, match=reason):
        drafted(tmp_path, GAM | settings)


def test_experiments_refuse_gam_instead_of_taking_gradient_steps():
    experiment = {"name": "x", "data": {"kind": "sites"}, "task": GAM | {"schema": SCHEMA}}
    with pytest.raises(HomeError, match=r'architecture = "gam" is for tasks on sums.*bflnode testnet run'):
        expand_task(experiment, default_clients=3)


def test_a_gam_model_is_evaluated_but_starts_no_training(tmp_path):
    task = drafted(tmp_path, GAM)
    about = ModelDescription(content_id(task.files[0]), task.model.id, ("no", "yes"), task.schema.decode())
    (tmp_path / "model").write_bytes(with_description(task.files[0], about))

    assert drafted(tmp_path, {"schema": None, "evaluate": "model"}).body.terms.sums.method is Method.EVALUATE
    with pytest.raises(HomeError, match="training cannot continue from gam"):
        drafted(tmp_path, {"initial": "model"})


@pytest.mark.parametrize(
    ("settings", "is_named"),
    [
        ({}, True),
        ({"rounds": 3, "schema": NUMERIC}, True),
        ({"architecture": "linear"}, False),
        ({"epsilon": 0}, False),
        ({"analysis": "describe", "epsilon": 1}, False),
    ],
)
def test_a_plan_names_gam_where_it_could_replace_the_default(tmp_path, settings, is_named):
    notes = " ".join(training_notes(drafted(tmp_path, settings)))

    assert ('architecture = "gam" is usually more accurate, with the same privacy guarantee' in notes) == is_named


@pytest.mark.slow
def test_a_trial_names_gam_only_beside_the_default(folder, caplog):  # noqa: F811 (a fixture)
    refusal = complaint(run("testnet", "init", "-o", folder / "images", "--architecture", "gam"), 1)
    assert "is for tables" in refusal
    _, task = initialised(folder, "--sites SITES --outcome ill")

    assert task.specification.architecture.startswith("linear/")
    assert caplog.text.count("--architecture gam is usually more accurate") == 1
