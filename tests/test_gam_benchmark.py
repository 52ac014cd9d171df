"""The benchmark of the additive model, on an invented table."""

from pathlib import Path

import numpy as np
import pytest

pd = pytest.importorskip("pandas")
pytest.importorskip("torch")

from click.testing import CliRunner  # noqa: E402

from benchmarks import gam  # noqa: E402


@pytest.mark.slow
def test_a_run_is_stored_summarised_and_not_repeated(tmp_path: Path) -> None:
    generator = np.random.default_rng(0)
    x, other = generator.normal(size=(2, 6000)).round(3)
    outcome = np.where(x * x + generator.normal(0, 0.3, len(x)) > 1, "yes", "no")
    (tmp_path / "gam").mkdir()
    pd.DataFrame({"x": x, "other": other, "outcome": outcome}).to_csv(tmp_path / "gam/churn.csv", index=False)
    output = tmp_path / "runs.csv"
    words = [str(tmp_path), "--part", "large", "--case", "churn", "--split", "0", "--output", str(output)]

    first, second = (CliRunner().invoke(gam.main, words, catch_exceptions=False) for _ in range(2))

    rows = gam.read_rows(output).set_index("model")
    assert rows.index.tolist() == ["linear", "gam", "pooled linear", "pooled boosting"]
    assert rows.loc["linear", "points"] < 70 < 90 < rows.loc["gam", "points"]
    assert rows.loc["gam", "risk"] == pytest.approx(rows.loc["gam", "rate"], rel=0.1)
    assert (first.stderr, second.stderr) == ("Run 1 of 1: part large, churn, split 0\n", "")
    assert first.stdout == second.stdout
    assert f"| `churn` | {rows.loc['linear', 'points']:.1f} | - | {rows.loc['gam', 'points']:.1f} |" in first.stdout


def test_a_missing_table_is_named_before_any_run(tmp_path: Path) -> None:
    result = CliRunner().invoke(gam.main, [str(tmp_path), "--case", "beans", "--output", str(tmp_path / "runs.csv")])
    assert result.exit_code == 2
    assert "lacks gam/beans.csv: see the datasets in benchmarks/README.md" in result.stderr
