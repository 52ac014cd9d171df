"""Build the wheel and install it in a virtual environment outside the checkout.

Dependencies are borrowed from the running environment, because torch alone is several gigabytes. They are reached
through a `.pth` file. Python does not process further `.pth` files in a folder added that way, so the import hook of
the editable checkout is never loaded.
"""

import os
import subprocess
import sys
import sysconfig
import tomllib
from collections.abc import Iterable
from dataclasses import dataclass
from importlib.metadata import distribution
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.waiting import DEADLINE_S

ROOT = Path(__file__).parent.parent
PACKAGES = ("node", "consensus", "fl", "storage")
VALIDATOR_FILE = "requirements-validator.txt"
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
USER_EXTRAS = tuple(
    name for name in PYPROJECT["project"]["optional-dependencies"] if name not in ("dev", "test", "fuzz")
)


def declared_requirements(extras: Iterable[str] = ()) -> list[Requirement]:
    """The runtime requirements in pyproject.toml, and those of the given extras."""
    project = PYPROJECT["project"]
    optional = [line for extra in extras for line in project["optional-dependencies"][extra]]
    return [Requirement(line) for line in (*project["dependencies"], *optional)]


def validator_requirements() -> list[Requirement]:
    """The requirements of an installation without torch."""
    lines = (ROOT / VALIDATOR_FILE).read_text(encoding="utf-8").splitlines()
    return [Requirement(line) for line in lines if not line.startswith("#")]


def small_requirements() -> list[Requirement]:
    """The requirements of `make install-small`."""
    return [*validator_requirements(), Requirement("scikit-learn")]


@dataclass(frozen=True, slots=True)
class Installation:
    """A virtual environment for the wheel."""

    prefix: Path

    @property
    def python(self) -> Path:
        return self.prefix / "bin" / "python"

    @property
    def bflnode(self) -> Path:
        return self.prefix / "bin" / "bflnode"

    @property
    def site_packages(self) -> Path:
        return Path(sysconfig.get_path("purelib", "venv", {"base": str(self.prefix)}))

    def environment(self) -> dict[str, str]:
        """Variables with this `bflnode` and `python` first on PATH, and no way to the checkout or its fork server."""
        kept = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "BFLNODE_"))}
        return {**kept, "PATH": f"{self.prefix / 'bin'}{os.pathsep}{os.environ['PATH']}"}

    def run(self, *command: object, cwd: Path | None = None, exit_code: int = 0) -> subprocess.CompletedProcess[str]:
        """Run a command, such as `run("bflnode", "status")`, and check its exit code."""
        result = subprocess.run(
            [str(word) for word in command],
            cwd=cwd or self.prefix,
            env=self.environment(),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
            check=False,
        )
        assert result.returncode == exit_code, f"{command} exited {result.returncode}:\n{result.stdout}{result.stderr}"
        return result

    def pip_install(self, *arguments: object) -> None:
        """Install into this environment. pip leaves borrowed packages alone, since they are outside the prefix."""
        self.run(sys.executable, "-m", "pip", "--python", self.python, "install", "--no-compile", *arguments)


def build_wheel(folder: Path) -> Path:
    """Build the checkout's wheel in a folder, with the installed setuptools and without a download."""
    source = folder / "source"
    source.mkdir()
    for name in (*PACKAGES, "package", "constraints.txt", VALIDATOR_FILE, "pyproject.toml", "README.md"):
        (source / name).symlink_to(ROOT / name)
    code = f"from setuptools.build_meta import build_wheel; build_wheel({str(folder)!r})"
    result = subprocess.run([sys.executable, "-c", code], cwd=source, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return next(folder.glob("*.whl"))


def create_environment(prefix: Path, borrowed: Iterable[Path], python: str = sys.executable) -> Installation:
    """Create an empty virtual environment that also imports from the borrowed folders."""
    subprocess.run([python, "-m", "venv", "--without-pip", prefix], check=True)
    installation = Installation(prefix)
    (installation.site_packages / "borrowed.pth").write_text("".join(f"{folder}\n" for folder in borrowed))
    return installation


def install_wheel(wheel: Path, folder: Path, requirements: Iterable[Requirement] = ()) -> Installation:
    """Install a wheel with only the given requirements; by default those of `pip install .`, without extras."""
    links = folder / "dependencies"
    links.mkdir()
    for name, target in _dependency_paths(list(requirements) or declared_requirements()).items():
        (links / name).symlink_to(target)
    installation = create_environment(folder / "venv", [links])
    installation.pip_install("--no-index", "--no-deps", wheel)
    return installation


def _dependency_paths(requirements: Iterable[Requirement]) -> dict[str, Path]:
    """The top-level files and folders of the requirements and of their transitive dependencies, by name."""
    paths, seen, pending = {}, set(), list(requirements)
    while pending:
        requirement = pending.pop()
        key = (canonicalize_name(requirement.name), frozenset(requirement.extras))
        if key in seen:
            continue
        seen.add(key)
        installed = distribution(requirement.name)
        for name in {file.parts[0] for file in installed.files} - {"..", "__pycache__"}:
            paths[name] = Path(installed.locate_file(name))
        pending += [
            needed
            for needed in map(Requirement, installed.requires or ())
            if not needed.marker or any(needed.marker.evaluate({"extra": extra}) for extra in ("", *requirement.extras))
        ]
    return paths
