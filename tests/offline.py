"""Runs a command as on an offline machine: with only loopback, and with an empty /etc/resolv.conf."""

import subprocess
from functools import cache

from tests.program_server import MOUNTS_VARIABLE

SET_UP = 'PATH="$PATH:/usr/sbin:/sbin" ip link set lo up && mount --bind /dev/null /etc/resolv.conf && exec "$@"'


@cache
def offline() -> tuple[str, ...]:
    """The words to put before a command; none if this machine permits no namespaces.

    A program of `ready_python` runs offline too, but its imports were done online. Only a real Python tests those.
    A node outside a testnet gets its workers from the tests' launcher, which is online.
    """
    namespaces = ("unshare", "--map-root-user", "--mount", "--net", "--")
    words = ("env", f"{MOUNTS_VARIABLE}=1", *namespaces, "sh", "-c", SET_UP, "sh")
    return () if subprocess.run([*words, "true"], capture_output=True, check=False).returncode else words
