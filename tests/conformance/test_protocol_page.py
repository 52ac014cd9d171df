"""The constants and formulas of the protocol specification are the code's."""

import re
from pathlib import Path

import numpy as np

from bflnode.consensus.rounds import clustering
from bflnode.fl.models.task_model import task_model
from bflnode.fl.sums import ring
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.mean import MeanOfUpdates

PAGE = (Path(__file__).resolve().parents[2] / "docs" / "internals/protocol.md").read_text(encoding="utf-8")


def test_clustering_constants_are_the_codes() -> None:
    shown = re.findall(r"^\| `([A-Z_]+)` \| ([\d,]+) \|", PAGE, flags=re.MULTILINE)
    constants = {name: value for name, value in vars(clustering).items() if name.isupper() and isinstance(value, int)}
    in_prose = {"SIMILARITY_ONE", "FRACTION_ONE", "MAX_MATRIX_CLIENTS"}

    assert dict(shown) == {name: f"{value:,}" for name, value in constants.items() if name not in in_prose}


def test_mean_of_updates_written_from_the_page_gives_the_codes_bytes() -> None:
    model, random = task_model("linear/1x1x5/3", b""), np.random.default_rng(1)
    base = {spec.name: random.normal(size=spec.shape).astype(np.float32) for spec in model.table.tensors}
    flat = np.concatenate([base[name].ravel() for name in sorted(base)]).astype(np.float64)
    words = np.rint(random.normal(size=(3, len(flat))) * 2**24).astype("<i8")
    expected = (flat + 1.25 * (words.sum(axis=0) / 2**24 / 3)).astype(np.float32)

    total = ring.total([row.tobytes() + bytes(16) for row in words], len(flat))
    output = MeanOfUpdates(model, 1.25).advance(RoundStart(1, base), total).model

    assert b"".join(output[name].tobytes() for name in sorted(output)) == expected.tobytes()
