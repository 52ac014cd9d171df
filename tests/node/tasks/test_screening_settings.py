"""The setting `label_check`, and the screening of sums."""

import pytest

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.terms import terms_in_force
from bflnode.node.queries.sum_tasks import screen_text
from bflnode.node.tasks.builder import TaskSettingsError

from .test_modules import published
from .test_sums import drafted

MLP = "mlp/1x8x8/3"


@pytest.mark.parametrize(
    "other", [{"epsilon": 1}, {"screen": "off"}, {"secure_aggregation": True}, {"combination": "median"}]
)
def test_a_label_check_that_cannot_run_is_refused(other):
    with pytest.raises(TaskSettingsError, match="label_check"):
        published(architecture=MLP, label_check=True, **other)


@pytest.mark.parametrize("model", [{}, {"architecture": "gam"}, {"secure_aggregation": True}])
@pytest.mark.parametrize(("edition", "screen", "is_bounded"), [(12, None, True), (12, "off", False), (11, None, False)])
def test_sums_are_bounded_unless_screening_is_off(tmp_path, model, edition, screen, is_bounded):
    body = drafted(tmp_path, model | ({"screen": screen} if screen else {})).body
    text = screen_text(body.specification, terms_in_force(body.terms, rules_of(edition)))

    assert body.terms.sums is not None
    assert (text.startswith("on:"), "not bounded" in text) == (is_bounded, not is_bounded)


@pytest.mark.parametrize("model", [{"solver": "newton"}, {"architecture": "gam"}])
@pytest.mark.parametrize("screen", ["on", "strict"])
def test_comparing_sums_is_refused_with_the_bound_as_remedy(tmp_path, model, screen):
    with pytest.raises(TaskSettingsError, match="leave out screen, and validators bound sums"):
        drafted(tmp_path, model | {"screen": screen})
