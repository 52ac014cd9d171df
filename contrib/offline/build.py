"""Build an offline bundle: all wheels, their hashes, an installer and a CycloneDX software bill of materials (SBOM).

The bundle fits the Python version and the processor architecture of the interpreter that runs this script.
"""

import argparse
import hashlib
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SOURCE_FILES = ("pyproject.toml", "README.md", "constraints.txt", "requirements-validator.txt")
SOURCE_FOLDERS = ("package", "consensus", "fl", "node", "storage")
SHIPPED_FOLDERS = (
    "contrib/systemd",
    "contrib/recipes",
    "contrib/nginx",
    "contrib/prometheus",
    "contrib/grafana",
    "docs",
)
SBOM_TOOL = "cyclonedx-bom==9.0.2"
SBOM_FILE = "sbom.cdx.json"
PYTHON_VERSION = "{}.{}".format(*sys.version_info)


class BundleError(Exception):
    """A bundle cannot be built; the message gives the cause."""


@dataclass(frozen=True, slots=True)
class Wheel:
    """One package of the bundle."""

    name: str
    version: str
    sha256: str


def canonical_name(name: str) -> str:
    """A package's name as PEP 503 normalises it."""
    return re.sub(r"[-_.]+", "-", name).lower()


def sha256(path: Path) -> str:
    """The hexadecimal hash of a file."""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def run(step: str, *command: str | Path) -> None:
    """Announce a step and run its command, whose errors go to the terminal."""
    print(f"{step} ...", file=sys.stderr, flush=True)
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    if subprocess.run(command, env=environment | {"PYTHON": sys.executable}, check=False).returncode:
        raise BundleError(f"{step.lower()} failed: see the message above")


def write_requirements(options: argparse.Namespace, file: Path) -> None:
    """Write the direct requirements of the chosen variant."""
    variant = ["--extras", options.extras, *(["--validator-only"] if options.validator_only else [])]
    command = [sys.executable, str(ROOT / "contrib/list_requirements.py"), *variant]
    listed = subprocess.run(command, capture_output=True, text=True, check=False)
    if listed.returncode:
        raise BundleError(listed.stderr.rpartition("error: ")[2].strip())
    file.write_text(listed.stdout, encoding="utf-8")


