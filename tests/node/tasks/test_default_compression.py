"""Large models that bflnode trains default to 8-bit updates."""

import pytest

from bflnode.consensus.chain.terms import compresses
from bflnode.node.experiments.task import with_recipe_kind
from bflnode.node.tasks import assembly
from bflnode.node.tasks.entry_points import TESTNET
from bflnode.node.tasks.task_file import parse_settings
from tests.node.tasks.test_entry_points import folder as folder
from tests.node.tasks.test_entry_points import network_file, partitioned, sites
from tests.node.tasks.test_written_defaults import experiment, published, stored

RESNET = {"architecture": "resnet18/1x8x8/10"}
RECIPE = {"recipe": "folder"}


def compression(given, *, kind="", size_bytes=10_000_001):
    settings = with_recipe_kind(parse_settings({"name": "large", "reward": 1, **given}), kind)
    resolved = assembly.resolve_settings(settings, TESTNET)
    return assembly.with_default_compression(resolved, size_bytes).compression


@pytest.mark.parametrize(
    ("given", "context", "expected"),
    [
        (RESNET, {}, "int8"),
        (RESNET | {"epsilon": 2, "initial": "pretrained"}, {}, "int8"),
        (RECIPE, {"kind": "classifier"}, "int8"),
        (RECIPE, {"kind": "loss"}, "int8"),
        (RECIPE, {"kind": "own loop"}, "none"),
        (RESNET, {"size_bytes": 10_000_000}, "none"),
        (RESNET | {"compression": "none"}, {}, "none"),
        (RESNET | {"secure_aggregation": True}, {}, "none"),
        (RESNET | {"rule": "paa", "probe_mode": "aggregator"}, {}, "none"),
    ],
)
def test_the_default_depends_on_size_training_and_masks(given, context, expected):
    assert compression(given, **context) == expected


@pytest.mark.slow
@pytest.mark.parametrize("entry", [published, network_file, partitioned, sites, experiment])
def test_every_entry_point_builds_the_task_that_the_explicit_setting_gives(folder, monkeypatch, entry):
    explicit = stored(entry, folder, {"compression": "int8"})
    monkeypatch.setattr(assembly, "LARGE_MODEL_BYTES", 1)
    assert stored(entry, folder, {}) == explicit
    assert not compresses(stored(entry, folder, {"compression": "none"})[1])
