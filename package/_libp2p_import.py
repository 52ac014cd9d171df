"""Prepares the import of libp2p, which fails on a machine without a name server, whichever module imports it first.

An import hook costs nothing until then, whereas the preparation itself would slow down every command.
"""

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType

LIBRARY = "libp2p"


def install() -> None:
    """Prepare libp2p before its import, or now if the program has imported it already."""
    if LIBRARY in sys.modules:
        _prepare()
    else:
        sys.meta_path.insert(0, _Finder())


def _prepare() -> None:
    from bflnode.node.p2p.transport.name_servers import allow_missing_name_server

    allow_missing_name_server()


class _Finder:
    def find_spec(self, name: str, path: Sequence[str] | None = None, _target: object = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name == LIBRARY else None
        if spec is not None and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _Loader(name, spec.loader.path)
        return spec


class _Loader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        _prepare()
        super().exec_module(module)
