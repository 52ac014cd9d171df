"""Running the external tools of the deployment checks."""

import os
import random
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest

from tests.waiting import DEADLINE_S, eventually

ROOT = Path(__file__).parents[2]
CONTRIB = ROOT / "contrib"
RPC_URL = "http://127.0.0.1:26657"
PASSPHRASE = "correct horse battery staple"
BUILD_TIMEOUT_S = 3600

PYTHON_PREFIX = Path("/opt/bflnode-tools/conda-python3.15")
"""From `.ci/install-tools test`. Debian 12's Python is too old, and this one brings its libraries into a container."""
PYTHON = str(PYTHON_PREFIX / "bin/python3.15")

FOUND = """
bflnode data schema "$1" --target outcome -o schema.toml
bflnode found --draft=schema.toml --founders north | sed -E 's/^# rounds = .*/rounds = 3/' > network.toml
bflnode init --network network.toml --name north --data "$@"
bflnode found network.toml "$BFLNODE_HOME/north.member" -o genesis.json
bflnode join genesis.json --yes
"""
"""A script that founds a network of one node; its task needs no torch. Arguments: a table, and options of `init`."""

RESULT = ("bflnode", "task", "result", "0", "--wait", "--force", "-o", "/tmp/model.safetensors")


def write_table(folder: Path) -> Path:
    """Write 400 made-up patients that every user can read."""
    generator = random.Random(0)
    rows = [(generator.randrange(20, 90), generator.randrange(50, 120)) for _ in range(400)]
    lines = [f"{age},{weight},{'ill' if age + generator.gauss(0, 10) > 55 else 'well'}\n" for age, weight in rows]
    folder.mkdir(exist_ok=True)
    folder.chmod(0o755)
    (table := folder / "patients.csv").write_text("age,weight,outcome\n" + "".join(lines))
    table.chmod(0o644)
    return table


def require(*programs: str) -> None:
    """Skip without root or one of the programs."""
    if missing := [program for program in programs if shutil.which(program) is None]:
        pytest.skip(f"not installed: {', '.join(missing)} (see docs/internals/testing.md#deployment-checks)")
    if os.geteuid():
        pytest.skip("this check needs root, for namespaces and file owners")


def attempt(*command, **options) -> subprocess.CompletedProcess[str]:
    options = {"input": "", "timeout": DEADLINE_S} | options
    words = [str(word) for word in command]
    return subprocess.run(words, capture_output=True, text=True, check=False, **options)


def run(*command, **options) -> str:
    """The output of a command that must succeed."""
    done = attempt(*command, **options)
    assert done.returncode == 0, f"{done.args}\n{done.stdout[-4000:]}\n{done.stderr[-4000:]}"
    return done.stdout


@contextmanager
def running(command, log: Path, **options) -> Iterator[subprocess.Popen]:
    """A background process. Its log is printed at the end, so pytest shows it for a failure."""
    with log.open("w") as file:
        words = [str(word) for word in command]
        process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=file, stderr=file, **options)
    try:
        yield process
    finally:
        process.terminate()
        try:
            process.wait(90)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        print(f"--- {log.name}\n{log.read_text(errors='replace')[-5000:]}")


def wait_for_url(url: str, process: subprocess.Popen, **options) -> httpx.Response:
    """The first response with status 200, from a server that must keep running."""

    def respond():
        assert process.poll() is None, f"the process ended before {url} answered"
        try:
            response = httpx.get(url, trust_env=False, timeout=60, **options)
        except httpx.TransportError:
            return None
        return response if response.status_code == 200 else None

    return eventually(f"{url} answers", respond, interval_s=0.5)


def check_dashboard(home: Path) -> None:
    """Request the first page and all that it links to: an installation may lack templates or static files."""
    assert httpx.get(RPC_URL, trust_env=False, timeout=60).status_code == 401
    headers = {"Authorization": f"Bearer {(home / 'run/rpc.token').read_text().strip()}"}
    with httpx.Client(base_url=RPC_URL, headers=headers, trust_env=False, timeout=60, follow_redirects=True) as client:
        links = set(re.findall(r'(?:href|src)="([^"#:]+)"', client.get("/").raise_for_status().text))
        assert len(links) > 6
        statuses = {link: client.get(link).status_code for link in links if "steward" not in link}
    assert statuses == dict.fromkeys(statuses, 200)
