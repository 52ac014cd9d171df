"""Homes on a chain of an earlier edition, for the tests of its rules and of its upgrade."""

from dataclasses import replace
from pathlib import Path

from bflnode.consensus.chain.genesis import format_genesis
from bflnode.node.testnets.folder import Testnet
from tests.node.nodes import small_network


def old_network(directory: Path, edition: int, validators: int = 1) -> Testnet:
    """A `small_network` whose genesis has an earlier edition, and a task without terms, which every edition allows."""
    testnet = small_network(directory, validators=validators, rule="paa", probe_mode="aggregator")
    genesis = replace(testnet.homes[0].load_genesis(), edition=edition)
    genesis = replace(genesis, tasks=(replace(genesis.tasks[0], terms=None, proposes_blocks=False),))
    for file in (testnet.directory / "genesis.json", *(home.genesis_file for home in testnet.homes)):
        file.write_text(format_genesis(genesis))
    return testnet
