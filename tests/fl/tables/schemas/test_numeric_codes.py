"""A code that looks like a number keeps its spelling, or is refused."""

import click
import pytest

from bflnode.fl.tables.schemas.columns import SchemaError
from bflnode.fl.tables.schemas.numeric_codes import unquoted_code_fault
from bflnode.fl.tables.schemas.schema_text import read_schema
from bflnode.fl.tables.views.roles import Roles, with_roles
from bflnode.node.cli.console.recipe_settings import parse_assignment
from bflnode.node.config.toml_file import TomlFileError, read_bytes
from bflnode.node.tasks.builder import TaskSettingsError
from bflnode.node.tasks.plans import plan_of
from bflnode.node.tasks.roles import with_task_schema
from bflnode.node.tasks.task_file import TaskSettings

CODES = ("250.10", "0x1F", "1E3", "1_0", "+1")

PLACES = (
    "event = {}",
    "event = [1, {}]",
    "[[analyses]]\nevent = {}",
    "[schema.columns]\ncode = {{ levels = [{}] }}",
    "[schema.columns]\ncode = {{ levels = [1], missing = [{}] }}",
    "[schema.classes]\nill = [{}]",
    "value.code.A = {}",
    "leave_out.code = [{}]",
    "names = [{}]",
)

DICTIONARY = """[schema.columns]
age = { centre = 60, scale = 10 }
code = { levels = ["250.1", "250.10", "V70"] }
"""


@pytest.mark.parametrize("place", PLACES)
def test_a_code_that_toml_would_respell_is_refused(place):
    for code in CODES:
        assert f'write "{code}" in quotes' in unquoted_code_fault(place.format(code))
        assert unquoted_code_fault(place.format(f'"{code}"')) == ""
    for number in ("31", "250.1", "2.0", "true"):
        assert unquoted_code_fault(f"reward = 1.50\n{place.format(number)}") == ""


def test_quantities_may_have_any_spelling():
    text = "[schema]\nclasses.high = { at_least = 0.50 }\ncolumns.value = { scale = 1E3, missing = [9.90] }"
    assert unquoted_code_fault(text) == ""


def test_files_are_refused_with_their_name(tmp_path):
    (file := tmp_path / "typed.toml").write_text(DICTIONARY.replace('"250.1", "250.10"', "250.10"))
    with pytest.raises(SchemaError, match=r"typed.toml: schema.columns.code.levels: 250.10 would be read as 250.1"):
        read_schema(file)
    with pytest.raises(TomlFileError, match=r"250\.10 would be read"):
        read_bytes(file, "task")


def test_the_command_line_passes_a_code_as_it_was_typed():
    for code in (*CODES, "007", "250.1", "1#2", "2020-01-01"):
        assert parse_assignment(f"event={code}") == parse_assignment(f'event="{code}"') == ("event", code)
    with pytest.raises(click.BadParameter, match="in quotes"):
        parse_assignment("event=[250.10, 1]")


def test_an_event_selects_only_the_level_that_it_spells(tmp_path):
    (file := tmp_path / "dictionary.toml").write_text(DICTIONARY)
    for code in ("250.1", "250.10"):
        assert with_roles(read_schema(file), Roles("code", (code,), "", ())).classes[1].values == (code,)


@pytest.mark.parametrize("settings", [{}, {"analysis": "logistic", "formula": "age"}])
def test_a_number_that_several_levels_spell_is_refused(tmp_path, settings):
    (file := tmp_path / "dictionary.toml").write_text(DICTIONARY)
    table = {"name": "a", "reward": 1, "schema": read_schema(file), "outcome": "code", "event": 250.10, **settings}
    with pytest.raises(TaskSettingsError, match=r'can mean "250.1" or "250.10"'):
        plan_of(with_task_schema(TaskSettings.model_validate(table), lambda key, _: key))
