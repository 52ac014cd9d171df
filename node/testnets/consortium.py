"""A testnet that starts without a task. Its owner publishes tasks later, and approves them for every site."""

import secrets
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from bflnode.consensus.chain.block import Validator
from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.chain.genesis import NO_ADMISSION_KEY, Genesis, GenesisAccount, Mode, format_genesis
from bflnode.consensus.codec.keys import SecretKey
from bflnode.consensus.codec.types import Hash
from bflnode.fl.data.splitting import subkey
from bflnode.node.actions.waiting import WAIT_S
from bflnode.node.chain.participation import NOT_NAMED
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import Home, HomeError, make_home, write_seed
from bflnode.node.config.settings import change_settings, initialise_settings, load_configuration
from bflnode.node.config.testnet_homes import making_testnet
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.membership.founding.first_member import MEMBER_TOKENS, VALIDATOR_STAKE
from bflnode.node.membership.founding.home_setup import HomeSetup, set_up_home
from bflnode.node.models.repeated_rows import mark_repeats_across
from bflnode.node.owner.approval_plan import PROGRAM, ApprovalRequest, plan_approval
from bflnode.node.owner.approvals import Choices, load_gate
from bflnode.node.owner.importing import store_dataset
from bflnode.node.owner.setup import genesis_context
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.ledger import Approval
from bflnode.node.queries.reader import open_reader
from bflnode.node.support.clock import now_ms
from bflnode.node.support.wait_notices import Notify
from bflnode.node.tasks.recipe_task import recipe_errors

from .dataset_choice import settle_dataset
from .folder import Testnet, TestnetOptions, free_ports, nothing_half_made, save_testnet, warn_of_memory
from .homes import local_parameters, node_settings, peer_address, share_names
from .processes import TestnetError, poll
from .site_data import SiteDatasets

MAX_VALIDATORS = 4
"""The fewest that tolerate a stopped one. Further sites only train, since each validator repeats the aggregation."""


def make_consortium(
    directory: Path, datasets: SiteDatasets, config: Mapping[str, Any], notify: Notify, seed: int | None = None
) -> Testnet:
    """Make a home for each site, with the node settings in `config`. The homes set no limit on the privacy budget.

    A `seed` makes training repeatable.

    Raises:
        HomeError, DatasetError: the folder, a setting or a dataset cannot be used.
    """
    validators = min(len(datasets), MAX_VALIDATORS)
    options = TestnetOptions(validators=validators, clients=len(datasets) - validators)
    if isinstance(training := config.get("training"), Mapping) and "sandbox" in training:
        options = replace(options, sandbox=bool(training["sandbox"]), confines_drafts=bool(training["sandbox"]))
    testnet = Testnet(directory, options, tuple(datasets))
    warn_of_memory(options.nodes)
    try:
        with making_testnet(directory), nothing_half_made(directory):
            homes = _make_homes(testnet, seed)
            genesis = _genesis(testnet, seed)
            testnet.genesis_file.write_text(format_genesis(genesis), encoding="utf-8")
            ports, peers = iter(free_ports(0, 2 * options.nodes)), list[str]()
            for home, dataset in zip(homes, datasets.values(), strict=True):
                own_ports = next(ports), next(ports)
                initialise_settings(home, node_settings(home, own_ports, options))
                change_settings(home, {"training": {"epsilon": 0, "sandbox": options.sandbox}})
                change_settings(home, config)
                load_configuration(home)
                stored = store_dataset(DatasetStore(home), genesis_context(home, genesis), FIRST, dataset)
                for warning in stored.warnings:
                    notify(f"Warning from {home.root.name}: {warning}")
                setup = HomeSetup(peers=tuple(peers[:validators]), approval=Approval.MANUAL)
                set_up_home(home, testnet.genesis_file, setup)
                peers.append(peer_address(home, own_ports[0]))
            if repeats := mark_repeats_across(homes):
                notify(f"Warning: {repeats}.")
            share_names(testnet)
            save_testnet(testnet)
    except OSError as error:
        raise HomeError(f"cannot make a testnet in {directory}: {error.strerror}: {error.filename}") from error
    return testnet


