"""Carrying out the plan of an approval."""

import pytest

from bflnode.node.actions.approval import carry_out
from bflnode.node.privacy.policy import PolicyError
from tests.node.owner.test_approval_plan import plan
from tests.node.privacy.test_recipe_tasks import RecipeSite


def test_no_code_runs_if_the_policy_has_changed_since_the_plan(tmp_path):
    ran = tmp_path / "ran"
    site = RecipeSite(tmp_path, f"open({str(ran)!r}, 'w').close()\n")
    planned = plan(site, code=site.code)
    site.command("data", "policy", "scans", "--privacy", "required")
    with pytest.raises(PolicyError, match="dataset scans requires differential privacy"):
        carry_out(planned, notify=print)
    assert (ran.exists(), site.recipes.approvals()) == (False, [])
