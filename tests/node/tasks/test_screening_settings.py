"""The setting `label_check`, and the warning that an older chain averages BatchNorm statistics."""

import pytest

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.terms import terms_in_force
from bflnode.node.operations.training_review import training_notes
from bflnode.node.queries.sum_tasks import screen_text
from bflnode.node.tasks.builder import OrderError
from bflnode.node.tasks.conflicts import missing_rule

from .test_modules import published
from .test_sums import drafted

MLP = "mlp/1x8x8/3"


@pytest.mark.parametrize(
    "other", [{"epsilon": 1}, {"screen": "off"}, {"secure_aggregation": True}, {"combination": "median"}]
)
def test_a_label_check_that_cannot_run_is_refused(other):
    with pytest.raises(OrderError, match="label_check"):
        published(architecture=MLP, label_check=True, **other)


def test_the_setting_needs_edition_7():
    settings = published(architecture=MLP, label_check=False).settings
    assert missing_rule(settings, rules_of(6), ["screens_mistakes"]).setting == "label_check"


@pytest.mark.slow
def test_only_an_older_chain_warns_of_averaged_statistics():
    draft = published(architecture="resnet18/3x32x32/3")
    assert ["are averaged" in "".join(training_notes(draft)) for edition in (6, 7)] == [True, False]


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
    with pytest.raises(OrderError, match="leave out screen, and validators bound sums"):
        drafted(tmp_path, model | {"screen": screen})
