"""The constants and formulas of the protocol specification are the code's."""

import re
from dataclasses import asdict
from pathlib import Path

import numpy as np
import pytest

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.rounds import clustering
from bflnode.fl.aggregate.optimiser import Step
from bflnode.fl.aggregate.registry import ServerOptimiser
from bflnode.fl.models.task_model import task_model
from bflnode.fl.sums import ring
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.mean import MeanOfUpdates
from bflnode.fl.train.momentum import share_of_last_round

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


def test_the_page_has_a_row_for_each_rule_of_edition_6() -> None:
    rows = PAGE.partition("| flag | rule |\n")[2].partition("\n\n")[0].splitlines()
    listed = {flag for row in rows for flag in re.findall(r"`(\w+)`", row.split("|")[1])}

    assert listed == {flag for flag, _ in asdict(rules_of(6)).items() - asdict(rules_of(5)).items()}


@pytest.mark.parametrize("name", ["momentum", "adam", "yogi", "adagrad"])
def test_the_tensors_of_a_moments_file_are_the_codes(name: str) -> None:
    rows = re.findall(r"^\| `(\w+)` \| `(F32|I64)` \| `\[(P?)\]` \| (.+)", PAGE, flags=re.MULTILINE)
    shown = [(key, kind, (18,) if size else ()) for key, kind, size, note in rows if f"absent for `{name}`" not in note]
    step = Step(ServerOptimiser(name, 1, 0.9, 0.99, 0.001), task_model("linear/1x1x5/3", b""), {}, {})

    assert shown == [(spec.name, spec.dtype.value, spec.shape) for spec in step.table.tensors]


def test_the_momentum_share_written_from_the_page_has_the_codes_bits() -> None:
    """glibc's `pow` first rounds a square differently in round 1,251."""
    for number in range(1, 10_000):
        q = min(1, 5 / number)
        assert share_of_last_round(0.7, number) == 0.7 * (q * q), number
