"""Run the demo on real nodes with several seeds, and print the groups found and the gain over training alone.

    python -m benchmarks.demo_seeds [--seeds N...] [--options "OPTIONS OF TESTNET RUN"] [--output FILE]

The default options are those of `make demo`. The demo's data and epochs were chosen on seeds 1 to 6. Groups count as
found if the last round's clusters are the planted groups. Accuracies are means over the honest sites: of the default
federated model, and of each site's local-only baseline in its best round.
"""

import argparse
import json
import shlex
import subprocess
import sys
from pathlib import Path
from statistics import fmean, stdev
from tempfile import TemporaryDirectory
from typing import Any

from bflnode.node.config.home import Home
from bflnode.node.state.journal import Journal
from bflnode.node.testnets.demo_summary import found_groups

DEMO_OPTIONS = "--demo -v 6 --rule paa --faulty 1"


def run_seed(options: str, seed: int) -> dict[str, Any]:
    """Print one seed's line, and return its figures. `found` says for each round whether it has the groups."""
    command = [sys.executable, "-P", "-m", "bflnode.node.cli", "testnet", "run", *shlex.split(options)]
    with TemporaryDirectory() as folder:
        command += ["--seed", str(seed), "--json", "--keep", f"{folder}/net"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode:
            raise SystemExit(f"seed {seed} ended with exit code {done.returncode}:\n{done.stderr}")
        report = json.loads(done.stdout)
        for name, site in report["accuracies"].items():
            entries = Journal(Home(Path(folder, "net", name)).rounds).entries()
            site["alone"] = max(site["alone"], *(entry.control_accuracy or 0 for entry in entries))
    if not (report["groups"] and report["accuracies"]):
        raise SystemExit("these options replace the demo's data or its baseline: see `bflnode testnet run --help`")
    found = [found_groups(report, line) for line in report["rounds"]]
    together, alone = (
        100 * fmean(site[key] for site in report["accuracies"].values()) for key in ("together", "alone")
    )
    faulty = "".join(f"; {one['node']} paid {one['pay']}" for one in report["screening"] if one["is_faulty"])
    print(
        f"seed {seed}: groups {'found' if found[-1] else 'not found'} ({sum(found)} of {len(found)} rounds); "
        f"together {together:.1f}, alone {alone:.1f}, gain {together - alone:+.1f}{faulty}",
        flush=True,
    )
    return {"seed": seed, "found": found, "together": together, "alone": alone, "screening": report["screening"]}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", nargs="+", type=int, default=list(range(101, 111)))
    parser.add_argument("--options", default=DEMO_OPTIONS)
    parser.add_argument("--output", type=Path, help="also write each seed's figures to this JSON file")
    arguments = parser.parse_args()
    runs = [run_seed(arguments.options, seed) for seed in arguments.seeds]
    if arguments.output:
        arguments.output.write_text(json.dumps(runs, indent=1))
    found, gains = [run["found"][-1] for run in runs], [run["together"] - run["alone"] for run in runs]
    spread = f", standard deviation {stdev(gains):.1f}" if len(gains) > 1 else ""
    print(f"groups found in {sum(found)} of {len(found)} seeds; mean gain {fmean(gains):+.1f} points{spread}")


if __name__ == "__main__":
    main()
