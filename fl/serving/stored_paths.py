"""Lets stored files import names from the modules that had them when the files were written.

Two kinds of file name internal modules: a model that `torch.save` has pickled, and a recipe that a notebook has
written, which is pinned by its hash. Python imports the root package before any module in it, so the root installs the
finder for every process that has bflnode: a user's `torch.load`, and a recipe's process in or outside the sandbox.

Only the listed names are served. `tests/compat/test_stored_paths.py` names the entries that a renaming needs.
"""

import sys
from collections.abc import Sequence
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType

MOVED: dict[str, dict[str, str]] = {
    "fl.loaded_model": {"LoadedModel": "fl.serving.loaded_model"},
    "fl.manifest": dict.fromkeys(("EncoderSpec", "Preprocessing"), "fl.data.manifest"),
    "fl.methods._bfln": {"Bfln": "fl.methods.bfln"},
    "fl.methods._mechanism": {"Mechanism": "fl.methods.mechanism"},
    "fl.methods._wang": {"Wang": "fl.methods.wang"},
    "fl.methods.method": {
        "Gathered": "fl.methods.method:AggregationInput",
        "Given": "fl.methods.method:AggregationResult",
        "Local": "fl.methods.method:ClientContext",
        "Sent": "fl.methods.method:ClientUpdate",
    },
    "fl.models._gam": dict.fromkeys(("Column", "Gam", "Pair", "gam_outputs"), "fl.models.gam"),
    "fl.networks": dict.fromkeys(("Classifier", "CnnRepresentation", "MlpRepresentation"), "fl.models.networks"),
    "fl.serving._model_base": {"ModelBase": "fl.serving.model_base"},
    "fl.sums.analyses": {},
    "fl.sums.analyses.regressions": {},
    "fl.sums.analyses.regressions.inference": {"InferenceError": "fl.analyses.regressions.inference"},
    "fl.support.labelled": dict.fromkeys(("Frame", "Series"), "studies"),
    "fl.tables.columns": dict.fromkeys(("CategoryColumn", "NumberColumn", "TargetClass"), "fl.tables.schemas.columns"),
    "fl.tables.schema": {"Schema": "fl.tables.schemas.schema"},
    "fl.train.local": dict.fromkeys(("learn", "learning"), "fl.train.site_round"),
    "node.reports.result_table": {"ResultTable": "node.support.result_table"},
    "node.reports.statement": {"Statement": "node.api.statement"},
}
"""By stored module and name, the present `module`, or `module:name` after a renaming. All are below `bflnode`.

A package that no longer exists needs an entry too, which may be empty.
"""


def install() -> None:
    """Put the finder first, because a listed module may still exist with other names."""
    sys.meta_path.insert(0, _Finder())


class _Finder:
    def find_spec(self, name: str, path: Sequence[str] | None = None, _target: object = None) -> ModuleSpec | None:
        if not name.startswith("bflnode.") or name.removeprefix("bflnode.") not in MOVED:
            return None
        spec = PathFinder.find_spec(name, path)
        if spec is None or not isinstance(spec.loader, SourceFileLoader):
            return ModuleSpec(name, _FormerModule(name, ""), is_package=True)
        spec.loader = _PresentModule(name, spec.loader.path)
        return spec


class _FormerModule(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__getattr__"] = partial(_moved_member, module.__name__)


class _PresentModule(_FormerModule):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        SourceFileLoader.exec_module(self, module)


def _moved_member(module: str, name: str) -> object:
    if (place := MOVED[module.removeprefix("bflnode.")].get(name)) is None:
        raise AttributeError(f"module {module!r} has no attribute {name!r}")
    present, _, new_name = place.partition(":")
    return getattr(import_module(f"bflnode.{present}"), new_name or name)
