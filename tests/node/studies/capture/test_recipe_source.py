"""Definitions in a notebook's cells become a recipe that runs without the notebook."""

import sys
from pathlib import Path
from runpy import run_path

import pytest
import torch

from bflnode.node.config.home import Home
from bflnode.node.studies.capture.recipe_source import write_recipe
from bflnode.node.studies.training_request import training_settings
from bflnode.studies import SettingsError
from tests.e2e.notebook import run_cell

NET = """
class Net(Base):
    def __init__(self, width: Unknown = WIDTH):
        self.sizes = [double(one) for one in (width, self.depth())]
        self.tag = xml.dom.minidom.parseString("<a/>").firstChild.tagName
"""


def notebook(*cells):
    names = {"__name__": "__main__"}
    for cell in cells:
        run_cell(cell, names)
    return names


def test_a_class_brings_its_imports_constants_and_definitions_and_nothing_else():
    names = notebook(
        "import xml.dom.minidom, os\nfrom math import floor as down\nWIDTH, SECRET, Unknown = 3, 'patient', int",
        "def double(value):\n    return 0",
        "def double(value):\n    return down(2.1 * value)",
        "class Base:\n    @staticmethod\n    def depth():\n        return 5",
        NET,
    )
    text = write_recipe({"build_model": names["Net"], "loss": names["double"]}, {}).text
    recipe = notebook(text)

    assert vars(recipe["build_model"]()) == {"sizes": [6, 10], "tag": "a"}
    assert recipe["loss"](1) == 2
    assert "import xml.dom.minidom" in text
    assert not recipe.keys() & {"SECRET", "os", "Unknown"}


def test_classes_become_part_of_a_recipe_that_loads_its_own_data(tmp_path):
    names = notebook("def build(): ...", "def read(path, split): ...")
    given = {"load_data": names["read"], "classes": ("dog", "cat")}
    table, _ = training_settings(Home(tmp_path), names["build"], "", given)

    assert notebook(Path(table["recipe"], "recipe.py").read_text())["CLASSES"] == ["dog", "cat"]


def test_a_function_brings_the_variables_of_its_closure():
    names = notebook("def of(width):\n    def build():\n        return width\n    return build")

    assert notebook(write_recipe({"build_model": names["of"](7)}, {}).text)["build_model"]() == 7


@pytest.mark.parametrize(
    ("cell", "message"),
    [
        ("build = object()", "give a class"),
        ("import numpy\nx = numpy.random.rand(20, 2)\ndef build():\n    return x", r"variable `x` \(ndarray\)"),
        ("x = list(range(9999))\ndef build():\n    return x", "only short constants"),
        ("def build():\n    return absent", "`absent`, which is not defined"),
        ("exec('def build(): pass')", "cannot find the source code"),
        ("import numpy\nx = list(numpy.ones((400, 4)))\nbuild = lambda: x", "may hold records"),
        ("import torch\nx = torch.utils.data.TensorDataset(torch.ones(2))\nbuild = lambda: x", "never copied"),
    ],
)
def test_code_that_cannot_be_copied_is_refused(cell, message):
    with pytest.raises(SettingsError, match=message):
        write_recipe({"build_model": notebook(cell)["build"]}, {})


def test_a_library_outside_site_packages_is_imported_and_not_refused(tmp_path, monkeypatch):
    for name in ("targeted/__init__.py", "targeted-1.dist-info/RECORD"):
        (tmp_path / name).parent.mkdir()
        (tmp_path / name).write_text("targeted/__init__.py,," if "RECORD" in name else "")
    monkeypatch.syspath_prepend(tmp_path)
    build = notebook("import targeted\ndef build():\n    return targeted")["build"]

    assert "\nimport targeted\n" in write_recipe({"build_model": build}, {}).text


IMPORTS = """
import argparse, collections, enum, functools, pathlib, typing
from dataclasses import dataclass, field
import numpy as np, torch
from torch import nn
X = np.random.default_rng(0).random((90, 4)); X[0, 0] = 0.8125
y = (3 * X[:, 1]).astype(int)
"""

