"""A model for a program that uses it: from a home's verb, from a node's port, and from a file."""

import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest
import torch
import trio
from PIL import Image

import bflnode
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.data.samples import LabelledData, Shard, save_shard
from bflnode.fl.tensors.weights import serialize
from bflnode.node.api.client import fetch_model
from bflnode.node.api.errors import InspectionError, UnreachableError
from bflnode.node.config.home import Home
from bflnode.node.queries.dispatch import INSPECTIONS
from bflnode.node.rpc.methods import RpcMethods
from tests.node.command_line import complaint, read, run
from tests.node.learning_chain import ARCHITECTURE
from tests.node.nodes import opened
from tests.node.rpc.test_server import running
from tests.node.stored_homes import learning_home
from tests.ready_python import ready_python

CLASSES = ("ash", "birch")


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Home:
    """A home in which two learning rounds were settled, with data that say what the classes are called."""
    found = learning_home(tmp_path_factory.mktemp("learned") / "home")
    images = np.zeros((4, *ARCHITECTURE.input_shape), np.uint8)
    data = LabelledData(images, np.array([0, 1, 0, 1]), CLASSES)
    save_shard(found.shard, Shard(data, data))
    return found


@pytest.fixture(scope="module")
def file(home: Home) -> Path:
    target = home.root / "described.safetensors"
    read("model", "get", "--cluster", "0", "--described", "-o", target, "--home", home.root)
    return target


def test_importing_bflnode_loads_nothing_heavy() -> None:
    script = "import sys, bflnode; print({'torch', 'numpy', 'trio', 'httpx'} & set(sys.modules))"

    assert (
        subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout == "set()\n"
    )


def test_a_described_file_has_all_that_its_user_needs(home: Home, file: Path) -> None:
    exported = home.root / "exported.safetensors"
    identifier = read("model", "get", "--cluster", "0", "-o", exported, "--home", home.root)["id"]
    model = bflnode.load_model(file)
    images = torch.arange(3 * np.prod(model.input_shape)).reshape(3, *model.input_shape) % 256

    assert (model.id, model.input_shape, model.class_names) == (identifier, ARCHITECTURE.input_shape, CLASSES)
    as_trained = ARCHITECTURE.load(exported.read_bytes())(images / 255)
    torch.testing.assert_close(model(images.to(torch.uint8)), as_trained)
    torch.testing.assert_close(model(images / 255), as_trained)
    np.savez(home.root / "images.npz", inputs=images.numpy().astype(np.uint8))
    torch.testing.assert_close(model(model.read(home.root / "images.npz")), as_trained)
    with pytest.raises(ValueError, match=r"this model takes \(samples, "):
        model(images[0])


def test_the_example_in_the_docs_runs(file: Path, tmp_path: Path) -> None:
    page = (Path(__file__).parents[3] / "docs" / "reference/python-api.md").read_text(encoding="utf-8")
    example = page.partition("## Loading a model")[2].partition("```python\n")[2].partition("```")[0]
    (tmp_path / "model.safetensors").write_bytes(file.read_bytes())
    Image.new("RGB", (40, 30), "green").save(tmp_path / "photo.jpg")
    (tmp_path / "example.py").write_text(example, encoding="utf-8")
    command = [ready_python(), "example.py"]
    said = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True).stdout

    assert re.fullmatch(r"(ash|birch) \d+%\n", said)


def test_a_file_without_description_needs_its_architecture(home: Home) -> None:
    exported = home.root / "plain.safetensors"
    identifier = read("model", "get", "--raw", "--cluster", "0", "-o", exported, "--home", home.root)["id"]

    with pytest.raises(ValueError, match="without --raw"):
        bflnode.load_model(exported)
    model = bflnode.load_model(exported, architecture=ARCHITECTURE.id)
    assert (model.id, model.class_names) == (identifier, ("0", "1"))
    with pytest.raises(ValueError, match="cannot be loaded: wrong"):
        bflnode.load_model(exported, architecture="mlp/1x9x9/3")


