"""The testnet tutorial's commands on real nodes. `test_colon_trial` runs the tutorial of the four hospitals."""

from pathlib import Path

from tests.e2e.manual import missing_samples, run_page, until


def test_a_newcomer_joins_a_testnet_earns_spends_and_outlives_a_validator(tmp_path: Path) -> None:
    aggregated = until("round latest", "guest1: its model is an input") + until("journal", "(% .*){4}")
    output = run_page(
        "docs/tutorials/testnet.md",
        tmp_path,
        ("bflnode journal", f"{aggregated}cat seen; bflnode journal"),
        ("bflnode rounds", until("round latest --task digits", "^ node3 .* excluded") + "bflnode rounds"),
    )

    assert missing_samples("docs/tutorials/testnet.md", output) == []
    assert ", aggregated from 5 clients" in output
    assert (tmp_path / "scratch/more-digits.safetensors").is_file()
