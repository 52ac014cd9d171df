"""An own model's file carries its code as text, which runs only with the user's trust in its hash."""

import copy
import io
import json
import pickle
import re
import shlex
import shutil
import tempfile
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch

import bflnode
from bflnode.fl.data._input_record import ARRAYS, PREPARED, TRANSFORM, ImageTransform, InputRecord
from bflnode.fl.data.manifest import ModuleSpec, RecipeSpec, TaskManifest
from bflnode.fl.data.samples import LabelledData, Shard, save_shard
from bflnode.fl.models.model_file import IMAGES, ModelDescription, digest_without_status, read_model
from bflnode.fl.recipes.carried_code import MAX_CODE_BYTES
from bflnode.fl.recipes.folder import recipe_digest
from bflnode.fl.recipes.local_tensor_file import packed_tensors
from bflnode.fl.tables.checks.omitted_cells import NOTE
from bflnode.fl.tensors.weights import DType, TensorSpec, serialize
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.ingest.source import DataSource
from bflnode.node.ingest.source_files import record_source_files
from bflnode.node.models.model_files import content_id, with_description
from bflnode.node.models.site_additions import file_record
from bflnode.node.models.site_inputs import SiteInputs
from bflnode.node.rpc.methods import RpcMethods
from tests.fl.recipes.tiny import tiny_spec
from tests.node.command_line import read, run
from tests.node.manifest_homes import published, requester_home
from tests.node.nodes import opened

RECIPE = """
import pathlib
import torch
from parts import Scale, shift

pathlib.Path({mark!r}).touch()  # \x1b[2J

class Net(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.weight, self.bias = torch.nn.Parameter(torch.zeros(4, 1)), torch.nn.Parameter(torch.zeros(1))
        self.scale, self.shift = Scale(), shift
        self.register_buffer("offset", torch.zeros(1))

    def forward(self, rows):
        return self.shift(self.scale(rows) @ self.weight + self.bias) + self.offset

def get_weights(model):
    return dict(model.named_parameters())

CLASSES = ["no", "yes"]
build_model, load_data, train, evaluate = Net, print, print, print
"""

PARTS = """# coding: raw_unicode_escape
# a remark \\u000aimport torch

class Scale(torch.nn.Module):
    def forward(self, rows):
        return rows * {factor}

def shift(scores):
    return scores + 1
"""

WEIGHTS, ROWS = serialize({"weight": np.ones((4, 1), "f"), "bias": np.zeros(1, "f")}), torch.ones(1, 4)


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def approving_home(name="mine", factor=2, extra=b"\xff\x00"):
    """A home whose task has the recipe in the folder `name`, and the recipe's hash."""
    (folder := Path(name).absolute()).mkdir()
    (folder / "recipe.py").write_text(RECIPE.format(mark=str(Path("ran").absolute())))
    (folder / "parts.py").write_text(PARTS.format(factor=factor))
    (folder / "extra.bin").write_bytes(extra)
    (folder / "bflnode.toml").write_text("files = ['extra.bin']")
    spec = replace(tiny_spec(folder, features=4, classes=1), loop=ModuleSpec(loads_data=True, scores=2))
    manifest = TaskManifest(recipe=spec)
    chain = published(manifest, spec.architecture_id, WEIGHTS)
    home = requester_home(Path(f"{name}-home").absolute(), chain, manifest.to_bytes(), WEIGHTS)
    data = LabelledData(np.zeros((4, 1, 1, 4), np.float32), np.array([0, 0, 0, 1]), ("no", "yes"))
    save_shard(home.shard, Shard(data, data))
    RecipeStore(home).add(folder, ["shard"], node_config={"secret": "site-setting"})
    return home, spec.digest


def exported(name="mine", factor=2):
    """A file whose home and recipe are gone, and the hash of its code."""
    home, digest = approving_home(name, factor)
    read("model", "export", "--home", home.root, "-o", f"{name}.safetensors")
    shutil.rmtree(home.root), shutil.rmtree(name)
    return Path(f"{name}.safetensors"), digest


def change(file, **fields):
    weights, description = read_model(file.read_bytes())
    file.write_bytes(with_description(weights, replace(description, **fields)))


