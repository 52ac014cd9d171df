"""The page about four hospitals: its commands, in order, on made-up tables and in real processes."""

from pathlib import Path

from tests.e2e.tutorial import run_tutorial


def test_the_pages_commands_lead_from_four_tables_to_a_model(tmp_path: Path) -> None:
    output = run_tutorial(
        "hospitals.md",
        tmp_path,
        ("> network.toml\n", "> network.toml\nsed -i 's/^rounds = .*/rounds = 2/' network.toml\n"),
        ("rounds = 10", "rounds = 1"),
    )
    assert (tmp_path / "trial" / "heart.safetensors").stat().st_size > 0
    assert "Newton's method" in output
    assert "this is the global model of learning round 2 of 2" in output
    assert ", aggregated from 4 clients" in output
    assert "supporting features" in output
