"""Run the demo on real nodes with several seeds, and print the groups found and the gain over training alone.

    python -m benchmarks.demo_seeds [--seeds N...] [--options "OPTIONS OF TESTNET RUN"] [--output FILE]

The default options are those of `make demo`. The demo's data and epochs were chosen on seeds 1 to 6. Groups count as
found if the last round's clusters are the planted groups; other data has none. Accuracies are means over the honest
sites: of the default federated model, and of each site's local-only baseline in its best round. An honest site loses a
round if its update is not aggregated.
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
from bflnode.node.journal import Journal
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
    if not report["accuracies"]:
        raise SystemExit("these options give no accuracy of a baseline: see `bflnode testnet run --help`")
    found = [found_groups(report, line) for line in report["rounds"] if report["groups"]]
    aggregated = [{one["node"] for one in line["payments"] if one["cluster"] is not None} for line in report["rounds"]]
    lost = sum(len(report["accuracies"].keys() - nodes) for nodes in aggregated)
    together, alone = (
        100 * fmean(site[key] for site in report["accuracies"].values()) for key in ("together", "alone")
    )
    faulty = "".join(f"; {one['node']} paid {one['pay']}" for one in report["screening"] if one["is_faulty"])
    groups = f"groups {'found' if found[-1] else 'not found'} ({sum(found)} of {len(found)} rounds); " if found else ""
    print(
        f"seed {seed}: {groups}together {together:.1f}, alone {alone:.1f}, gain {together - alone:+.1f}; "
        f"honest sites lost {lost} rounds{faulty}",
        flush=True,
    )
    figures = {"together": together, "alone": alone, "lost_rounds": lost, "screening": report["screening"]}
    return {"seed": seed, "options": options, "found": found, **figures}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", nargs="+", type=int, default=list(range(101, 111)))
    parser.add_argument("--options", default=DEMO_OPTIONS)
    parser.add_argument("--output", type=Path, help="also write each seed's figures to this JSON file")
    arguments = parser.parse_args()
    runs = [run_seed(arguments.options, seed) for seed in arguments.seeds]
    if arguments.output:
        arguments.output.write_text(json.dumps(runs, indent=1))
    found, gains = [run["found"][-1] for run in runs if run["found"]], [run["together"] - run["alone"] for run in runs]
    spread = f", standard deviation {stdev(gains):.1f}" if len(gains) > 1 else ""
    groups = f"groups found in {sum(found)} of {len(found)} seeds; " * bool(found)
    print(f"{groups}mean gain {fmean(gains):+.1f} points{spread}")


if __name__ == "__main__":
    main()
