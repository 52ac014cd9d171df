"""Reads the members' names from the genesis file and the decisions, for `config.account_names`."""

import logging
from collections.abc import Mapping
from typing import TYPE_CHECKING

from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.membership import DECISIONS, REMOVED, current_key, governance, is_removed, lineage
from bflnode.consensus.state.tree import StateReader
from bflnode.node.config.account_labels import ACCOUNT
from bflnode.node.config.account_names import ChainNames, Names, store_chain_names
from bflnode.node.config.home import Home, HomeError
from bflnode.storage.errors import StorageError

from .founding.founding_file import read_founding_file
from .founding.member import Member

if TYPE_CHECKING:
    from bflnode.node.chain.live import Chain

_log = logging.getLogger(__name__)


def founders_of(home: Home) -> list[Member]:
    """The founders' signed statements. A testnet's genesis file has none."""
    try:
        file = read_founding_file(home.genesis_file)
    except HomeError as error:
        _log.debug("the founders' names are unknown: %s", error)
        return []
    return [] if file is None else [signed.member for signed in file.members]


def founder_names(home: Home) -> dict[str, AccountId]:
    """Each founder's account, by name."""
    return {member.name: member.account for member in founders_of(home)}


def chain_names(state: StateReader, founders: Mapping[str, AccountId]) -> ChainNames:
    """The names that all members share.

    To prevent impersonation, a member keeps its name until it is removed, and a name must not look like an id.
    """
    decided = [(one.name, one.account) for _, record in DECISIONS.scan(state) for one in record.actions if one.name]
    holders: dict[str, AccountId] = {}
    for name, account in (*founders.items(), *decided):
        is_free = name not in holders or is_removed(state, holders[name])
        if is_free and not ACCOUNT.search(name):
            holders[name] = current_key(state, account)
    heirs = sorted({current_key(state, AccountId(key)) for key, _ in REMOVED.scan(state)})
    return ChainNames(
        accounts={name: account_text(account) for name, account in holders.items()},
        lineages=[[account_text(key) for key in lineage(state, heir)] for heir in heirs],
        removed=[account_text(heir) for heir in heirs if is_removed(state, heir)],
    )


class MemberNames:
    """A home's table of names, cached until a decision applies or names.toml changes."""

    def __init__(self, home: Home | None) -> None:
        self._home = home
        self._own = None if home is None else Names(home.names_file)
        self._cached: tuple[object, Mapping[str, str]] = (None, {})

    def accounts(self, state: StateReader) -> Mapping[str, str]:
        """Each name's account."""
        own = {} if self._own is None else self._own.accounts()
        basis = (own, governance(state).decisions)
        if self._cached[0] != basis:
            founders = {} if self._home is None else founder_names(self._home)
            self._cached = basis, chain_names(state, founders).merged(own)
        return self._cached[1]


async def keep_names(home: Home, chain: "Chain") -> None:
    """Copy the chain's names to the home after each decision, for `known_names`. Runs until cancelled."""
    import trio

    founders = founder_names(home)
    stored_decisions = None
    while True:
        changed, decisions = chain.changed, governance(chain.tree).decisions
        if decisions != stored_decisions:
            stored_decisions = decisions
            try:
                await trio.to_thread.run_sync(store_chain_names, home, chain_names(chain.tree, founders))
            except StorageError as error:
                _log.warning("some messages will show ids instead of members' names: %s", error)
        await changed.wait()