CELLS = {
    "numbers": "k, s, p = y.max() + 1, torch.ones(2, 3).shape, pathlib.Path('a')\nbuild = lambda: (k, s, p, -np.inf)",
    "sizes": "build = lambda: (X.shape[1], len(np.unique(y)), y.max() + 1, X[0].shape, X.mean(0), X.shape[1])",
    "levels": "build = lambda: [len(set(X[:, column])) for column in (0, 1)]",
    "member": "d = torch.utils.data.Subset(X, [1]); c = {'x': X, 'n': 2}\nbuild = lambda: (d.indices, c['n'])",
    "builtin type": "from types import FunctionType\nbuild = lambda: FunctionType",
    "vocabulary": "v = {str(i): i for i in range(8120, 8160)} | {'<pad>': 0}\nbuild = lambda: (len(v), v['<pad>'])",
    "formula": "T = 1000\nb = torch.linspace(0, 1, T)\na = (1 - b).cumprod(0)\nbuild = lambda t=3: a[t]",
    "namespace": "a = argparse.Namespace(n=2, token='8125', x=X)\nbuild = functools.partial(lambda o: o.n, a)",
    "settings class": "class C:\n    a = 1\n    b = a * 2\n    d = X.shape[1]\nC.a, C.c = 5, 7\n"
    "build = lambda: (C.a, C.b, C.c, C.d)",
    "settings object": "class C:\n    def __init__(self, x): self.n = len(x)\nc = C(X); c.m = 1\n"
    "build = lambda: vars(c)",
    "dataclass": "@dataclass\nclass C:\n    k: typing.ClassVar[int] = 3\n    a: int = 1\n"
    "    b: list = field(default_factory=list)\nc = C(2); C.a = 4\nbuild = lambda: (c, C(), C.a)",
    "tuples": "P = collections.namedtuple('P', 'a')\nclass E(enum.Enum):\n    A = 1\nv = P(E.A)\nbuild = lambda: v",
    "old default": "w = 0.5\ndef build(a=w, *, b=[w], c=nn.ReLU()): return a, b, c, w\nw = 2",
    "two lambdas": "f, g = (lambda: 1), (lambda: lambda: 2)()\nbuild = lambda: (f(), g())",
    "two closures": "def of(w):\n    def f(): return w\n    return f\na, b = of(1), of(2)\nbuild = lambda: (a(), b())",
    "added method": "class A:\n    def f(self): return 1\ndef g(self): return 2\nA.f = g\nbuild = lambda: A().f()",
    "cycle": "class A:\n    def f(self): return B.n\nclass B(A):\n    n = 2\nbuild = lambda: A().f()",
    "old base": "class A:\n    def f(self): return 1\nclass B(A): pass\nclass A: pass\nbuild = lambda: B().f()",
    "decorators": "def twice(f):\n    @functools.wraps(f)\n    def g(): return 2 * f()\n    return g\n"
    "@twice\ndef a(): return 1\n@torch.no_grad()\ndef b(): return torch.is_grad_enabled()\n"
    "@functools.cache\ndef c(): return 3\n@twice\n@torch.no_grad()\ndef d(): return 4\n"
    "build = lambda: (a(), b(), c(), d())",
    "reserved names": "def train(): return 1\nloss, max = 2, 3\nbuild = lambda: (train(), loss, max, dict(loss=1))",
    "loss": "f = nn.CrossEntropyLoss(torch.tensor([0.1, 2]), label_smoothing=0.1)\nbuild = lambda: vars(f)",
    "own loss": "class F(nn.Module):\n    def __init__(self, a):\n        super().__init__()\n"
    "        self.b, self.inner = 1 - a, nn.MSELoss()\nf = F(0.25)\nbuild = lambda: vars(f)",
    "unused method": "class A:\n    n = 1\n    def train_dataloader(self): return X\nbuild = lambda: A.n",
    "factory": "class A:\n    @classmethod\n    def of(cls, n=2): return n\nbuild = A.of",
    "global module": "base = nn.Linear(X.shape[1], 2)\nbuild = lambda: base",
}


