"""A node on Python 3.15 works in a network of this interpreter's nodes, and judges names and code as they do."""

import os
import runpy
import shutil
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from libp2p.crypto import secp256k1
from libp2p.crypto.keys import KeyPair

from bflnode.node.p2p.adapters import libp2p_repairs
from bflnode.node.p2p.network import TransportError, open_network
from tests.e2e.network import make_network, run_cli
from tests.e2e.test_gam import save_patients
from tests.installation import ROOT, VALIDATOR_FILE, Installation
from tests.node.command_line import run
from tests.node.networks import Recorder, config
from tests.waiting import eventually

STAND_IN = runpy.run_path(str(ROOT / "contrib/coincurve/build.py"))

ROUNDS = 7

REFUSAL = "secp256k1 keys are not supported"

CHARACTERS = """
import hashlib
from bflnode.fl.data.class_names import label_key
from bflnode.fl.formulas.terms import quoted
from bflnode.fl.support.characters import is_printable
from bflnode.fl.tables.schemas.columns import comparable
from bflnode.fl.tables.values.cells import match_key
from bflnode.fl.tables.values.table import name_key

everything = "".join(map(chr, [*range(0x40000), *range(0xE0000, 0xE1000)]))  # the planes in use
printable = "".join(filter(is_printable, everything))
print(len(printable))
# Later versions compose U+105D2 U+0307, and move the marks U+0316 and U+0897 past each other.
later = "".join(one for one in everything[:0x20000] if not is_printable(one)) + "\\U000105d2\\u0307 a\\u0897\\u0316"
keys = [key(later) for key in (comparable, label_key, match_key, name_key)]
for text in (printable, comparable(everything), "".join(map(quoted, printable)), *keys):
    print(hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest())
"""

DECLARATIONS = r"""
from bflnode.fl.recipes.source_text import review_warnings

for line in (b"# coding: hex", b"# coding: raw_unicode_escape \\u", b"# coding: utf-16"):
    print(*review_warnings("script.py", line + b"\n# a remark \\u000aVALUE = 2\n"))
"""

RELOADED = r"""
import importlib, inspect, pathlib, sys
from bflnode.node.studies.capture.source_lookup import _source_of

sys.path.insert(0, ".")
file = pathlib.Path("edited.py")
file.write_text("def build():\n    return Linear(64, 9)\n")
edited = importlib.import_module("edited")
inspect.getsource(edited)
for size in ("20", "False", "True", "None", "-1", "''"):
    file.write_text(f"def build():\n    return Linear(64, {size})\n" + "#" * file.stat().st_size)
    print(_source_of(importlib.reload(edited).build).splitlines()[1].strip())
"""
"""Python keeps small integers and common constants in its instructions, and not among a function's constants."""

LAZY = """
lazy import statistics
lazy import os.path
lazy import sizes
lazy from fractions import Fraction
from bflnode.node.studies.capture.recipe_source import write_recipe

def build_model():
    return statistics.mean([Fraction(1), sizes.width()]), os.path.basename("a/b")

print(write_recipe({"build_model": build_model}, {}).text)
"""

RECIPE = """
import multiprocessing, sys

if {method!r}:
    multiprocessing.set_start_method({method!r})
child = multiprocessing.Process(target=sys.exit if {method!r} else lambda code: sys.exit(code), args=(7,))
child.start()
child.join()
raise RuntimeError(f"{{multiprocessing.get_start_method()}} gave {{child.exitcode}}")
"""
"""Reports its start method in an error, since the small installation cannot go on to train."""

IN_PROCESS = """
import multiprocessing, pathlib
from bflnode.fl.recipes.folder import recipe_digest
from bflnode.fl.recipes.in_process import imported_recipe

try:
    imported_recipe(pathlib.Path("recipe"), recipe_digest(pathlib.Path("recipe"))).__enter__()
except Exception as error:
    print(error)
print(multiprocessing.get_start_method())
"""


def secp256k1_key_pair(_seed):
    """A real key from `cryptography`, since this interpreter has the stand-in for coincurve too."""
    key = ec.generate_private_key(ec.SECP256K1())
    point = key.public_key().public_bytes(Encoding.X962, PublicFormat.CompressedPoint)
    public = secp256k1.Secp256k1PublicKey(SimpleNamespace(format=lambda: point))
    private = secp256k1.Secp256k1PrivateKey(
        SimpleNamespace(sign=lambda data: key.sign(data, ec.ECDSA(hashes.SHA256())))
    )
    private.get_public_key = lambda: public
    return KeyPair(private, public)