def test_the_refusal_leads_to_the_code_and_to_a_working_model():
    file, digest = exported()
    with pytest.raises(ValueError, match="needs the code") as refusal:
        bflnode.load_model(file)
    command, trust = re.search(r'`bflnode (.*)`, then give trust="(.*)"', str(refusal.value)).groups()
    shown = run(*shlex.split(command))

    assert ("return rows * 2" in shown.stdout, "\\x1b[2J" in shown.stdout, "\x1b" in shown.output) == (
        True,
        True,
        False,
    )
    assert (shown.stdout.splitlines()[-1], trust) == (f"hash: {digest}", digest)
    assert "    3  import torch\n" in shown.stdout.partition("==> parts.py <==")[2].partition("==>")[0]
    assert "parts.py declares the encoding raw_unicode_escape" in shown.stderr
    assert "not text, and it may run or unpickle them: extra.bin" in shown.stderr
    assert not Path("ran").exists()
    assert bflnode.load_model(file, trust=trust)(ROWS).item() == 9
    assert b"site-setting" not in file.read_bytes()
    assert str(Path("mine-home").absolute()).encode() not in file.read_bytes()


def test_the_predict_command_needs_the_same_trust():
    file, digest = exported()
    np.savez("rows.npz", inputs=ROWS.numpy())
    refused = run("model", "predict", "rows.npz", "--model", file)
    assert (refused.exit_code, f"--trust {digest}" in refused.stderr, Path("ran").exists()) == (1, True, False)

    [found] = read("model", "predict", "rows.npz", "--model", file, "--trust", digest)["predictions"]
    assert found["probabilities"][1] == pytest.approx(torch.tensor(9.0).sigmoid().item(), abs=1e-4)


def test_only_a_long_hash_of_this_code_is_trust():
    file, digest = exported()
    for trust in True, 1, digest[:31], "yes":
        with pytest.raises(ValueError, match="at least 32 hexadecimal digits"):
            bflnode.load_model(file, trust=trust)
    with pytest.raises(ValueError, match="belongs to other code"):
        bflnode.load_model(file, trust="0" * 32)
    with pytest.raises(ValueError, match="not a class or function"):
        bflnode.load_model(file, recipe=torch.nn.Linear)
    assert not Path("ran").exists()
    assert bflnode.load_model(file, trust=digest[:32].upper()).id == content_id(WEIGHTS)


def test_changed_or_misplaced_code_is_neither_run_nor_unpacked(tmp_path):
    file, digest = exported()
    files = json.loads(read_model(file.read_bytes())[1].code)
    names = ("../out.py", str(tmp_path / "out.py"), "a\\..\\out.py", "parts.py/out.py", "__pycache__/parts.pyc", "a//b")
    changes = [{"parts.py": "print()"}, {"extra.bin": 1}, *({name: "print()"} for name in names)]
    for code in "[]", "{", *(json.dumps(files | one) for one in changes):
        change(file, code=code)
        for arguments in {}, {"trust": digest}:
            with pytest.raises(ValueError, match="its code is damaged or was changed"):
                bflnode.load_model(file, **arguments)
        assert "damaged or was changed" in run("model", "code", file, "-o", "review").stderr
    assert [path.name for path in tmp_path.iterdir()] == [file.name]


def test_unpacked_code_is_a_recipe_and_overwrites_nothing():
    file, digest = exported()
    assert read("model", "code", file, "-o", "review")["hash"] == digest
    assert bflnode.load_model(file, recipe="review")(ROWS).item() == 9

    Path("review/parts.py").write_text("mine")
    assert "not an empty folder" in run("model", "code", file, "-o", "review").stderr
    assert Path("review/parts.py").read_text() == "mine"


def test_two_models_work_and_are_pickled_without_any_folder(tmp_path, monkeypatch):
    files = [exported("mine", 2), exported("yours", 3)]
    (scratch := tmp_path / "scratch").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(scratch))
    models = [bflnode.load_model(file, trust=digest) for file, digest in files]
    assert not list(scratch.glob("bflnode*"))

    torch.save([*models, models[0].classifier], stream := io.BytesIO())
    again = torch.load(io.BytesIO(stream.getvalue()), weights_only=False)
    again += [pickle.loads(pickle.dumps(again[1])), copy.deepcopy(models[1])]
    assert [one(ROWS).item() for one in (*models, *again)] == [9, 13, 9, 13, 9, 13, 13]
    assert type(again[-1].classifier) is type(models[1].classifier)


COLLATING = """
import torch

class Net(torch.nn.Linear):
    def __init__(self):
        super().__init__(4, 2)

def collate(samples):
    return torch.utils.data.default_collate(samples)

build_model, load_data, HOOKS = Net, print, ["collate"]
"""


