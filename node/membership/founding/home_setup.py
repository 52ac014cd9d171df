"""The last step in making any home: a founder's, a later member's or a testnet node's."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from bflnode.consensus.chain.genesis import Genesis
from bflnode.fl.tables.schemas.schema_text import schema_text
from bflnode.node.config.account_names import add_names
from bflnode.node.config.home import Home, read_genesis, replace_key_file
from bflnode.node.config.settings import change_settings, stored_settings
from bflnode.node.owner.setup import approve_founding_tasks, set_approval
from bflnode.node.privacy.datasets.rebuilt_home import is_on_hold
from bflnode.node.privacy.guarantee import limit_agreed
from bflnode.node.privacy.ledger import Approval
from bflnode.storage.durable import sync_tree, write_durably

from .founding_file import FoundingFile, read_founding_file


@dataclass(frozen=True, slots=True, kw_only=True)
class HomeSetup:
    """The knowledge and choices of a new member that the genesis file does not hold.

    Attributes:
        names: account texts by name, in addition to the founders'.
        peers: the multiaddrs to dial; by default the founders'.
        network_key: the pre-shared key of a private network.
        approval: the owner's choice of the approval mode for later tasks; None keeps the home's.
        settings: what a testnet changes in the homes of its owner, by section.
        approves_founding_tasks: whether a home with manual approval approves the tasks of the genesis.
        accepts_task_epsilon: whether the privacy limit changes so that it allows the founding task.
        is_rebuilt: whether its key is known to replace a member's.
        is_testnet: whether it joins a testnet, where no home counts as rebuilt.
    """

    names: Mapping[str, str] = field(default_factory=dict)
    peers: tuple[str, ...] = ()
    network_key: bytes | None = None
    approval: Approval | None = None
    settings: Mapping[str, Any] = field(default_factory=dict)
    approves_founding_tasks: bool = True
    accepts_task_epsilon: bool = False
    is_rebuilt: bool = False
    is_testnet: bool = False


def set_up_home(home: Home, genesis_file: Path, setup: HomeSetup) -> None:
    """Give a home with keys and a settings file the network's data dictionary, names, peers and genesis.

    The genesis comes last. Until then the node cannot start, and an interrupted set-up can be repeated.

    Raises:
        HomeError: the genesis file is damaged.
        OSError, StorageError: the home cannot be written.
    """
    founding = read_founding_file(genesis_file)
    genesis = read_genesis(genesis_file) if founding is None else founding.genesis
    if founding is not None and founding.dictionary is not None:
        write_durably(home.dictionary_file, schema_text(founding.dictionary).encode())
    if names := {**({} if founding is None else founding.names), **setup.names}:
        add_names(home, names)
    if setup.network_key is not None:
        replace_key_file(home.network_key_file, f"{setup.network_key.hex()}\n")
    change_settings(home, _settings(home, genesis, founding, setup))
    change_settings(home, setup.settings)
    if setup.approval is not None:
        set_approval(home, setup.approval)
    if setup.approves_founding_tasks and not _is_automatic(home) and not is_on_hold(home):
        approve_founding_tasks(home, genesis)
    sync_tree(home.root)
    write_durably(home.genesis_file, genesis_file.read_bytes())


def _settings(home: Home, genesis: Genesis, founding: FoundingFile | None, setup: HomeSetup) -> dict[str, Any]:
    founders = () if founding is None else founding.peers_of(home.load_account())
    p2p: dict[str, Any] = {"persistent_peers": list(setup.peers or founders)}
    if setup.network_key is not None or (founding is not None and founding.network_keys):
        p2p["private_key_file"] = home.network_key_file.name
    # Releases up to 0.12.0 have the opposite defaults, so the file states both.
    stored = stored_settings(home)
    tasks = {} if "automatic" in stored.get("tasks", {}) else {"automatic": False}
    training: dict[str, Any] = {} if "sandbox" in stored.get("training", {}) else {"sandbox": True}
    if setup.accepts_task_epsilon and (limit := limit_agreed(genesis.tasks[0].terms)) is not None:
        training["epsilon"] = limit
    return {"p2p": p2p, "tasks": tasks, "training": training}


def _is_automatic(home: Home) -> bool:
    """By the file alone, since a variable may not be set when the node starts."""
    return stored_settings(home)["tasks"]["automatic"] is True
