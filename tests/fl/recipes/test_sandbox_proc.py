"""The sandbox where a part of /proc is covered, as in a container with an Nvidia GPU."""

import json
import subprocess
import sys

import pytest

from tests.contrib.test_recipe_sandbox import skip_without_bubblewrap

pytestmark = pytest.mark.slow

NODE = """
import os, subprocess, sys, time
from pathlib import Path
from bflnode.fl.recipes.installation import Sandbox
from bflnode.fl.recipes.sandbox import sandboxed_python

work = Path.cwd()
command = sandboxed_python(Sandbox(), sys.executable, {}, work=work, state=work, data=None, has_gpu=False)
recipe = subprocess.Popen([*command, "recipe.py", str(os.getpid())], env={}, stdin=subprocess.PIPE, text=True)
while recipe.poll() is None and not Path("started").exists():
    time.sleep(0.01)
later = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
recipe.communicate(str(later.pid))
later.communicate()
sys.exit(recipe.returncode)
"""

RECIPE = """
import json, os, sys, threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

def can_signal(process):
    try:
        os.kill(int(process), 0)
    except OSError:
        return False
    return True

Path("started").touch()
others = [sys.argv[1], input()]
parts = ("cmdline", "environ", "root", "fd", "mem", "status")
name_thread = lambda: Path(f"/proc/self/task/{threading.get_native_id()}/comm").write_text("cuda")
print(json.dumps({
    "processes": [name for name in os.listdir("/proc/self/..") if name.isdigit()],
    "reached": [part for other in others for part in parts if os.path.lexists(f"/proc/{other}/{part}")],
    "signalled": [other for other in others if can_signal(other)],
    "program": os.path.samefile("/proc/self/exe", sys.executable),
    "thread": ThreadPoolExecutor().submit(name_thread).result(),
    "driver": Path("/proc/driver/params").read_text(),
}))
"""


def test_a_recipe_sees_itself_and_the_driver_but_neither_the_node_nor_a_later_process(tmp_path):
    skip_without_bubblewrap()
    (tmp_path / "recipe.py").write_text(RECIPE)
    cover = 'mount -t tmpfs tmpfs /proc/driver && printf gpu > /proc/driver/params && exec "$@"'
    container = ["unshare", "--user", "--map-root-user", "--mount", "sh", "-c", cover, "container"]
    printed = subprocess.check_output([*container, sys.executable, "-c", NODE], cwd=tmp_path, timeout=120)
    assert json.loads(printed) == {
        "processes": ["1"],
        "reached": [],
        "signalled": [],
        "program": True,
        "thread": 4,
        "driver": "gpu",
    }
