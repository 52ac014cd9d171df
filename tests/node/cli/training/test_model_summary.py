"""The next step that `bflnode model` names."""

import pytest

from bflnode.node.cli.training.model_summary import print_summary


@pytest.mark.parametrize(
    ("facts", "step"),
    [
        ({"is_uninformative": False}, "use it"),
        ({"has_informative_own_model": False}, "check that this site's labels"),
        ({"has_informative_own_model": True}, "tell the requester that the global model does not fit"),
        ({}, "ask the requester whether the model fits"),
        ({"has_informative_own_model": False, "cluster": None}, "use it"),
    ],
)
def test_a_model_at_chance_is_not_recommended(capsys, facts, step):
    score = {"kind": "shared", "id": "ab", "round": 1, "class_rates": None, "metrics": {}, "samples": 9, "command": ""}
    site = {"status": "scored", "scores": [score], "served": "shared", "default": "shared", "warnings": []}
    print_summary(
        {"site": site | {"is_uninformative": True} | facts, "cautions": [], "is_initial": False, "personalisation": ""},
        [],
    )

    assert f"Next step: {step}" in capsys.readouterr().out
