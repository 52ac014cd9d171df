"""Places for Unix-domain sockets, which some disks cannot hold, such as exFAT.

A launcher's socket is in its folder. On such a disk it is among the temporary files, and the folder's
`launcher.address` names it.
"""

import json
import os
import secrets
import socket
import tempfile
from contextlib import suppress
from pathlib import Path

from bflnode.fl.support.text_file import parse_json

from .process_messages import MAX_SOCKET_PATH_BYTES

LAUNCHER_SOCKET, ADDRESS_FILE = "launcher.sock", "launcher.address"


def takes_sockets(folder: Path) -> bool:
    """False if the folder's disk refuses a socket. A path that is too long is left for the caller to report."""
    path = folder / f".{secrets.token_hex(5)}"  # no longer than the name of any socket of ours
    if len(os.fsencode(path)) > MAX_SOCKET_PATH_BYTES:
        return True
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
            probe.bind(os.fspath(path))
    except OSError:
        return False
    finally:
        with suppress(OSError):
            path.unlink()
    return True


def launcher_socket(folder: Path) -> Path:
    """The socket of the launcher that may be running in a folder."""
    folder = folder.resolve()
    with suppress(OSError, ValueError, KeyError, TypeError):
        address = parse_json((folder / ADDRESS_FILE).read_bytes())
        path = Path(address["socket"])
        # A copy of the folder must not reach the original's launcher, nor anybody a socket of another user.
        if address["folder"] == str(folder) and path.lstat().st_uid == os.geteuid():
            return path
    return folder / LAUNCHER_SOCKET


def new_launcher_socket(folder: Path) -> Path:
    """The socket for a launcher that is about to start in a folder; raises `OSError`."""
    folder = folder.resolve()
    if (path := launcher_socket(folder)).parent != folder or takes_sockets(folder):
        return path
    path = Path(tempfile.gettempdir(), f"bflnode-{secrets.token_hex(8)}.sock")
    (folder / ADDRESS_FILE).write_text(json.dumps({"folder": str(folder), "socket": str(path)}), encoding="utf-8")
    return path