def _make_homes(testnet: Testnet, seed: int | None) -> list[Home]:
    """Account keys are always secret. Models are summed in the order of accounts, which is made that of the sites."""
    keys = sorted((SecretKey.from_seed(secrets.token_bytes(32)) for _ in testnet.nodes), key=lambda key: key.account)
    homes = [make_home(home.root, account_seed=key.seed) for home, key in zip(testnet.homes, keys, strict=True)]
    if seed is not None:
        for index, home in enumerate(homes):
            write_seed(home.testnet_seed_file, _derived(seed, f"training {index}"))
            home.data_key_file.unlink()  # it decides the train/test split of a table
            write_seed(home.data_key_file, _derived(seed, f"data {index}"))
    return homes


def _derived(seed: int, purpose: str) -> bytes:
    return subkey(str(seed).encode(), purpose)


def _genesis(testnet: Testnet, seed: int | None) -> Genesis:
    accounts = [home.load_account() for home in testnet.homes]
    return Genesis(
        name="testnet",
        time_ms=now_ms(),
        mode=Mode.CACC,
        parameters=local_parameters(testnet.options),
        accounts=tuple(GenesisAccount(account, MEMBER_TOKENS) for account in sorted(accounts)),
        validators=tuple(Validator(one, VALIDATOR_STAKE) for one in sorted(accounts[: testnet.options.validators])),
        queue=(),
        admission_key=NO_ADMISSION_KEY,
        admission_pool=0,
        tasks=(),
        beacon=Hash(secrets.token_bytes(32) if seed is None else _derived(seed, "beacon")),
        edition=LATEST_EDITION,
        members=tuple(sorted(accounts)),
        has_fixed_validators=True,
    )


def approve_code(
    testnet: Testnet, folder: Path, datasets: Mapping[str, Sequence[str]], readable: tuple[Path, ...] = ()
) -> None:
    """Approve a recipe for validation and for `datasets`, at the sites that it names; raises `TaskSettingsError`."""
    for index, (site, home) in enumerate(zip(testnet.nodes, testnet.homes, strict=True)):
        if site in datasets:
            place = {"partition-id": index, "num-partitions": len(testnet.nodes)}
            with recipe_errors(f"{site}: "):
                RecipeStore(home).add(folder, datasets[site], validates=True, node_config=place, readable=readable)


def approve_task(home: Home, identifier: str, notify: Notify, dataset: str = "") -> None:
    """Approve a task with all its risks, unless the site has decided on it. `dataset` is as in `settle_dataset`.

    Raises:
        DatasetError, HomeError: the site's dataset does not fit, or its policy refuses the task.
        TestnetError: the task has not reached the node.
    """
    with open_reader(home) as reader:
        if poll(lambda: any(one["id"] == identifier for one in reader.tasks()) or None, WAIT_S) is None:
            raise TestnetError(f"{home.root.name} has not received the task: see {home.log_file}")
        gate, context = load_gate(home, reader)
    task = context.task(identifier)
    if task is None or not task.is_open or task.refusal == NOT_NAMED or gate.ledger.decision(identifier) is not None:
        return
    settle_dataset(gate, context, task, dataset, notify)
    plan = plan_approval(gate, context, task, ApprovalRequest(Choices(), front_end=PROGRAM))
    plan.prepared.record()
    if sites := plan.prepared.offer.get("sites"):
        notify(f"{home.root.name} approved the task, whose named sites are {', '.join(sites)}")
    for warning in plan.warnings:
        notify(f"Warning from {home.root.name}: {warning}")
    if named := plan.prepared.choices.named:
        notify(f"{home.root.name} accepted risks that a real site may refuse: {', '.join(named)}")
