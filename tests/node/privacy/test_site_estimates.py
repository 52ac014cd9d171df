"""A site's own estimates need their own consent."""

import pytest

from bflnode.node.owner.enrolment import Consent, approve
from bflnode.node.privacy.policy import PolicyError

from .consortium import Consortium, colon_rows
from .test_differencing import DEATH, DICTIONARY


def test_consent_to_exact_sums_does_not_cover_a_sites_own_estimates(tmp_path):
    trial = Consortium(tmp_path, colon_rows(), DICTIONARY, unit="id")
    task, site = trial.publish({"analysis": "cox", **DEATH, "formula": "rx", "per_site": True}), trial.sites[0]

    with pytest.raises(PolicyError, match=r"own estimates are published.*--exact --allow per-site"):
        site.join(task)
    approve(site.gate, site.context(), site.view(task), "trial", Consent.EXACT, named=["per-site"])