@pytest.mark.parametrize("case", CELLS)
def test_the_recipe_computes_the_same_as_the_notebook_without_its_records(case, tmp_path):
    build = notebook(IMPORTS, CELLS[case])["build"]
    text = write_recipe({"build_model": build}, {}).text
    (tmp_path / "recipe.py").write_text(text)
    recipe = run_path(str(tmp_path / "recipe.py"))

    assert repr(recipe["build_model"]()) == repr(build()), text
    assert "8125" not in text
    assert not recipe.keys() & {"X", "y", "train", "loss"}


def test_each_site_chooses_its_own_device(monkeypatch):
    cell = """
has_card = torch.cuda.is_available()
device, args = torch.device("cuda" if has_card else "cpu"), argparse.Namespace(device="cpu", cuda=False)
kind = torch.float16 if args.cuda or device.type == "cuda" else torch.float32
class Config:
    device = "cuda" if has_card else "cpu"
build = lambda place=device: (has_card, place.type, args.device, args.cuda, Config.device, kind)
"""
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    text = write_recipe({"build_model": notebook(IMPORTS, cell)["build"]}, {}).text
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)

    assert notebook(text)["build_model"]() == (True, "cuda", "cuda", True, "cuda", torch.float16)


def written_and_run(monkeypatch, cell, *, author_has_gpu, site_has_gpu):
    """The result of the cell's `build` at a site, and the notes for its author."""
    monkeypatch.setattr(torch.cuda, "is_available", lambda: author_has_gpu)
    written = write_recipe({"build_model": notebook(IMPORTS, cell)["build"]}, {})
    monkeypatch.setattr(torch.cuda, "is_available", lambda: site_has_gpu)
    return notebook(written.text)["build_model"](), written.notes


AMP_CELLS = {
    "scaler": "amp = torch.amp.GradScaler(init_scale=8.0)",
    "older scaler": "from torch.cuda.amp import GradScaler\namp = GradScaler(8.0)",
    "disabled scaler": "amp = torch.amp.GradScaler(enabled=False)",
    "scaler with a flag": "use_amp = torch.cuda.is_available()\namp = torch.amp.GradScaler(enabled=use_amp)",
    "scaler or none": "amp = torch.amp.GradScaler() if torch.cuda.is_available() else None",
    "used autocast": "amp = torch.autocast('cuda', torch.float16)\nwith amp: pass",
    "autocast or nothing": "from contextlib import nullcontext\n"
    "device = 'cuda' if torch.cuda.is_available() else 'cpu'\n"
    "amp = nullcontext() if device == 'cpu' else torch.autocast(device)",
    "class attribute": "class Kit:\n    amp = torch.amp.GradScaler(init_scale=8.0)\nbuild = lambda: Kit.amp",
    "default argument": "def build(amp=torch.amp.GradScaler(init_scale=8.0)):\n    return amp",
}


def amp_state(value):
    names = ("_enabled", "_init_scale", "_device", "device", "fast_dtype")
    return type(value), [getattr(value, name, None) for name in names]


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("site_has_gpu", [False, True])
@pytest.mark.parametrize("case", AMP_CELLS)
def test_a_site_has_the_mixed_precision_that_the_script_would_have_there(monkeypatch, case, site_has_gpu):
    cell = AMP_CELLS[case] + ("" if "build" in AMP_CELLS[case] else "\nbuild = lambda: amp")
    found, notes = written_and_run(monkeypatch, cell, author_has_gpu=not site_has_gpu, site_has_gpu=site_has_gpu)

    assert (amp_state(found), notes) == (amp_state(notebook(IMPORTS, cell)["build"]()), ())


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("site_has_gpu", [False, True])
@pytest.mark.parametrize("author_has_gpu", [False, True])
def test_a_scaler_inside_another_value_follows_the_site_and_a_doubt_is_named(monkeypatch, author_has_gpu, site_has_gpu):
    cell = "kit = [torch.amp.GradScaler(), torch.autocast('cuda', torch.float16)]\nbuild = lambda: kit"
    found, notes = written_and_run(monkeypatch, cell, author_has_gpu=author_has_gpu, site_has_gpu=site_has_gpu)

    assert list(map(amp_state, found)) == list(map(amp_state, notebook(IMPORTS, cell)["kit"]))
    assert sum("sites with a GPU will enable it" in note for note in notes) == (0 if author_has_gpu else 2)


