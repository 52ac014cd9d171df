"""The examples of `testnet run --help` on the built-in digits, and variations of them, on real nodes.

With `pytest -s`, each run prints its accuracies and its advice.
"""

import json
import re
import subprocess
from statistics import fmean

import pytest

from bflnode.node.cli.testnets.run import run
from tests.e2e.network import command

MAX_LOSS = 0.1
"""A run that ends further behind training alone must name a cause, and a step that closes the gap to this."""

OWN_INPUTS = {"--data", "--dataset", "--sites", "--recipe", "--task-file"}

EXAMPLES = [
    line.strip()
    for line in re.findall(r"(?m)^  bflnode testnet run(.*)$", run.epilog)
    if OWN_INPUTS.isdisjoint(line.split())
]

VARIATIONS = {
    "--rounds 1": "",
    "--architecture cnn": "",
    "--rule paa -v 7 --faulty 1 --seed 2": "",
    "--rule paa --probe-mode aggregator --faulty 1": "--probe-mode aggregator turns screening off",
    "--pay shapley --election race --faulty 1 --tasks 3 -v 6": "Barred from task 2: node5: reputation -6",
    "--pay shapley --election race --faulty 2 --tasks 2 --rounds 3": "node3 and node4 cost no reputation",
    "--epsilon 2 --samples 500": "not tested at",
    "--secure-aggregation -v 3": "",
    "--secure-aggregation --epochs 20 --learning-rate 0.001 --rounds 2": "too little training",
    "--secure-aggregation --faulty 1": "secure aggregation hides each site's update",
}
"""Options, and words that their report must have."""


def loss_and_text(folder, options):
    """The honest sites' mean accuracy alone minus that together, and the printed report."""
    options = re.sub(r" --keep \S+", "", " ".join(options)).split()
    done = subprocess.run(
        command("testnet", "run", *options, "--keep", str(folder)), capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    sites, text = json.loads((folder / "report.json").read_text())["accuracies"].values(), " ".join(done.stdout.split())
    together, alone = (fmean(site[key] for site in sites) for key in ("together", "alone"))
    print(f"\n{' '.join(options)}: {together:.1%} together, {alone:.1%} alone.", *re.findall(r"Next step[^.]*", text))
    return alone - together, text


def following_advice(options, text):
    """The options after the report's first remedy."""
    step = re.search(r"Next step: (leave out|give) (--[a-z-]+)( \d+)?", text)
    assert step, text
    kept = re.sub(rf"{step[2]}( [^-]\S*)?", "", " ".join(options)).split()
    kept += ["-v", "5"] * ("With -v 5, the data stays the same" in text and "-v" not in kept)
    return kept if step[1] == "leave out" else [*kept, step[2], step[3].strip()]


@pytest.mark.parametrize("line", [*EXAMPLES, *VARIATIONS])
def test_a_run_keeps_up_with_training_alone_or_gives_advice_that_works(short_path, line):
    loss, text = loss_and_text(short_path / "first", line.split())

    assert VARIATIONS.get(line, "") in text
    assert not re.search("another site's data|[Cc]heck the labels", text), "the built-in digits have no wrong labels"
    if loss > MAX_LOSS:
        assert loss_and_text(short_path / "advised", following_advice(line.split(), text))[0] <= MAX_LOSS
