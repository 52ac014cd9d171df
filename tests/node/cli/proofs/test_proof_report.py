"""The advice for a proof that cannot be read."""

import pytest

from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.lightclient.proof_file import ProofFile
from bflnode.node.cli.proofs.proof_report import refusal_text


@pytest.mark.parametrize(("fields", "advice"), [(("m", 1, b"", 7), "newer version"), (("m", 1), "may be damaged")])
def test_unknown_trailing_fields_suggest_a_newer_version(fields, advice):
    with pytest.raises(Rejection) as caught:
        ProofFile.from_value(fields)
    assert advice in refusal_text(caught.value)
