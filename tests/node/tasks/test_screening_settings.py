"""The setting `label_check`, and the warning that an older chain averages BatchNorm statistics."""

import pytest

from bflnode.consensus.chain.edition import rules_of
from bflnode.node.operations.training_review import training_notes
from bflnode.node.tasks.builder import OrderError
from bflnode.node.tasks.conflicts import missing_rule

from .test_modules import published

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
    assert ["are averaged" in "".join(training_notes(draft, rules_of(edition))) for edition in (6, 7)] == [True, False]
