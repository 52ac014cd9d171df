"""Runs the scenario in `http_proxy` in a network namespace."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.partitions.http_proxy import PASSWORD
from tests.partitions.namespaces import NotPermitted, require_permission, unshare_command
from tests.ready_python import ready_python
from tests.waiting import DEADLINE_S


@pytest.mark.skipif(shutil.which("tinyproxy") is None, reason="tinyproxy is not installed")
def test_a_site_behind_tinyproxy_votes_and_fetches_models(tmp_path: Path) -> None:
    try:
        require_permission()
    except NotPermitted as error:
        pytest.skip(str(error))
    environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("proxy")}

    finished = subprocess.run(
        unshare_command([str(ready_python()), "-m", "tests.partitions.http_proxy", str(tmp_path)]),
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
        env={**environment, "PYTHONPATH": str(Path(__file__).parents[2])},
    )

    assert finished.returncode == 0, finished.stderr
    assert "peers are dialled through the proxy" in finished.stderr
    assert PASSWORD not in finished.stderr
