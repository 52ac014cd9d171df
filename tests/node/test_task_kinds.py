"""Few files of `node/` test a task's kind; `kind_tests` defines that. All others read `TaskProfile`."""

import pytest

from tests.compat.released import REPOSITORY
from tests.node.kind_tests import in_python, in_template, kind_tests

ALLOWED = {
    "task_profile.py": "decides the kind",
    "tasks/task_file.py": "the same consequences for settings, before there is a task",
    "api/task_kinds.py": "the released JSON keys",
    "actions/prediction/predictor.py": "the flags of `Predictor`",
    "cli/admin/founding.py": "the option --recipe, and a founder's consent to an analysis or a recipe",
    "cli/training/experiment.py": "passes on the option --recipe",
    "privacy/gate.py": "the gate's checks",
    "privacy/disclosure/cohorts.py": "the gate's checks of sums",
    "privacy/disclosure/exact.py": "the gate's checks of analyses",
    "privacy/outputs/masking.py": "masking and shared noise",
    "privacy/context.py": "the gate's predicates, and its view of masked rounds",
    "privacy/guarantee.py": "the privacy guarantee of each kind",
    "duties/task_models.py": "loads a recipe or the files of a sum",
    "workers/learners.py": "chooses the learner",
    "workers/aggregation/schemes.py": "chooses the scheme of a round",
    "workers/sum_jobs.py": "the jobs of each method on sums",
    "tasks/sums.py": "resolves the settings into a method",
    "tasks/min_steps.py": "the minimum of steps for each kind of model",
    "tasks/notes.py": "the warnings for each kind",
    "testnets/models.py": "the option --recipe, and its approval at each node",
}


@pytest.mark.slow
def test_only_the_listed_files_test_a_tasks_kind():
    unlisted = {name: tests for name, tests in kind_tests(REPOSITORY / "node").items() if name not in ALLOWED}

    assert unlisted == {}, "read a field of TaskProfile, or add a field for this consequence"
    assert len(ALLOWED) <= 20


@pytest.mark.parametrize(
    ("source", "is_test"),
    [
        ("hidden = is_masked(terms)", True),
        ("shown = answer.get('is_analysis')", True),
        ("if (sums := sums_of(terms)) is not None: pass", True),
        ("size = 1 if terms.sums else 2", True),
        ("fits = not manifest.recipe", True),
        ("fast = answer['method'] == 'newton'", True),
        ("hidden = profile.update_format is UpdateFormat.MASKED_VECTOR", True),
        ("exact = settings.analysis is not None", True),
        ("assert terms.sums is not None", False),
        ("size = terms.sums.update_bytes  # if is_masked", False),
        ("timed = settings.analysis == 'cox'", False),
        ("if profile.has_model: pass", False),
    ],
)
def test_the_finder_follows_its_definition(source, is_test):
    assert any(in_python(source)) is is_test


def test_the_finder_reads_the_code_of_templates_but_not_their_text():
    lines = ["{% if task.is_analysis %}", '{{ 1 if task.method == "newton" }}', "<p>if recipe</p>{{ task.has_model }}"]

    assert [number for number, _ in in_template("\n".join(lines))] == [1, 2]
