"""The next step that `bflnode model` names."""

import pytest

from bflnode.node.commands.training.model_summary import print_summary


@pytest.mark.parametrize(
    ("is_uninformative", "has_group_model", "step"),
    [(False, False, "use it"), (True, False, "check that this site's labels"), (True, True, "use it")],
)
def test_a_model_at_chance_is_not_recommended(capsys, is_uninformative, has_group_model, step):
    score = {"kind": "shared", "id": "ab", "round": 1, "class_rates": None, "metrics": {}, "samples": 9, "command": ""}
    site = {"status": "scored", "scores": [score], "served": "shared", "default": "shared", "warnings": []}
    print_summary({"site": site | {"is_uninformative": is_uninformative, "has_group_model": has_group_model}}, [])

    assert f"Next step: {step}" in capsys.readouterr().out
