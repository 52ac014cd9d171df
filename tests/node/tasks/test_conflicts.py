"""The table of conflicts is well formed, and the reference shows it."""

import runpy
from dataclasses import replace
from pathlib import Path

import pytest

from bflnode.node.tasks.builder import toml_spelling
from bflnode.node.tasks.conditions import SETTING, Conflict, equals, used, violations, without
from bflnode.node.tasks.conflicts import CONFLICTS
from bflnode.node.tasks.entry_points import ENTRY_POINTS
from bflnode.node.tasks.task_file import DEFAULTS, setting_schemas
from bflnode.node.testnets.task import flag_spelling

GENERATOR = Path(__file__).parents[3] / "docs" / "tools" / "task_reference.py"


@pytest.mark.parametrize("name", [GENERATOR.name, "feature_reference.py"])
def test_the_reference_shows_the_present_conflicts_and_defaults(name: str) -> None:
    generator = runpy.run_path(str(GENERATOR.with_name(name)))

    assert generator["PAGE"].read_text(encoding="utf-8") == generator["current_page"](), "run `make docs`"


def test_every_message_can_be_written_and_names_only_settings_that_exist() -> None:
    known = {*setting_schemas(), "times", "links", "split"}
    for conflict in (conflict for conflicts in CONFLICTS.values() for conflict in conflicts):
        for setting in conflict.settings:
            for other in conflict.others:
                first, second = (replace(one, holds=lambda _: True) for one in (setting, other))
                ((_, message),) = violations([replace(conflict, settings=(first,), others=(second,))], DEFAULTS)
                assert not set(message) & set("<>{}"), message
                assert {key for key, _ in SETTING.findall(conflict.message + setting.label + other.label)} <= known


def test_venues_name_only_settings_that_exist() -> None:
    named = {key for venue in ENTRY_POINTS for key in (*venue.defaults, *venue.computed, *venue.tolerated)}
    assert named - setting_schemas().keys() == set()


@pytest.mark.parametrize(
    ("spell", "expected"),
    [
        (toml_spelling, 'encoder is {<rule>}: use rule = "paa"'),
        (flag_spelling, "--encoder is {<rule>}: use --rule paa"),
    ],
)
def test_a_message_is_spelled_for_its_entry_point_and_quotes_values_unchanged(spell, expected: str) -> None:
    conflict = Conflict(used("encoder"), (without(equals("rule", "paa")),), "", "{setting} is {s.encoder}: use {other}")
    settings = DEFAULTS.model_copy(update={"encoder": "{<rule>}"})

    assert list(violations([conflict], settings, spell)) == [("encoder", expected)]
    assert list(violations([conflict], settings.model_copy(update={"rule": "paa"}), spell)) == []
