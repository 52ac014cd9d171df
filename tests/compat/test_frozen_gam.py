"""A `gam` trial of 0.10.0 opens whole, verifies and predicts as it did (see `gam`)."""

import pytest

from .archives import recorded, unpack
from .gam import COMMANDS, TRIAL_ROUNDS, predictions
from .invited import output
from .skewed import KINDS
from .test_frozen_consortium import assert_reexecuted
from .test_frozen_pending import assert_same_outputs
from .test_frozen_studies import assert_same_values


@pytest.fixture(scope="module")
def gam(tmp_path_factory):
    return unpack("11/gam", tmp_path_factory.mktemp("gam"))


@pytest.mark.slow
@pytest.mark.parametrize("site", COMMANDS)
def test_every_output_keeps_its_keys_types_and_values(site, gam, monkeypatch):
    assert_same_outputs(gam, site, monkeypatch)


def test_every_round_of_both_tasks_gives_the_released_model(gam):
    verified = output(gam, "north", "chain verify --reexecute")

    assert_reexecuted(verified, 2)
    assert max(task["reexecuted"] for task in verified["reexecution"]) == TRIAL_ROUNDS


@pytest.mark.parametrize("kind", KINDS)
def test_the_released_export_and_a_new_one_predict_as_before(kind, gam, tmp_path):
    before = recorded(gam, "files")[kind]
    output(gam, "south", f"model export --task 0 --which {kind} -o {tmp_path}/new.safetensors")

    for file in (gam / "results" / f"{kind}.safetensors", tmp_path / "new.safetensors"):
        assert_same_values(before, predictions(file, kind, gam / "sites" / "new.csv"), tolerance=1e-4)
    assert set(before["labels"]) == {"healthy", "ill"}
