"""Test the wheel with every direct dependency at exactly its declared lower bound: `make test-lowest`."""

import argparse
import subprocess
import sys
import tempfile
from pathlib import Path

from packaging.requirements import Requirement

from tests.installation import ROOT, USER_EXTRAS, build_wheel, create_environment, declared_requirements

QUICK_TESTS = (
    "e2e/test_wheel.py",
    "consensus/test_encoding.py",
    "fl/tables/test_reading.py",
    "fl/test_image_file.py",
    "fl/test_weights.py",
    "node/config/test_settings.py",
    "node/commands/test_options.py",
    "node/commands/test_output.py",
)
"""A real network, which uses most dependencies, and fast tests of file formats and error messages."""

FURTHER_TESTS = (
    "consensus/test_clustering.py",
    "fl/tables/test_table.py",
    "fl/test_datasets.py",
    "fl/test_image_folder.py",
    "fl/test_own_pictures.py",
    "fl/test_standalone.py",
    "node/experiments/test_file.py",
    "node/experiments/test_report.py",
    "node/p2p/test_secure_channel.py",
    "node/pages",
    "node/rpc/test_access.py",
    "node/rpc/test_server.py",
    "node/commands/test_cli.py",
    "node/config/test_edited_files.py",
    "node/tasks/test_publish.py",
    "node/keys/test_keystore.py",
    "node/commands/test_event_files.py",
    "node/commands/test_tables.py",
)
"""The other tests of code that calls a dependency or an extra directly."""


def lowest_pin(requirement: Requirement) -> str:
    """Turn `click>=8.2,<9` into `click==8.2`."""
    bounds = [clause.version for clause in requirement.specifier if clause.operator in (">=", "==")]
    if len(bounds) != 1:
        raise ValueError(f"{requirement} needs exactly one lower bound: declare it with >= in pyproject.toml")
    return f"{requirement.name}=={bounds[0]}"


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.lowest_versions", description=__doc__)
    parser.add_argument(
        "--quick", action="store_true", help="leave the extras as they are and run fewer tests, as CI does"
    )
    parser.add_argument("tests", nargs="*", help="test files to run instead of the default selection")
    options = parser.parse_args()
    selection = QUICK_TESTS if options.quick else QUICK_TESTS + FURTHER_TESTS
    tests = options.tests or [f"tests/{name}" for name in selection]
    # No selected test starts a Ray cluster, so installing an old Ray would prove nothing.
    # The encoders' lower bounds are the versions of `make test`, and need newer libraries than our own lowest.
    extras = [] if options.quick else [extra for extra in USER_EXTRAS if extra not in ("ray", "encoders")]
    pins = [lowest_pin(requirement) for requirement in declared_requirements(extras)]
    print("Lowest versions:", *pins, flush=True)
    with tempfile.TemporaryDirectory(prefix="low") as name:
        folder = Path(name)
        borrowed = [Path(entry) for entry in sys.path if Path(entry).name == "site-packages"]
        installation = create_environment(folder / "venv", borrowed)
        wheel = build_wheel(folder)
        # Without --ignore-installed, pip would take the checkout's metadata for an installation of this wheel.
        installation.pip_install("--no-index", "--no-deps", "--ignore-installed", wheel)
        installation.pip_install("--only-binary", ":all:", *pins)
        command = [installation.python, "-P", "-m", "pytest", "-q", f"--basetemp={folder / 't'}", *tests]
        return subprocess.run(command, cwd=ROOT, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
