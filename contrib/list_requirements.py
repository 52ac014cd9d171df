"""Print the requirements of one variant of bflnode, for the image and the offline bundle.

pip only warns about an unknown extra, and cannot install extras without the package's other dependencies.
"""

import argparse
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
DEVELOPMENT_EXTRAS = ("dev", "fuzz", "test")
TORCH_EXTRAS = ("encoders", "onnx")


def list_requirements(extras: str, *, validator_only: bool) -> list[str]:
    """The direct requirements, with those of the comma-separated `extras`.

    Raises:
        ValueError: an extra is unknown, or needs torch in the variant without it.
    """
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    known = {name: lines for name, lines in project["optional-dependencies"].items() if name not in DEVELOPMENT_EXTRAS}
    requirements = list(project["dependencies"])
    if validator_only:
        lines = (ROOT / "requirements-validator.txt").read_text(encoding="utf-8").splitlines()
        requirements = [line for line in lines if line and not line.startswith("#")]
    for name in extras.replace(",", " ").split():
        if name not in known:
            raise ValueError(f"unknown extra {name!r}: choose from {', '.join(known)}")
        if validator_only and name in TORCH_EXTRAS:
            raise ValueError(f"the extra {name!r} needs torch: omit it, or build without VALIDATOR_ONLY")
        requirements += known[name]
    return requirements


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Print the requirements of one variant of bflnode.")
    parser.add_argument("--extras", default="", metavar="NAME,NAME", help="optional features, such as dicom,stats")
    parser.add_argument("--validator-only", action="store_true", help="omit torch, torchvision and scikit-learn")
    options = parser.parse_args()
    try:
        print("\n".join(list_requirements(options.extras, validator_only=options.validator_only)))
    except ValueError as error:
        parser.error(str(error))
