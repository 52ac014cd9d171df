"""A testnet of sites that have data of their own: founded on one machine as organisations do it on theirs.

What belongs here: the steps of `founding` for all sites at once.
"""

import logging
import secrets
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import tomli_w

from bflnode.fl.file_tree import Progress
from bflnode.fl.tables.drafting import DRAFT_WARNING
from bflnode.fl.tables.loading import TableOptions, read_site
from bflnode.fl.tables.schema_text import schema_beside
from bflnode.fl.tables.sites import common_schema
from bflnode.node.clock import now_ms
from bflnode.node.config.home import Home, HomeError, expanded
from bflnode.node.config.settings import change_settings
from bflnode.node.data.datasets import TABLE
from bflnode.node.founding.founding_file import founding_text
from bflnode.node.founding.genesis import found
from bflnode.node.founding.introducing import NewFounder, introduce
from bflnode.node.founding.joining import check_genesis, join
from bflnode.node.founding.member import SignedMember, read_members
from bflnode.node.founding.network_file import read_agreement
from bflnode.node.founding.sites import NETWORK_FILE, Site, Wish, agreed_by, sites_in
from bflnode.node.keys.private_files import make_private_folder

from .folder import (
    RUN_FOLDER,
    Testnet,
    TestnetOptions,
    free_ports,
    nothing_half_made,
    save_testnet,
    settings_to_look_at,
)
from .task import option_values

_log = logging.getLogger(__name__)


def make_of_sites(directory: Path, options: TestnetOptions, progress: Progress) -> Testnet:
    """Make a testnet with a node for each site's data.

    Raises:
        HomeError, DatasetError: they can't learn together; it says why.
    """
    folder = expanded(options.sites)
    sites = sites_in(folder)
    if options.unit and any(site.kind != TABLE for site in sites):
        raise HomeError(f"--unit names a column, but not all sites in {folder} are tables: leave it out")
    if option_values(options) != option_values(TestnetOptions()):
        _log.warning("with sites, only `agreed` gives task settings: move the other task options there")
    known = TableOptions(unit=options.unit)
    ports = free_ports(options.base_port, 2 * len(sites))
    try:
        with nothing_half_made(directory):
            make_private_folder(directory / RUN_FOLDER)
            network = directory / NETWORK_FILE
            wish = Wish(target=options.target, cuts=options.cuts, settings=options.agreed)
            agreed, sites = agreed_by(folder, sites, wish, progress)
            if "schema" in agreed and "schema" not in options.agreed and schema_beside(folder / NETWORK_FILE) is None:
                _log.warning("%s: %s", network, DRAFT_WARNING)
                if options.unit:
                    tables = [read_site(site.path, known, progress).table for site in sites]
                    agreed = {**agreed, "schema": common_schema(tables, wish.target, wish.cuts).to_document()}
            network.write_text(tomli_w.dumps(agreed), encoding="utf-8")
            genesis = _found(directory, sites, known, ports, progress)
            homes = [Home(directory / site.name) for site in sites]
            for home in homes:
                join(check_genesis(home, genesis))
                change_settings(home, settings_to_look_at(options))
            rounds = homes[0].load_genesis().tasks[0].specification.rounds
            names = tuple(site.name for site in sites)
            testnet = Testnet(directory, replace(options, rounds=rounds, validators=len(sites)), names)
            save_testnet(testnet)
            return testnet
    except OSError as error:
        raise HomeError(f"cannot make a testnet in {directory}: {error.strerror}: {error.filename}") from error


def _found(
    directory: Path, sites: Sequence[Site], known: TableOptions, ports: Sequence[int], progress: Progress
) -> Path:
    """Make a home for each site, and the genesis of all; its path."""
    network = directory / NETWORK_FILE
    members: list[SignedMember] = []
    for number, site in enumerate(sites):
        wanted = NewFounder(
            root=directory / site.name,
            network=network,
            name=site.name,
            source=replace(site.source, table=known),
            port=ports[2 * number],
            rpc_port=ports[2 * number + 1],
        )
        members += read_members(introduce(wanted, now_ms(), progress).file)
    genesis = directory / "genesis.json"
    founded = found(read_agreement(network), members)
    genesis.write_text(founding_text(founded, secrets.token_bytes(32)), encoding="utf-8")
    return genesis
