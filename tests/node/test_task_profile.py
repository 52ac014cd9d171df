"""The consequences of each kind of task."""

from dataclasses import asdict, replace

import pytest

from bflnode.consensus.chain.specification import Similarity, StrategyId
from bflnode.consensus.chain.sum_terms import Method
from bflnode.consensus.chain.terms import Compression, LocalTraining, Pay, RecipeTraining
from bflnode.node.task_profile import task_profile
from tests.consensus.economy.contract_harness import ORDER, TERMS
from tests.consensus.rounds.test_sums import terms as sum_terms

PLAIN = replace(ORDER, rule=StrategyId.PAA, similarity=Similarity.UPDATES)
PAID = replace(TERMS, pay=Pay.BFLN)
REGULARISED = replace(PAID, local_training=LocalTraining.REGULARISED)
RECIPE = replace(PLAIN, architecture="recipe/" + "0" * 56)

GRADIENT = {
    "method": "gradient",
    "label": "local gradient steps",
    "trains_locally": True,
    "update_format": "model",
    "has_clusters": True,
    "needs_all_updates": False,
    "has_model": True,
    "defines_inputs": True,
    "publishes_count": True,
    "publishes_class_counts": True,
    "colluders": None,
    "offers_shared_noise": False,
    "scales_sums": False,
    "compared_round": 0,
    "is_cancelled_early": False,
    "pins_cohort": False,
    "pins_data": False,
    "needs_current_chain": False,
    "needs_exact_consent": False,
    "reveals_rows": False,
    "needs_code_approval": False,
    "personalisation": "none",
    "allows_memory": True,
    "keeps_personal_model": False,
    "smooths_rates": False,
    "trains_with_prior": False,
    "boosts_small_sites": False,
    "has_baseline": True,
    "trains_baseline": True,
    "scores_after_round": False,
    "shows_job_errors": False,
    "needs_torch": True,
    "torch_validation": "",
    "valuation_needs_approval": False,
    "aggregation_needs_approval": False,
    "trains_module": False,
    "has_classes": True,
    "takes_imported_data": True,
    "chooses_group": False,
}
PROTECTED = {"publishes_class_counts": False, "needs_current_chain": True, "allows_memory": False}
MASKED = PROTECTED | {
    "update_format": "masked-vector",
    "has_clusters": False,
    "needs_all_updates": True,
    "colluders": 1,
}
WITH_PRIOR = {"personalisation": "label-prior", "trains_with_prior": True}
PINNED = {"pins_cohort": True, "pins_data": True}
NO_NETWORK = {"trains_baseline": False, "shows_job_errors": True, "needs_torch": False}
NEWTON = NO_NETWORK | {
    "method": "newton",
    "compared_round": 1,
    "trains_locally": False,
    "personalisation": "newton-steps",
    "scores_after_round": True,
}
OWN_CODE = NO_NETWORK | {
    "defines_inputs": False,
    "publishes_class_counts": False,
    "needs_code_approval": True,
    "has_classes": False,
    "takes_imported_data": False,
    "has_baseline": False,
}

