"""`make` works with an existing environment and a chosen build of torch; other systems are refused in one line."""

import os
import re
import subprocess
import sys
import venv
import zipfile

import pytest

from tests.installation import ROOT

ADVICE = "use a Linux container or virtual machine, or WSL 2 on Windows"


def run(*command, **variables):
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("MAKE")}
    return subprocess.run(command, cwd=ROOT, env=inherited | variables, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("system", ["darwin", "win32"])
def test_the_command_refuses_another_system_without_importing_unix_modules(system):
    result = run(
        sys.executable,
        "-c",
        "import importlib.metadata, sys\n"
        "sys.modules.update(dict.fromkeys(['fcntl', 'resource', 'pwd', 'termios', 'ctypes']))\n"
        f"from bflnode.node.cli.__main__ import main; sys.platform = {system!r}; main()",
    )

    assert (result.returncode, result.stderr) == (1, f"bflnode: only Linux is supported: {ADVICE}\n")


def test_make_refuses_another_system(tmp_path):
    (tmp_path / "uname").write_text("#!/bin/sh\necho Darwin\n")
    (tmp_path / "uname").chmod(0o755)

    result = run("make", "help", PATH=f"{tmp_path}:{os.environ['PATH']}")

    assert (result.returncode, result.stdout) == (2, "")
    assert [ADVICE in line for line in result.stderr.splitlines()] == [True]


def write_empty_wheel(index, name, version):
    (index / name).mkdir(parents=True)
    file, info = f"{name}-{version}-py3-none-any.whl", f"{name}-{version}.dist-info"
    (index / name / "index.html").write_text(f'<a href="{file}">{file}</a>')
    with zipfile.ZipFile(index / name / file, "w") as wheel:
        wheel.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n")
        wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr(f"{info}/RECORD", "")


@pytest.mark.slow
def test_an_environment_without_pip_gets_torch_from_the_chosen_index(tmp_path):
    prefix, index = tmp_path / "venv", tmp_path / "index"
    venv.create(prefix, symlinks=True)
    pins = re.findall(r"(?m)^(torch|torchvision)==(.+)", (ROOT / "constraints.txt").read_text())
    for name, version in pins:
        write_empty_wheel(index, name, f"{version}+cpu")
    # `install=` empties the step that would install all other packages.
    command = ("make", "install", "install=", f"VENV={prefix}", f"TORCH_INDEX={index.as_uri()}")

    result = run(*command)

    assert result.returncode == 0, result.stderr
    installed = {path.stem for path in prefix.glob("lib/*/site-packages/torch*")}
    assert installed == {f"{name}-{version}+cpu" for name, version in pins}
    assert "pip install" not in run(*command).stdout


@pytest.mark.slow
def test_a_dependency_whose_setup_script_imports_its_own_module_is_installed(tmp_path):
    """libp2p needs such a package, python-baseconv. CI installs it with uv, so only this test gives one to pip."""
    prefix, source = tmp_path / "venv", tmp_path / "source"
    venv.create(prefix, symlinks=True)
    source.mkdir()
    (source / "legacy.py").write_text('VERSION = "1.2"')
    (source / "setup.py").write_text(
        "import legacy, setuptools\nsetuptools.setup(name='legacy', version=legacy.VERSION, py_modules=['legacy'])"
    )

    result = run("make", "install", f"install=$(BIN)/python -m pip install {source}", f"VENV={prefix}")

    assert result.returncode == 0, result.stderr
    assert list(prefix.glob("lib/*/site-packages/legacy.py"))


def make_with_python(folder, version, *arguments):
    """Run `make` where every candidate is this interpreter, posing as a version."""
    (folder / "sitecustomize.py").write_text(f"import sys; sys.version_info = {version}")
    for name in ("python3", "python3.14", "python3.15"):
        (folder / name).symlink_to(sys.executable)
    variables = {"PATH": f"{folder}:{os.environ['PATH']}", "PYTHONPATH": str(folder)}
    return run("env", "-u", "PYTHON", "make", *arguments, f"VENV={folder / 'venv'}", **variables)


@pytest.mark.parametrize(
    ("version", "target", "reason"),
    [((3, 13, 0), "demo", "needs Python 3.14 or later"), ((3, 15, 0), "install-dev", "tools need Python 3.14.")],
)
def test_make_names_a_way_to_get_a_supported_python(tmp_path, version, target, reason):
    result = make_with_python(tmp_path, version, target)

    assert (result.returncode, reason in result.stderr) == (2, True)
    assert [line.strip() for line in result.stderr.splitlines() if line.startswith("  ")] == [
        "micromamba create -y -p ~/python3.14 -c conda-forge python=3.14",
        f"make {target} VENV={tmp_path / 'venv'} PYTHON=~/python3.14/bin/python",
    ]
    assert not (tmp_path / "venv").exists()


def test_the_targets_for_users_need_no_development_tools(tmp_path):
    targets = ("demo", "test", "install", "install-small", "install-validator")

    result = make_with_python(tmp_path, (3, 15, 0), "--dry-run", *targets)

    assert (result.returncode, "-m venv" in result.stdout, "ONNX Runtime" in result.stdout) == (0, True, False)