def empty_environment(python, prefix):
    subprocess.run([python, "-m", "venv", prefix], check=True)
    return Installation(prefix)


def pip_install(installation, *arguments, cwd=None):
    """With the environment's own pip, as a user would, and without a deadline."""
    command = [installation.python, "-m", "pip", "install", "--quiet", "--no-compile", *arguments]
    subprocess.run(command, cwd=cwd, env=installation.environment(), check=True)


@pytest.fixture(scope="module")
def python315():
    if sys.version_info >= (3, 15):
        pytest.skip("this compares Python 3.15 with an older version")
    return os.path.realpath(shutil.which("conda-python3.15") or pytest.skip("conda-python3.15 is not installed"))


@pytest.fixture(scope="module")
def small(python315, wheel, tmp_path_factory):
    """The manual's installation from a wheel without torch, away from the checkout."""
    folder = tmp_path_factory.mktemp("python315")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(folder)
    installation = empty_environment(python315, folder / "venv")
    pip_install(installation, "-c", "bflnode/constraints.txt", "-r", f"bflnode/{VALIDATOR_FILE}", cwd=folder)
    pip_install(installation, "--no-deps", wheel)
    return installation


@pytest.fixture(scope="module")
def folder():
    with tempfile.TemporaryDirectory(prefix="t") as name:  # short enough for sockets
        yield Path(name)


@pytest.fixture(scope="module")
def network(small, folder):
    """Three validators that have trained `gam`. Each is needed for every quorum, and node2 runs on Python 3.15."""
    save_patients(str(folder / "patients"), 3000)
    table = ("--data", str(folder / "patients.csv"), "--outcome", "ill", "--unit", "patient", "--architecture", "gam")
    made = make_network(folder / "net", "-v", "3", "--rounds", str(ROUNDS), "--no-control", *table)
    try:
        small.run("bflnode", "start", "--background", "--home", made.testnet.home("node2").root)
        made.up("node0")
        made.up("node1")
        made.wait_until_done(rounds=ROUNDS)
        yield made
    finally:
        made.down()


def test_the_stand_in_wheel_is_built_from_its_source():
    assert STAND_IN["WHEEL"].read_bytes() == STAND_IN["wheel_content"](), "run contrib/coincurve/build.py"
    assert f"\ncoincurve=={STAND_IN['VERSION']}\n" in (ROOT / "constraints.txt").read_text()


@pytest.mark.slow
def test_pip_prefers_a_real_coincurve_and_never_replaces_one(python315, tmp_path):
    info = f"coincurve-{STAND_IN['VERSION']}.dist-info"
    tag = f"cp315-cp315-linux_{os.uname().machine}"
    with zipfile.ZipFile(tmp_path / f"coincurve-{STAND_IN['VERSION']}-{tag}.whl", "w") as real:
        real.writestr("coincurve/__init__.py", "print('real')")
        real.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: coincurve\nVersion: {STAND_IN['VERSION']}\n")
        real.writestr(f"{info}/WHEEL", f"Wheel-Version: 1.0\nRoot-Is-Purelib: false\nTag: {tag}\n")
        real.writestr(f"{info}/RECORD", "")
    installation = empty_environment(python315, tmp_path / "venv")

    for options in (("--find-links", tmp_path), ("--upgrade",)):
        pip_install(installation, "--no-index", "-c", ROOT / "constraints.txt", *options, "coincurve")
        assert installation.run("python", "-c", "import coincurve").stdout == "real\n"


