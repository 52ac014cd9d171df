"""A disk fault at one path. Root ignores permissions, so the system calls are made to fail."""

import errno
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest


@contextmanager
def failing_disk(place: Path) -> Iterator[None]:
    """Make each `stat` and listing of a path raise an I/O error."""

    def failing(call: Callable[..., Any]) -> Callable[..., Any]:
        def checked(path: Any = ".", **options: Any) -> Any:
            if isinstance(path, str | Path) and Path(path).absolute() == place.absolute():
                raise OSError(errno.EIO, os.strerror(errno.EIO), str(path))
            return call(path, **options)

        return checked

    with pytest.MonkeyPatch.context() as patch:
        for name in "stat", "listdir", "scandir":
            patch.setattr(os, name, failing(getattr(os, name)))
        yield
