"""Every setting of every file, found by walking the pydantic models, means what was typed or is refused."""

from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import pytest
from pydantic import BaseModel, ByteSize, ValidationError

from bflnode.node.config.home import Home, HomeError, make_home
from bflnode.node.config.home_layout import HomeLayout
from bflnode.node.config.settings import Configuration, change_settings, load_configuration, setting_defaults
from bflnode.node.config.toml_file import Table
from bflnode.node.privacy.policy import Policy, load_policies
from bflnode.storage.errors import StorageError
from tests.node.command_line import run

SETTINGS = list(setting_defaults())

MISTAKES = {
    int: ("true", "false", "10.000", '"10.000"', '"1,000"', "1.5"),
    float: ("true", "false", '"1,5"', "nan"),
    bool: ("2", "0.5"),
    ByteSize: (
        "true",
        "false",
        "0.5",
        "1.5",
        "10.000",
        '"0.5"',
        '"1,5GB"',
        '"2,000MB"',
        '"1.500MB"',
        '"500.000.000"',
        '"10GB or so"',
        '"10 000 MB"',
        '"1bit"',
        "-1",
        "inf",
    ),
}
"""Values in TOML that a setting of each type must refuse."""


@pytest.fixture
def home(tmp_path: Path) -> Home:
    return make_home(tmp_path)


def value_of(configuration: Configuration, path: tuple[str, ...]) -> object:
    return getattr(getattr(configuration, path[0]) if path[1:] else configuration, path[-1])


def mistakes(default: object) -> tuple[str, ...]:
    return MISTAKES.get(int if default == "auto" else type(default), ())


def file_models() -> Iterator[type[BaseModel]]:
    for module in ("node.experiments.file", "node.membership.founding.network_file", "node.testnets.trial_task"):
        import_module(f"bflnode.{module}")
    yield import_module("bflnode.fl.tables.schemas.mapping_entries")._Entries
    yield import_module("bflnode.node.experiments.file").MethodEntry
    pending = [Table]
    while pending:
        yield (model := pending.pop())
        pending += model.__subclasses__()


def is_refused(model: type[BaseModel], key: str, value: object) -> bool:
    try:
        model.model_validate({key: value})
    except ValidationError as error:
        return any(one["loc"][:1] in ((key,), ()) for one in error.errors())
    return False


def test_no_setting_of_a_node_misreads_its_file_or_its_variable(home, monkeypatch):
    for path in SETTINGS:
        name, variable = ".".join(path), f"BFLNODE_{'__'.join(path).upper()}"
        for text in mistakes(value_of(Configuration(), path)):
            home.configuration_file.write_text(f"{name} = {text}\n")
            with pytest.raises(HomeError, match=f"setting {name}"):
                load_configuration(home)
            home.configuration_file.write_text("")
            with monkeypatch.context() as patch, pytest.raises(HomeError, match=f"setting {name}"):  # noqa: PT012 - one case
                patch.setenv(variable, text.strip('"'))
                load_configuration(home)


def test_no_policy_misreads_its_file(home):
    for name, default in Policy():
        for text in mistakes(default):
            home.policy_file.write_text(f"[datasets.shard]\n{name} = {text}\n")
            with pytest.raises(HomeError, match=name):
                load_policies(home)


@pytest.mark.slow
def test_no_field_of_any_file_takes_a_boolean_for_a_number():
    """Only a field's own faults count, since a model may need other fields."""
    checked, accepted = 0, []
    for model in file_models():
        assert model.model_config.get("extra") != "ignore" or model is Table
        for name, field in model.model_fields.items():
            text = str(field.annotation)
            if ("int" in text or "float" in text) and not any(
                word in text for word in ("bool", "Any", "dict", "_Cell")
            ):
                key, checked = field.alias or name, checked + 1
                accepted += [(model, key) for value in (True, False, [True]) if not is_refused(model, key, value)]
    assert accepted == []
    assert checked > 100


@pytest.mark.parametrize(
    ("name", "text", "value"),
    [
        ("p2p.port", '"26656"', 26656),
        ("Storage.keep_blocks", "10.0", 10),
        ("tasks.most_unpaid", "1e3", 1000),
        ("tasks.automatic", "0", False),
        ("tasks.automatic", '"no"', False),
        ("training.epsilon", "1.125", 1.125),
        ("storage.blob_quota", '"1.5 GB"', 1_500_000_000),
        ("storage.blob_quota", '"0.1GiB"', 107_374_182),
        ("storage.blob_quota", '"0GB"', 0),
        ("storage.blob_quota", "1e10", 10**10),
    ],
)
def test_a_stored_value_with_one_meaning_keeps_it(home, name, text, value):
    home.configuration_file.write_text(f"{name} = {text}\n")
    assert value_of(load_configuration(home), tuple(name.lower().split("."))) == value


def test_no_section_or_key_in_another_case_is_dropped(home):
    for path in SETTINGS:
        name = ".".join(path)
        for other in {".".join((path[0].upper(), *path[1:])), ".".join((*path[:-1], path[-1].upper()))}:
            home.configuration_file.write_text(f"{other} = 1\n{name} = 1\n")
            refusals = run("config", "show", "--home", with_genesis(home).root)
            assert refusals.exit_code == 1
            assert path[0].upper() in refusals.output or path[-1].upper() in refusals.output


def test_a_change_goes_into_the_section_as_the_file_spells_it(home):
    home.configuration_file.write_text("[Storage]\nkeep_rounds = 3\n")
    change_settings(home, {"storage": {"keep_blocks": 7}})
    storage = load_configuration(home).storage
    assert (storage.keep_rounds, storage.keep_blocks) == (3, 7)


def with_genesis(home: Home) -> Home:
    home.genesis_file.write_text("{}")
    return home


def test_config_and_doctor_name_every_refused_setting_and_stop_works(home):
    with_genesis(home).configuration_file.write_text(
        "storage.keep_blocks = true\ntraining.epsilon = false\nrpc.port = 7"
    )
    shown, doctor, stop = (run(command, "--home", home.root) for command in ("config", "doctor", "stop"))
    for result in (shown, doctor):
        assert (result.exit_code, "keep_blocks" in result.output, "epsilon" in result.output) == (1, True, True)
    assert "rpc.port" in shown.stdout
    assert "no node runs" in stop.output


@pytest.mark.parametrize("name", [name for name, one in vars(HomeLayout).items() if isinstance(one, property)])
def test_a_broken_link_in_a_home_is_never_an_absent_file(tmp_path, name):
    home = Home(tmp_path / "home")
    link = getattr(home, name)
    if not isinstance(link, Path) or link.parent == home.run:
        return
    link.parent.mkdir(parents=True)
    link.symlink_to(tmp_path / "unmounted")
    with pytest.raises(HomeError, match=f"{link.name} is a broken link"):
        load_configuration(home)
    assert "is a broken link" in run("keys", "show", "--home", home.root).output


def test_the_home_of_a_previous_chain_may_link_to_a_removed_dataset(tmp_path):
    previous = Home(tmp_path / "data/previous/first")
    previous.shard.parent.mkdir(parents=True)
    previous.shard.symlink_to(Home(tmp_path).shard)
    load_configuration(previous)


def test_a_link_that_breaks_under_a_running_node_lifts_no_policy(tmp_path):
    (tmp_path / "config").symlink_to(tmp_path / "unmounted")
    with pytest.raises(StorageError, match="config is a broken link"):
        load_policies(Home(tmp_path))
