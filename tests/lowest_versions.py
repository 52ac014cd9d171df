"""Test the wheel with every direct dependency at exactly its declared lower bound: `make test-lowest`.

torch and torchvision take 7 GB, so they have a run of their own: `make test-lowest-torch`. PyTorch
Geometric needs an earlier torch than the pinned one, and gets the same kind of environment: `make test-geometric`.
"""

import argparse
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from packaging.requirements import Requirement

from tests.installation import ROOT, USER_EXTRAS, build_wheel, create_environment, declared_requirements

QUICK_TESTS = (
    "e2e/test_wheel.py",
    "consensus/codec/test_encoding.py",
    "fl/tables/readers/test_reading.py",
    "fl/tables/readers/test_regular_text.py",
    "fl/images/test_file.py",
    "fl/tensors/test_weights.py",
    "node/config/test_settings.py",
    "node/cli/console/test_options.py",
    "node/cli/console/test_output.py",
)
"""A real network, which uses most dependencies, and fast tests of file formats and error messages."""

FURTHER_TESTS = (
    "consensus/rounds/clustering/test_spectral.py",
    "fl/tables/values/test_table.py",
    "fl/loaders/test_datasets.py",
    "fl/images/test_folder.py",
    "fl/test_own_pictures.py",
    "fl/serving/export/test_graphs.py",
    "node/experiments/test_file.py",
    "node/experiments/test_report.py",
    "node/p2p/transport/test_secure_channel.py",
    "node/dashboard",
    "node/rpc/test_access.py",
    "node/rpc/test_server.py",
    "node/cli/test_root.py",
    "node/config/test_edited_files.py",
    "node/tasks/test_publish.py",
    "node/keys/test_keystore.py",
    "node/cli/console/test_event_files.py",
    "node/cli/datasets/test_tables.py",
)
"""The other tests of code that calls a dependency or an extra directly."""

TORCH_PACKAGES = ("torch", "torchvision")

TORCH_TESTS = (
    "e2e/test_wheel.py",
    "fl/encoders/test_encoding.py",
    "fl/models/test_architectures.py",
    "fl/train/test_batch_norm.py",
    "fl/simulation/test_client_round.py",
    "fl/dp/test_clipping.py",
    "fl/aggregate/test_coalitions.py",
    "fl/support/test_dependencies.py",
    "fl/train/test_fitting.py",
    "fl/models/test_networks.py",
    "fl/train/test_optimisers.py",
    "fl/dp/test_dp_sgd.py",
    "fl/aggregate/test_paa_prototypes.py",
    "fl/test_torch_setup.py",
    "fl/serving/export/test_graphs.py",
    "fl/train/test_local.py",
    "node/cli/training/test_predictions.py",
)
"""A real network, training, the values that validators recompute, encoders, and export to ONNX and `torch.export`."""

GEOMETRIC_PINS = ("torch==2.15.0", "torch-geometric==2.8.1")
"""PyTorch Geometric 2.8 cannot be imported with torch 2.16."""

GEOMETRIC_TESTS = (
    "platforms/check_geometric.py",
    "e2e/plain_fedavg",
    "fl/train/test_own_contract.py::test_other_models_learn_and_report_no_accuracy[scripted]",
)
"""Graphs in one process and on real nodes, and a TorchScript module, which torch 2.16 can no longer make."""


def lowest_pin(requirement: Requirement) -> str:
    """Turn `click>=8.2,<9` into `click==8.2`."""
    bounds = [clause.version for clause in requirement.specifier if clause.operator in (">=", "==")]
    if len(bounds) != 1:
        raise ValueError(f"{requirement} needs exactly one lower bound: declare it with >= in pyproject.toml")
    return f"{requirement.name}=={bounds[0]}"


def lowest_pins(*, is_quick: bool, is_torch: bool) -> list[str]:
    """The pins of one run: either torch and torchvision, or the other requirements."""
    # No selected test starts a Ray cluster, so installing an old Ray would prove nothing.
    # The encoders' lower bounds are the versions of `make test`, and need newer libraries than our own lowest.
    extras = [] if is_quick else [extra for extra in USER_EXTRAS if extra not in ("ray", "encoders")]
    return [lowest_pin(one) for one in declared_requirements(extras) if (one.name in TORCH_PACKAGES) == is_torch]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.lowest_versions", description=__doc__)
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--quick", action="store_true", help="leave the extras as they are and run fewer tests")
    mode.add_argument("--torch", action="store_true", help="lower only torch and torchvision, and run their tests")
    mode.add_argument("--geometric", action="store_true", help="test PyTorch Geometric with the torch that it needs")
    parser.add_argument("tests", nargs="*", help="test files to run instead of the default selection")
    options = parser.parse_args()
    selection = TORCH_TESTS if options.torch else QUICK_TESTS + (() if options.quick else FURTHER_TESTS)
    pins = lowest_pins(is_quick=options.quick, is_torch=options.torch)
    if options.geometric:
        selection = GEOMETRIC_TESTS
        pins = list(GEOMETRIC_PINS)
        os.environ["FEDAVG_CASES"] = "graph-network"
    tests = options.tests or [f"tests/{name}" for name in selection]
    print("Versions:", *pins, flush=True)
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
