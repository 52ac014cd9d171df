"""The import of `DatasetStore.add`, which has neither the source file nor the chain that `data add` has."""

from bflnode.fl.data.samples import Shard
from bflnode.fl.dp.people import People
from bflnode.node.config.settings import Training
from bflnode.node.privacy.context import Context
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.datasets.withdrawal import check_numbering, require_identifiers
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.policy import Policy

from ._budget_notes import budget_warnings
from ._grown_data import ledger_growth_warnings
from .inheritance import Relatives
from .setup import genesis_context


def import_shard(
    store: DatasetStore, name: str, shard: Shard, policy: Policy | None, *, is_private: bool
) -> tuple[Shard, list[str]]:
    """Store a dataset with its inherited policy. Returns it as stored, and the warnings."""
    comparable = store.comparable(shard)
    policy, warnings = inherited_policy(store, name, comparable, policy)
    numbering = check_numbering(store, People(comparable), policy.budget)
    stored = store.save(name, shard, policy, is_private=is_private)
    warnings += budget_warnings(store, Context(), name)
    warnings += ledger_growth_warnings(Gate(store), name)
    return stored.shard, [*warnings, *filter(None, [stored.warning]), *numbering.warnings(name, stored)]


def inherited_policy(store: DatasetStore, name: str, shard: Shard, policy: Policy | None) -> tuple[Policy, list[str]]:
    """A new dataset's policy after inheritance, and warnings. Raises as `Relatives.inherit` does.

    The fields that a given `policy` sets are the caller's choice. Without one, the name's stored policy is the start.
    """
    own, home, people = policy or store.policy(name), store.home, People(shard)
    require_identifiers(store, people)
    if not {*store.names(), *store.former_names()} - {name} and (name in store.names() or not store.former(name)):
        return own, []
    has_genesis = home.genesis_file.is_file()
    context = genesis_context(home, home.load_genesis()) if has_genesis else Context(limit=Training().epsilon)
    chosen = () if policy is None else policy.model_fields_set
    result = Relatives(Gate(store), context).inherit(name, people, own, chosen)
    return result.policy, result.warnings
