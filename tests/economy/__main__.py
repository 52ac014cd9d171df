"""`python -m tests.economy`: let nodes of real networks cheat, and see what it earns them."""

import argparse
import json
import sys
import tempfile
import time
from dataclasses import asdict, replace
from pathlib import Path

from bflnode.node.testnets.folder import TestnetOptions

from .network import OPTIONS, Outcome, Plan, play
from .plans import HONEST, PLANS
from .table import compare, markdown


def main() -> int:
    """Run a network for each way to cheat that is asked for, and for each seed."""
    parser = argparse.ArgumentParser(prog="python -m tests.economy", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"of {', '.join(PLANS)}; default all")
    parser.add_argument("--clients", type=int, default=8, help="nodes of a network (default 8)")
    parser.add_argument("--rounds", type=int, default=5, help="learning rounds of its task (default 5)")
    parser.add_argument("--seeds", type=int, default=1, help="networks for each way to cheat (default 1)")
    parser.add_argument("--pay", choices=("shapley", "bfln"), default="shapley", help="by worth, or by clusters")
    parser.add_argument("--combination", default="mean", help="of models, as of `bflnode testnet run` (default mean)")
    parser.add_argument("--json", action="store_true", help="all figures as JSON on standard output")
    arguments = parser.parse_args()
    unknown = [name for name in arguments.names if name not in PLANS]
    if unknown:
        parser.error(f"nobody cheats by {unknown[0]!r}; there are {', '.join(PLANS)}")
    options = replace(
        OPTIONS,
        validators=arguments.clients,
        rounds=arguments.rounds,
        pay=arguments.pay,
        combination=arguments.combination,
    )
    seeds = range(1, arguments.seeds + 1)
    honest: dict[Plan, list[Outcome]] = {}
    lines = []
    for name in arguments.names or PLANS:
        reference = replace(HONEST, has_large_site=PLANS[name].has_large_site)
        if reference not in honest:
            honest[reference] = [_play("honest", reference, replace(options, seed=seed)) for seed in seeds]
        cheated = [_play(name, PLANS[name], replace(options, seed=seed)) for seed in seeds]
        lines.append(compare(name, PLANS[name], cheated, honest[reference]))
    print(json.dumps([asdict(line) for line in lines], indent=2) if arguments.json else markdown(lines))
    return 0


def _play(name: str, plan: Plan, options: TestnetOptions) -> Outcome:
    started_s = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="bflecon-") as folder:
        outcome = play(Path(folder) / "net", plan, options)
    seconds = time.monotonic() - started_s
    print(f"{name}, seed {options.seed}, {seconds:.0f} s: {json.dumps(asdict(outcome))}", file=sys.stderr, flush=True)
    return outcome


if __name__ == "__main__":
    sys.exit(main())
