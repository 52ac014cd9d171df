"""Four hospitals found a network by exchanging files, on made-up tables and in real processes."""

from pathlib import Path

from tests.e2e.tutorial import run_founding


def test_founding_by_files_leads_from_four_tables_to_a_model(tmp_path: Path) -> None:
    output = run_founding("hospitals.sh", tmp_path)
    assert (tmp_path / "trial" / "heart.safetensors").stat().st_size > 0
    assert "Newton's method" in output
    assert "this is the global model of learning round 2 of 2" in output
    assert ", aggregated from 4 clients" in output
    assert "supporting features" in output