def test_copied_values_are_named_and_large_ones_need_consent():
    functions = {"build_model": notebook(IMPORTS, "row, n = X[0], 3\nbuild = lambda: (row, y, n)")["build"]}
    with pytest.raises(SettingsError, match=r"give include=\['y'\]"):
        write_recipe(functions, {})

    notes = write_recipe(functions, {}, ["y"]).notes
    assert notes == ("The recipe contains the values of `row`, `y`. Every site can read them.",)


def test_a_timed_cell_is_found_in_the_history():
    bodies = [f"class Net:\n    def __init__(self):\n        self.n = {number}\n" for number in (1, 2, 3)]
    names = {"__name__": "__main__", "_ih": [f"get_ipython().run_cell_magic('time', '', {one!r})" for one in bodies]}
    exec(compile(bodies[1], "<timed exec>", "exec"), names)  # noqa: S102 - as IPython does

    assert notebook(write_recipe({"build_model": names["Net"]}, {}).text)["build_model"]().n == 2


def test_neighbouring_files_give_only_the_definitions_in_use(tmp_path, monkeypatch):
    files = {
        "wide": "N, ROWS = 8, [0.8125]\nclass Block:\n    def size(self): return N\ndef large(): return 9",
        "thin": "N = 2\nclass Block:\n    def size(self):\n        from .late import M\n        return N + M",
        "late": "M = 1",
    }
    (tmp_path / "parts").mkdir()
    for name, source in files.items():
        (tmp_path / f"parts/{name}.py").write_text(source)
    cell = "import parts.thin\nfrom parts import wide\nfrom parts.wide import Block\nchoice = 'large'\n"
    cell += "build = lambda: (Block().size(), parts.thin.Block().size(), wide.N, getattr(wide, choice)())"
    with monkeypatch.context() as patch:
        patch.syspath_prepend(tmp_path)
        text = write_recipe({"build_model": notebook(cell)["build"]}, {}).text
    for name in ("parts", *(f"parts.{name}" for name in files)):
        del sys.modules[name]

    assert notebook(text)["build_model"]() == (8, 3, 8, 9)
    assert "8125" not in text


def test_a_class_that_the_user_has_added_to_a_library_is_copied(monkeypatch):
    cell = "class Masked:\n    def size(self): return 2\nnn.Masked = Masked\nclass Sub(nn.Masked): pass\n"
    cell += "build = lambda: (nn.Masked().size(), torch.nn.Masked().size(), Sub().size())"
    with monkeypatch.context() as patch:
        patch.setattr(torch.nn, "Masked", None, raising=False)
        text = write_recipe({"build_model": notebook(IMPORTS, cell)["build"]}, {}).text

    assert notebook(text)["build_model"]() == (2, 2, 2)
    assert not hasattr(torch.nn, "Masked")


def test_an_alias_of_an_autograd_function_gives_no_warning():
    cell = "class Twice(torch.autograd.Function):\n    @staticmethod\n    def forward(context, x): return 2 * x\n"
    cell += "twice = Twice.apply\nbuild = lambda: twice(torch.ones(1)).item()"
    recipe = write_recipe({"build_model": notebook(IMPORTS, cell)["build"]}, {})

    assert (notebook(recipe.text)["build_model"](), recipe.notes) == (2, ())


PUBLIC_NAMES = """
import functools, torch
from bflnode.datasets import load_shard as read
from bflnode.methods import ClientContext
from bflnode.models import Classifier, architecture

choose = functools.partial(architecture, "linear/1x8x8/10")

def build():
    return torch.nn.Linear(64, choose().classes), architecture, read, Classifier, ClientContext
"""


def test_a_recipe_imports_our_names_from_the_public_modules():
    text = write_recipe({"build_model": notebook(PUBLIC_NAMES)["build"]}, {}).text

    assert [line for line in text.splitlines() if "bflnode" in line] == [
        "from bflnode.datasets import load_shard as read",
        "from bflnode.methods import ClientContext",
        "from bflnode.models import Classifier",
        "from bflnode.models import architecture",
        "import bflnode",
        "import bflnode.models",
        "choose = functools.partial(bflnode.models.architecture, 'linear/1x8x8/10')",
    ]
    assert notebook(text)["build_model"]()[0].out_features == 10