def test_a_model_that_bflnode_trains_is_pickled_with_its_collate_function():
    (folder := Path("mine")).mkdir()
    (folder / "recipe.py").write_text(COLLATING)
    module = ModuleSpec(head=("weight", "bias"), classes=2, loads_data=True, hooks=("collate",))
    tensors = TensorSpec("weight", DType.F32, (2, 4)), TensorSpec("bias", DType.F32, (2,))
    spec = RecipeSpec(name="mine", digest=recipe_digest(folder), tensors=tensors, module=module)
    weights = serialize({"weight": np.ones((2, 4), "f"), "bias": np.float32([0, 1])})
    manifest = TaskManifest(recipe=spec).to_bytes().decode()
    file = with_description(weights, ModelDescription(content_id(weights), spec.architecture_id, (), manifest=manifest))
    model = bflnode.load_model(file, recipe=folder)
    shutil.rmtree(folder)

    for one in pickle.loads(pickle.dumps(model)), pickle.loads(pickle.dumps(copy.deepcopy(model))):
        assert one(ROWS).tolist() == [[4, 5]]


def test_an_export_announces_its_code_or_names_the_folder_to_keep():
    home, digest = approving_home()
    said = run("model", "export", "--home", home.root).stderr
    assert ("contains the code of recipe" in said, "--no-code" in said, digest in said) == (True, True, True)
    assert not read("model", "export", "--home", home.root, "--no-code", "-o", "bare")["has_code"]
    with pytest.raises(ValueError, match="does not contain it: give its folder"):
        bflnode.load_model("bare", trust=digest)

    home, _ = approving_home("large", extra=bytes(MAX_CODE_BYTES))
    folder = re.search(r"keep a copy of (.*), and", run("model", "export", "--home", home.root, "-o", "big").stderr)[1]
    assert bflnode.load_model("big", recipe=folder)(ROWS).item() == 9


@pytest.mark.slow
async def test_the_served_file_has_no_code_and_nothing_of_the_site():
    home, _ = approving_home()
    async with opened([home]) as [node]:
        answer = await RpcMethods(node, "").model_file({})
        served = read_model(b"".join([piece async for piece in answer.pieces()]))[1]

    added = (served.code, served.site_schema, served.site_mapping, served.local_tensors, served.input_record)
    assert added == ("", "", "", b"", None)


def test_local_tensors_are_outside_the_content_id(tmp_path):
    file, digest = exported()
    np.savez("bflnode-local.npz", offset=np.float32([5]), bias=np.float32([100]))
    change(file, local_tensors=packed_tensors(tmp_path))
    model = bflnode.load_model(file, trust=digest)
    assert (model(ROWS).item(), model.id) == (14, content_id(WEIGHTS))

    change(file, local_tensors=b"other")
    with pytest.raises(ValueError, match="damaged personal layers"):
        bflnode.load_model(file, trust=digest)


def test_a_global_file_never_has_the_sites_record():
    own = InputRecord(kind=TRANSFORM, dtype="float32", transform=ImageTransform(mean=(0.123,), std=(0.456,)))
    older_chain, manifest = SiteInputs(own, None), TaskManifest()

    assert file_record(manifest, older_chain, is_personal=True) == own
    assert file_record(manifest, older_chain, is_personal=False).to_json().keys() == {"kind", "reason"}
    assert file_record(manifest, older_chain, is_personal=False).kind == PREPARED
    assert file_record(manifest, SiteInputs(InputRecord(kind=ARRAYS, dtype="uint8"), None), is_personal=False) is None


def test_a_file_keeps_the_digest_that_version_0_9_gave_it():
    """A repeated request with this file as `initial` is then not paid again."""
    plain = ModelDescription(content_id(WEIGHTS), "linear/1x1x4/2", ("no", "yes"), column_mapping="a")
    complete = replace(plain, code="{}", input_record=InputRecord(kind=ARRAYS), local_tensors=b"1", site_mapping="a")
    complete = replace(complete, column_mapping=f"{NOTE}a")
    content = with_description(WEIGHTS, plain)
    size = 8 + int.from_bytes(content[:8], "little")
    header = json.loads(content[8:size])
    assert "0 to 1" not in header["__metadata__"]["inputs"]
    header["__metadata__"]["inputs"] = IMAGES
    text = json.dumps(header, separators=(",", ":")).encode()
    text += b" " * (-len(text) % 8)
    released = len(text).to_bytes(8, "little") + text + content[size:]

    files = released, content, with_description(WEIGHTS, complete)
    assert len({digest_without_status(io.BytesIO(one)) for one in files}) == 1


def test_an_export_omits_a_recipe_whose_file_has_become_a_datasets_source():
    data = LabelledData(np.arange(40, dtype=np.float32).reshape(10, 1, 1, 4), np.arange(10) % 2, ("no", "yes"))
    save_shard(Path("patients.npz"), Shard(data, data))
    home, _ = approving_home(extra=Path("patients.npz").read_bytes())
    record_source_files([home], "shard", [DataSource(shard=Path("patients.npz"))])

    result = run("model", "export", "--home", home.root, "-o", "shared")

    assert "extra.bin belongs to a registered dataset" in result.stderr
    assert not read_model(Path("shared").read_bytes())[1].code
