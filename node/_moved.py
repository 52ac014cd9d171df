"""Keeps the import paths of released versions working after their modules have moved.

An old path yields the same module object as the new one, so `isinstance`, patching and pickles work through both.
Type checkers see only the new paths.
"""

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType

PREFIX = "bflnode.node."

MOVED = {
    "acceptance": "duties.acceptance",
    "accusations": "bft.evidence_pool",
    "admission": "founding.admission",
    "aggregation": "workers.aggregation_jobs",
    "agreement_driver": "bft.driver",
    "amounts": "formatting",
    "chain": "state.chain",
    "client_work": "duties.client",
    "coalition_jobs": "workers.coalition_jobs",
    "configuration": "config.settings",
    "controls": "duties.local_baseline",
    "data_sets": "data.datasets",
    "decided_votes": "bft.late_precommits",
    "diagnosis.disk_use": "runtime.disk_use",
    "diagnosis.findings": "runtime.health",
    "diagnosis.private_data": "diagnosis.doctor",
    "diagnosis.task_dump": "runtime.task_dump",
    "diagnosis.watch": "runtime.health_monitor",
    "duty_tools": "duties.context",
    "duty_work": "duties.handlers",
    "figures": "formatting",
    "final_blocks": "sync.announcements",
    "gathering": "bft.quorum_wait",
    "home": "config.home",
    "initialisation": "founding.initialisation",
    "journal": "state.journal",
    "mempool": "bft.mempool",
    "model_files": "data.model_files",
    "names": "config.account_names",
    "node": "runtime.node",
    "node_clock": "clock",
    "obstacle": "duties.errors",
    "order_file": "tasks.task_file",
    "orders": "tasks.publish",
    "outlets": "bft.callbacks",
    "own_classes": "data.label_mapping",
    "own_data": "data.ingest",
    "p2p.misdeeds": "p2p.penalties",
    "p2p.places": "p2p.peer_slots",
    "participant": "duties.runner",
    "payouts": "audit.payouts",
    "privacy_budget": "privacy.guarantee",
    "private_files": "keys.private_files",
    "protected_key": "keys.keystore",
    "pruning": "state.pruning",
    "question_errors": "api.errors",
    "reception": "bft.message_filter",
    "recovery": "state.recovery",
    "reexecution": "audit.reexecution",
    "requester": "duties.requester",
    "rpc.answers": "api.chain_types",
    "rpc.calls": "queries.dispatch",
    "rpc.client": "api.client",
    "rpc.inspection": "queries.inspector",
    "rpc.inspection_models": "queries.models",
    "rpc.inspection_peers": "queries.peers",
    "rpc.inspection_reputation": "queries.reputation",
    "rpc.inspection_rewards": "queries.rewards",
    "rpc.inspection_rounds": "queries.rounds",
    "rpc.inspection_tasks": "queries.tasks",
    "rpc.inspection_transactions": "queries.transactions",
    "rpc.inspection_upgrade": "queries.upgrade",
    "rpc.inspection_validators": "queries.validators",
    "rpc.inspection_worth": "queries.contribution",
    "rpc.learning_answers": "api.learning_types",
    "rpc.proofs": "queries.proofs",
    "rpc.questions": "api.methods",
    "rpc.reader": "queries.reader",
    "rpc.references": "queries.references",
    "rpc.refusals": "api.errors",
    "sealing": "keys.sealing",
    "signing.asking": "keys.async_signing",
    "signing.messages": "keys.signer_messages",
    "signing.remote_key": "keys.remote_signer",
    "standing_advice": "runtime.standing_advice",
    "statuses": "bft.status_exchange",
    "stored_chain": "state.stored_chain",
    "switchboard": "runtime.router",
    "task_policy": "tasks.policy",
    "times": "formatting",
    "toml_file": "config.toml_file",
    "transaction_relay": "bft.transaction_relay",
    "upgrades": "state.upgrades",
    "validator_work": "duties.validator",
    "valuing": "duties.valuation",
    "verbs": "commands",
    "verify": "audit.verify",
}
"""Released path to present path, both below `bflnode.node`. An entry for a package covers its modules."""


class _Aliases:
    """Import finder and loader for the released paths."""

    def find_spec(self, name: str, _path: object = None, _target: object = None) -> ModuleSpec | None:
        if not name.startswith(PREFIX):
            return None
        old = name.removeprefix(PREFIX)
        package, _, module = old.rpartition(".")
        new = MOVED.get(old) or (package in MOVED and f"{MOVED[package]}.{module}")
        if not new or find_spec(PREFIX + new) is None:
            return None
        return ModuleSpec(name, self, loader_state=PREFIX + new)  # type: ignore[arg-type]  # a loader by duck typing

    def create_module(self, _spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None, "the import system made the module from our spec"
        sys.modules[module.__name__] = import_module(module.__spec__.loader_state)


def install() -> None:
    """Put the finder first; otherwise the modules of a moved package would be loaded a second time."""
    sys.meta_path.insert(0, _Aliases())
