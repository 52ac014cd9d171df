import tomllib

import pytest

from bflnode.node.config.home import Home, HomeError
from bflnode.node.config.settings import change_settings, initialise_settings


def home_with(folder, content):
    (folder / "config").mkdir()
    Home(folder).configuration_file.write_bytes(content)
    return Home(folder)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    "text",
    [
        '# one\n[p2p]\nport = 1  # two\nproxy = "a"',
        '# one\r\n[p2p]\r\nport\u00a0= 1  # two\r\nproxy = "a"\r\n',
        '# one\np2p.port = 1  # two\np2p.proxy = "a"\n',
        '# one\np2p = {port = 1, proxy = "a"}  # two\n',
    ],
)
def test_comments_and_mode_survive_a_change(tmp_path, text, encoding):
    home = home_with(tmp_path, text.encode(encoding))
    home.configuration_file.chmod(0o600)
    change_settings(home, {"p2p": {"port": 2, "bootstrap": ["b"]}, "tasks": {"automatic": False}})
    result = home.configuration_file.read_text()
    assert tomllib.loads(result) == {
        "p2p": {"port": 2, "proxy": "a", "bootstrap": ["b"]},
        "tasks": {"automatic": False},
    }
    assert ("# one" in result, "# two" in result, home.configuration_file.stat().st_mode & 0o777) == (True, True, 0o600)


def test_a_second_init_replaces_only_its_own_settings(tmp_path):
    home = home_with(tmp_path, b'[p2p]\nmdns = true\nproxy = "a"  # ticket 7\n')
    initialise_settings(home, {"name": "n", "p2p": {"port": 2}})
    result = home.configuration_file.read_text()
    assert (tomllib.loads(result), "# ticket 7" in result) == ({"name": "n", "p2p": {"port": 2, "proxy": "a"}}, True)


def test_a_value_in_place_of_a_section_is_refused(tmp_path):
    with pytest.raises(HomeError, match="p2p must be a section"):
        change_settings(home_with(tmp_path, b"p2p = 1"), {"p2p": {"port": 2}})