@pytest.mark.slow
def test_the_node_trains_attests_and_proves_the_result(small, network, tmp_path):
    newer, older = (network.testnet.home(name) for name in ("node2", "node0"))
    account = next(account for account, name in network.accounts().items() if name == "node2")
    with network.client("node0") as client:
        rounds = [client.round(number=line["number"]) for line in client.rounds()]
    for details in rounds:
        assert details["included"] == 3
        assert [one["fault"] for one in details["attestations"] if one["account"] == account] == ["none"]
    assert len(rounds) == ROUNDS

    small.run("bflnode", "task", "result", "patients", "--home", newer.root, "-o", tmp_path / "newer")
    run_cli("task", "result", "patients", "--home", str(older.root), "-o", str(tmp_path / "older"))

    assert (tmp_path / "newer").read_bytes() == (tmp_path / "older").read_bytes()
    genesis = ("--genesis", str(older.genesis_file))
    run_cli("proof", "check", str(tmp_path / "newer.proof"), *genesis, "--model", str(tmp_path / "older"))
    small.run("bflnode", "proof", "check", tmp_path / "older.proof", *genesis, "--model", tmp_path / "newer")
    assert "Traceback" not in newer.log_file.read_text()


@pytest.mark.slow
async def test_a_peer_with_a_secp256k1_key_is_refused_and_harms_nothing(small, network, monkeypatch):
    home = network.testnet.home("node2")
    settings = config(1, network_key=home.network_key_file.read_text().strip())
    wait_for = trio.to_thread.run_sync

    with monkeypatch.context() as patch:
        patch.setattr(libp2p_repairs, "create_new_key_pair", secp256k1_key_pair)
        async with open_network(settings, Recorder()) as peer:
            start = ("start", "--background", "--log-level", "debug", "--peer", peer.addresses[0])
            for command in (("stop",), start):
                await wait_for(small.run, "bflnode", *command, "--home", home.root)
            await wait_for(eventually, "the node has dialled the peer", lambda: REFUSAL in home.log_file.read_text())
            older, newer = network.status("node0"), network.status("node2")

            for node in (older, newer):
                with pytest.raises(TransportError):
                    await peer.dial(node["addresses"][0])

    async with open_network(settings, Recorder()) as peer:
        for node in (older, newer):
            assert await peer.dial(node["addresses"][0]) == node["node_id"]
    small.run("bflnode", "transfer", older["account"], "0.25", "--home", home.root)
    after = network.status("node2")
    assert (after["pid"], after["height"] > newer["height"]) == (newer["pid"], True)
    assert " ERROR " not in home.log_file.read_text()


@pytest.mark.slow
def test_every_character_is_judged_and_compared_alike(small):
    here = subprocess.check_output([sys.executable, "-P", "-c", CHARACTERS], text=True)

    assert small.run("python", "-c", CHARACTERS).stdout == here
    assert here.split()[0] == "149625"


@pytest.mark.slow
def test_a_reviewer_is_warned_of_declarations_that_tokenize_refuses(small):
    warnings = small.run("python", "-c", DECLARATIONS).stdout.splitlines()

    assert [line.split()[3] for line in warnings] == ["hex,", "raw_unicode_escape,", "utf-16,"]


@pytest.mark.slow
@pytest.mark.parametrize(("method", "kept"), [(None, "forkserver"), ("spawn", "spawn")])
def test_a_recipe_forks_unless_it_sets_another_start_method(small, tmp_path, method, kept):
    (tmp_path / "recipe").mkdir()
    (tmp_path / "recipe/recipe.py").write_text(RECIPE.format(method=method))
    report = f"{method or 'fork'} gave 7"

    error, afterwards = small.run("python", "-c", IN_PROCESS, cwd=tmp_path).stdout.splitlines()

    assert (report in error, afterwards) == (True, kept)
    assert (
        report in run("recipe", "check", str(tmp_path / "recipe"), "--no-sandbox", "--python", str(small.python)).output
    )


@pytest.mark.slow
def test_a_reloaded_function_whose_constant_has_changed_gives_its_new_source(small, tmp_path):
    lines = small.run("python", "-c", RELOADED, cwd=tmp_path).stdout.splitlines()
    assert lines == [f"return Linear(64, {size})" for size in ("20", "False", "True", "None", "-1", "''")]


@pytest.mark.slow
def test_code_with_lazy_imports_becomes_a_recipe_for_an_older_python(small, tmp_path):
    (tmp_path / "sizes.py").write_text("lazy import math\n\ndef width():\n    return math.isqrt(9)\n")
    (tmp_path / "notebook.py").write_text(LAZY)
    script = "import sys; sys.path.insert(0, '.'); import notebook"
    (tmp_path / "recipe.py").write_text(small.run("python", "-c", script, cwd=tmp_path).stdout)
    assert runpy.run_path(str(tmp_path / "recipe.py"))["build_model"]() == (2, "b")
