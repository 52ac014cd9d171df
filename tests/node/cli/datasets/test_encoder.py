import json

from click.testing import CliRunner

from bflnode.node.cli.console.options import CommandError
from bflnode.node.cli.root import bflnode
from tests.fl.encoders.tiny import tiny_checkpoint, use_store


def encoder(*arguments):
    return CliRunner().invoke(bflnode, ["encoder", *map(str, arguments)], standalone_mode=False)


def test_an_encoder_from_a_folder_is_listed_after_the_built_in_ones(tmp_path, monkeypatch):
    use_store(tmp_path, monkeypatch)
    folder = tiny_checkpoint("dinov2", tmp_path / "usb")

    assert encoder("fetch", "acme/small", "--from", folder).output.startswith("installed acme/small\n")
    assert isinstance(encoder("fetch", "dinov2-small", "--from", folder).exception, CommandError)
    listed = [(one["name"], one["installed"]) for one in json.loads(encoder("list", "--json").output)["encoders"]]
    assert listed == [("dinov2-small", False), ("resnet18", False), ("minilm", False), ("acme/small", True)]
    assert "images, 16 px" in encoder("list").output
    assert json.loads(encoder("clear-cache", "--json").output)["removed_bytes"] == 0