def collect_wheels(work: Path, folder: Path, torch_index: str) -> list[Wheel]:
    """Download or compile the pinned dependencies into `folder`, and build bflnode's own wheel."""
    source = work / "source"  # in the checkout, setuptools would also pack stale files of an earlier build
    for name in SOURCE_FOLDERS:
        shutil.copytree(ROOT / name, source / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in SOURCE_FILES:
        shutil.copy(ROOT / name, source)
    pip, constraints = (work / "tools/bin/pip", "--quiet", "--disable-pip-version-check"), ROOT / "constraints.txt"
    wanted: list[str | Path] = ["--constraint", constraints, "--requirement", work / "requirements.in"]
    if torch_index:
        pins = re.findall(r"(?m)^torch(?:vision)?==\S+", constraints.read_text(encoding="utf-8"))
        from_index = ("--no-deps", "--index-url", torch_index, "--dest", work / "torch")
        run("Downloading PyTorch", *pip, "download", *from_index, *pins)
        wanted += sorted((work / "torch").iterdir())
    run("Collecting the dependencies", *pip, "wheel", "--use-pep517", "--wheel-dir", folder, *wanted)
    run("Building bflnode", *pip, "wheel", "--wheel-dir", folder, "--no-deps", source)
    files = sorted(folder.iterdir())
    return [Wheel(canonical_name(file.name.split("-")[0]), file.name.split("-")[1], sha256(file)) for file in files]


def write_checksums(bundle: Path) -> None:
    """Write SHA256SUMS for all other files."""
    files = sorted(file for file in bundle.rglob("*") if file.is_file() and file.name != "SHA256SUMS")
    lines = [f"{sha256(file)}  {file.relative_to(bundle)}\n" for file in files]
    (bundle / "SHA256SUMS").write_text("".join(lines), encoding="utf-8")


def write_sbom(work: Path, bundle: Path, wheels: list[Wheel]) -> None:
    """Describe a trial installation, for licences and the dependency graph, and add the hash of each wheel."""
    trial, file = work / "trial", bundle / SBOM_FILE
    run("Installing the bundle as a trial", bundle / "install", trial, "--no-compile")
    bundled = {wheel.name: wheel for wheel in wheels}
    if seeded := [name for name in ("setuptools", "pip") if name not in bundled]:  # these come from the host's Python
        run("Removing the installer", trial / "bin/python", "-m", "pip", "-qq", "uninstall", "--yes", *seeded)
    tool = (work / "tools/bin/cyclonedx-py", "environment", "--spec-version", "1.6", "--output-reproducible")
    run("Writing the SBOM", *tool, "--pyproject", ROOT / "pyproject.toml", "--output-file", file, trial)
    sbom = json.loads(file.read_text(encoding="utf-8"))
    components = {canonical_name(one["name"]): one for one in (sbom["metadata"]["component"], *sbom["components"])}
    if differing := sorted(components.keys() ^ bundled.keys()):
        raise BundleError(f"the SBOM and the wheels differ in {', '.join(differing)}")
    for name, component in components.items():
        component["hashes"] = [{"alg": "SHA-256", "content": bundled[name].sha256}]
    file.write_text(json.dumps(sbom, indent=2) + "\n", encoding="utf-8")


def _owned_by_root(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    entry.uid, entry.gid, entry.uname, entry.gname = 0, 0, "root", "root"
    entry.mode = 0o755 if entry.mode & 0o100 else 0o644
    return entry


def build(options: argparse.Namespace, work: Path) -> Path:
    """Build the bundle in `work`, and return the archive in the output folder."""
    bundle = work / "bundle"
    write_requirements(options, work / "requirements.in")
    run("Creating the build environment", sys.executable, "-m", "venv", work / "tools")
    run("Installing the SBOM tool", work / "tools/bin/pip", "--disable-pip-version-check", "install", "-q", SBOM_TOOL)
    wheels = collect_wheels(work, bundle / "wheels", options.torch_index)
    pins = [f"{wheel.name}=={wheel.version} --hash=sha256:{wheel.sha256}\n" for wheel in wheels]
    (bundle / "requirements.txt").write_text("".join(pins), encoding="utf-8")
    (bundle / "platform.txt").write_text(f"Python {PYTHON_VERSION} on {platform.machine()}\n", encoding="utf-8")
    shutil.copy(ROOT / "contrib/offline/install", bundle)
    for name in SHIPPED_FOLDERS:
        shutil.copytree(ROOT / name, bundle / name, ignore=shutil.ignore_patterns("__pycache__", "tools"))
    write_checksums(bundle)
    write_sbom(work, bundle, wheels)
    write_checksums(bundle)

    version = next(wheel.version for wheel in wheels if wheel.name == "bflnode")
    variant = ["validator"] if options.validator_only else ["cpu"] if options.torch_index else []
    variant += sorted(options.extras.replace(",", " ").split())
    name = "-".join(["bflnode", version, *variant, f"py{PYTHON_VERSION}", platform.machine()])
    archive = options.output / f"{name}.tar"  # wheels are compressed already
    with tarfile.open(work / archive.name, "w") as tar:
        tar.add(bundle, name, filter=_owned_by_root)
    (work / archive.name).replace(archive)
    shutil.copy(bundle / SBOM_FILE, options.output / f"{name}.cdx.json")
    (options.output / f"{archive.name}.sha256").write_text(f"{sha256(archive)}  {archive.name}\n", encoding="utf-8")
    return archive


def main() -> None:
    """Build the bundle that the command line describes, and print its path."""
    parser = argparse.ArgumentParser(description=__doc__, epilog="Example: %(prog)s --extras dicom --validator-only")
    parser.add_argument("--extras", default="", metavar="NAME,NAME", help="optional features, such as dicom,stats")
    torch = parser.add_mutually_exclusive_group()
    torch.add_argument("--validator-only", action="store_true", help="omit torch, torchvision and scikit-learn")
    torch.add_argument("--torch-index", default="", metavar="URL", help="the index of PyTorch's CPU builds")
    parser.add_argument("--output", type=Path, default=ROOT / "dist", metavar="FOLDER", help="default: dist")
    options = parser.parse_args()
    try:
        options.output.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix=".bundle-", dir=options.output) as work:  # /tmp may be too small
            print(build(options, Path(work).resolve()))
    except (BundleError, OSError) as error:
        sys.exit(f"bflnode: cannot build the bundle: {error}")
    except KeyboardInterrupt:
        sys.exit(130)


if __name__ == "__main__":
    main()
