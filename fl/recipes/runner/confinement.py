"""Lets a process change files in one folder only, with Linux's Landlock, which needs no privileges.

This prevents accidents, such as a checkpoint that is saved during a test. It is no defence against malicious code.
"""

import ctypes
import os
import struct
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

MIN_ABI = 3
"""Linux 6.2. Earlier versions of Landlock cannot forbid truncating a file."""

TCP_ABI = 4
"""Linux 6.7, which can also forbid connections, such as the upload of a checkpoint."""

_CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = 444, 445, 446
_GET_VERSION = _PATH_BENEATH = 1
_SET_NO_NEW_PRIVS = 38
_WRITE_FILE = _CONNECT_TCP = 1 << 1
_ALL_CHANGES = _WRITE_FILE | sum(1 << bit for bit in range(4, 15))  # from REMOVE_DIR to TRUNCATE


def landlock_abi() -> int:
    """The kernel's version of Landlock; 0 if it is absent or switched off."""
    try:
        return _libc("syscall", _CREATE_RULESET, 0, 0, _GET_VERSION)
    except OSError:
        return 0


def confine(folder: Path) -> None:
    """Forbid this thread, and all threads and processes that it starts, to write elsewhere; raises `OSError`."""
    handled = struct.pack("=QQ", _ALL_CHANGES, _CONNECT_TCP if landlock_abi() >= TCP_ABI else 0)
    with ExitStack() as opened:
        ruleset = _libc("syscall", _CREATE_RULESET, handled, len(handled), 0)
        opened.callback(os.close, ruleset)
        for path, rights in ((folder, _ALL_CHANGES), (Path(os.devnull), _WRITE_FILE)):
            descriptor = os.open(path, os.O_PATH)
            opened.callback(os.close, descriptor)
            _libc("syscall", _ADD_RULE, ruleset, _PATH_BENEATH, struct.pack("=Qi", rights, descriptor), 0)
        _libc("prctl", _SET_NO_NEW_PRIVS, 1, 0, 0, 0)
        _libc("syscall", _RESTRICT_SELF, ruleset, 0)


@contextmanager
def diverted_writes(folder: Path) -> Iterator[None]:
    """Send the usual kinds of forbidden write to the folder, so that confined code goes on instead of failing."""
    real_open, real_mkdir = open, os.mkdir

    def is_outside(path: Any) -> bool:
        return isinstance(path, str | os.PathLike) and not Path(path).resolve().is_relative_to(folder)

    def diverted(path: Any) -> Any:
        return folder / f"diverted-{Path(path).name}" if is_outside(path) else path

    def open_file(file: Any, mode: str = "r", *arguments: Any, **options: Any) -> Any:
        return real_open(file if "r" in mode else diverted(file), mode, *arguments, **options)

    def mkdir(path: Any, *arguments: Any, **options: Any) -> None:
        if not is_outside(path):
            real_mkdir(path, *arguments, **options)

    replacements: dict[str, Any] = {"builtins.open": open_file, "io.open": open_file, "os.mkdir": mkdir}
    if "torch" in sys.modules:  # which opens files in C++
        save = sys.modules["torch"].save
        replacements["torch.save"] = lambda obj, f, *more, **options: save(obj, diverted(f), *more, **options)
    with ExitStack() as patches:
        for target, replacement in replacements.items():
            patches.enter_context(patch(target, replacement))
        yield


def _libc(function: str, *arguments: int | bytes) -> int:
    values = (ctypes.c_long(one) if isinstance(one, int) else one for one in arguments)
    result: int = getattr(ctypes.CDLL(None, use_errno=True), function)(*values)
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