KINDS = {
    "without terms": (PLAIN, None, {}),
    "PAA keeps the paper's training": (PLAIN, REGULARISED, {}),
    "regularised": (
        replace(PLAIN, rule=StrategyId.PRIOR_ROWS),
        REGULARISED,
        WITH_PRIOR | {"keeps_personal_model": True},
    ),
    "DP-SGD is never regularised": (
        replace(PLAIN, rule=StrategyId.PRIOR_ROWS),
        replace(REGULARISED, epsilon_milli=2000),
        PROTECTED | {"personalisation": "fine-tuning"},
    ),
    "prototypes": (
        replace(PLAIN, similarity=Similarity.PROTOTYPES),
        PAID,
        {"torch_validation": "computing prototypes"},
    ),
    "paid by contribution": (PLAIN, replace(PAID, pay=Pay.SHAPLEY), {"torch_validation": "contribution evaluation"}),
    "label prior": (replace(PLAIN, rule=StrategyId.PRIOR_ROWS), PAID, WITH_PRIOR),
    "compressed": (
        PLAIN,
        replace(PAID, compression=Compression.INT8),
        {"update_format": "compressed", "label": "local gradient steps, with 8-bit compressed updates"},
    ),
    "compressed, from edition 8": (
        PLAIN,
        replace(PAID, compression=Compression.INT8, training_version=2),
        {"update_format": "compressed", "label": "local gradient steps, with 8-bit compressed updates"}
        | {"smooths_rates": True, "boosts_small_sites": True},
    ),
    "DP-SGD": (
        replace(PLAIN, rule=StrategyId.PRIOR_ROWS),
        replace(PAID, epsilon_milli=2_000),
        PROTECTED | {"personalisation": "fine-tuning"},
    ),
    "masked FedAvg": (
        PLAIN,
        sum_terms(Method.MEAN, 0),
        MASKED | PINNED | {"label": "local gradient steps and FedAvg, with secure aggregation"},
    ),
    "exact Newton": (
        PLAIN,
        sum_terms(Method.NEWTON, 0, is_masked=False),
        NEWTON
        | {"label": "Newton's method on sums", "update_format": "vector", "has_clusters": False}
        | {"allows_memory": False, "pins_data": True, "needs_exact_consent": True},
    ),
    "Newton with shared noise": (
        PLAIN,
        sum_terms(shares_noise=True, colluders=0),
        NEWTON
        | MASKED
        | {"label": "Newton's method on sums, with secure aggregation", "offers_shared_noise": True, "colluders": 0},
    ),
    "analysis": (
        PLAIN,
        sum_terms(Method.COX, 0, colluders=2),
        MASKED
        | PINNED
        | NO_NETWORK
        | {"method": "cox", "label": "Cox regression, with secure aggregation", "trains_locally": False, "colluders": 2}
        | {"has_model": False, "publishes_count": False, "has_baseline": False, "needs_exact_consent": True},
    ),
    "recipe": (RECIPE, PAID, OWN_CODE),
    "own loop of a torch module": (
        RECIPE,
        replace(PAID, has_loop_module=True),
        OWN_CODE | {"personalisation": "last-model", "keeps_personal_model": True},
    ),
    "recipe paid by contribution": (
        RECIPE,
        replace(PAID, pay=Pay.SHAPLEY, manifest=bytes([1]) * 32),
        OWN_CODE | {"valuation_needs_approval": True},
    ),
}


@pytest.mark.parametrize("kind", KINDS)
def test_a_kind_differs_from_plain_gradient_training_in_these_consequences(kind):
    specification, terms, differences = KINDS[kind]

    assert asdict(task_profile(specification, terms)) == GRADIENT | differences


@pytest.mark.parametrize(
    ("specification", "terms", "expected"),
    [
        (PLAIN, PAID, "last-model"),
        (PLAIN, sum_terms(Method.MEAN, 0), "last-model"),
        (RECIPE, replace(PAID, recipe_training=RecipeTraining.MODULE), "last-model"),
        (RECIPE, PAID, "none"),
        (PLAIN, sum_terms(Method.MEAN, 2_000), "fine-tuning"),
        (replace(PLAIN, rule=StrategyId.PRIOR_ROWS), PAID, "label-prior"),
        (replace(PLAIN, architecture="linear/1x1x4/2"), replace(PAID, schema=bytes([1]) * 32), "newton-steps"),
    ],
)
def test_from_version_4_a_site_without_another_personalisation_keeps_its_last_model(specification, terms, expected):
    old, new = (task_profile(specification, replace(terms, training_version=version)) for version in (3, 4))

    assert (old.personalisation, new.personalisation) == (expected.replace("last-model", "none"), expected)
    assert new.keeps_personal_model == new.keeps_last_update == (expected == "last-model")
