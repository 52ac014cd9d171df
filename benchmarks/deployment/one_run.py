"""The process of `checkout_side`. It imports the measured checkout's `benchmarks`, so it uses only long-lived names."""

import json
import os
import signal
import sys
import tomllib
from pathlib import Path
from types import SimpleNamespace

import tomli_w

from benchmarks.deployment.bflnode_side import prepare_testnet, run_bflnode, run_on_hosts
from bflnode.node.config.home import write_seed
from bflnode.node.testnets.folder import Testnet
from tests.partitions.namespaces import Machine


def make_private(testnet: Testnet) -> None:
    """Give all nodes one pre-shared key."""
    key_file = testnet.directory / "loopback.key"
    write_seed(key_file, os.urandom(32))
    for home in testnet.homes:
        settings = tomllib.loads(home.configuration_file.read_text())
        settings["p2p"]["private_key_file"] = str(key_file)
        home.configuration_file.write_text(tomli_w.dumps(settings))


def main() -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    name, environment, sites, rounds, is_private, keepers = json.loads(sys.argv[1])
    folder = Path(name)
    testnet, calls = prepare_testnet(folder, Path(environment), sites, rounds, {}), folder / "calls.jsonl"
    calls.write_text("")  # each site has trained once, to count its samples
    (folder / "shards.partial").write_text(json.dumps({str(home.root): str(home.shard) for home in testnet.homes}))
    (folder / "shards.partial").replace(folder / "shards.json")
    if keepers:
        hosts = [Machine(number, SimpleNamespace(pid=pid)) for number, pid in keepers]
        run_on_hosts(testnet, hosts, lambda: calls.read_text().count(f'"round": {rounds},') == sites)
        return
    if is_private:
        make_private(testnet)
    run_bflnode(testnet, folder / "model.safetensors")


if __name__ == "__main__":
    main()