@pytest.mark.parametrize(
    ("damage", "fault"),
    [
        (lambda content: content[:-1] + bytes([content[-1] ^ 1]), "the model is damaged"),
        (lambda content: content[:-1], "the model is not a complete safetensors file"),
        (lambda _: b"", "the model is not a complete safetensors file"),
        (lambda content: content.replace(b"birch", b'"\\"  '), "the model is not a "),
    ],
)
def test_a_damaged_file_is_refused(file: Path, damage: Callable[[bytes], bytes], fault: str) -> None:
    with pytest.raises(ValueError, match=fault):
        bflnode.load_model(damage(file.read_bytes()))


async def test_a_node_gives_its_models_to_who_reaches_only_its_port(home: Home, file: Path, tmp_path: Path) -> None:
    async with running(home) as asked:
        url = f"{asked.url}/model?cluster=0"
        assert (await asked.http.get(url)).content == file.read_bytes()
        model = await trio.to_thread.run_sync(lambda: bflnode.load_model(url, token_file=home.rpc_token_file))
        assert model.id == bflnode.load_model(file).id
        older = await trio.to_thread.run_sync(lambda: fetch_model(asked.url, asked.token, cluster=0, number=1))
        assert older != file.read_bytes()
        with pytest.raises(InspectionError, match="has clusters 0 to"):
            await trio.to_thread.run_sync(lambda: fetch_model(asked.url, asked.token, cluster=99))
        wrong = [(await asked.http.get(f"{asked.url}/model?{query}")).status_code for query in ("cluster=x", "size=1")]
        assert wrong == [400, 400]
        foreign = await asked.http.get(url, headers={"origin": "http://example.com"})
        assert foreign.status_code == 403

        get = ("model", "get", "--rpc", asked.url, "--rpc-token-file", home.rpc_token_file, "--cluster", "0", "-o")
        await trio.to_thread.run_sync(lambda: read(*get, tmp_path / "described"))
        await trio.to_thread.run_sync(lambda: read(*get, tmp_path / "plain", "--raw"))
        missing = await trio.to_thread.run_sync(lambda: run(*get, tmp_path / "missing", "--round", "99"))
        assert "99" in complaint(missing, 1)
    assert (tmp_path / "described").read_bytes() == file.read_bytes()
    read("model", "get", "--cluster", "0", "--raw", "-o", tmp_path / "here", "--home", home.root)
    assert (tmp_path / "plain").read_bytes() == (tmp_path / "here").read_bytes()


async def test_a_model_that_peers_send_is_the_one_that_was_chosen(home: Home, monkeypatch: pytest.MonkeyPatch) -> None:
    async with opened([home]) as [node]:
        methods = RpcMethods(node, "")
        chosen = await methods.call("model", {"cluster": 0})
        content = Path(chosen["path"]).read_bytes()
        node.blobs.delete(BlobId(bytes.fromhex(chosen["id"])))

        async def fetch(_: BlobId, *, max_bytes: int) -> None:
            assert max_bytes == len(content)
            node.blobs.put(content)
            monkeypatch.delitem(INSPECTIONS, "model")  # who asks once more is told of a later learning round

        monkeypatch.setattr(node.exchange, "fetch", fetch)
        sent = b"".join([piece async for piece in (await methods.model_file({"cluster": 0})).pieces()])
    assert bflnode.load_model(sent).id == chosen["id"]


def test_an_address_where_no_node_is_is_named() -> None:
    with pytest.raises(UnreachableError, match=r"127\.0\.0\.1:9 cannot be reached"):
        bflnode.load_model("http://127.0.0.1:9")


def test_a_recipes_file_without_metadata_gets_only_advice_that_works(tmp_path):
    with pytest.raises(ValueError, match=r"has no metadata: .* without --raw$"):
        bflnode.load_model(serialize({"weight": np.ones(2, "f")}), recipe=tmp_path)
