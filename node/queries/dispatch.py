"""Questions by name: the methods that RPC answers and the command line asks, with parameters checked by signature.

`chain_queries` implements the methods; those that need a running node are in `rpc.methods`.
"""

import inspect
from collections.abc import Callable, Mapping
from functools import cache
from types import UnionType
from typing import Any, get_args, get_origin, get_type_hints

from bflnode.node.api.errors import ParameterError

from .analyses import analysis
from .chain_queries import ChainQueries
from .decisions import check_decision, decisions
from .peers import stored_members
from .proofs import commit, proof
from .reputation import reputation, reputation_history
from .upgrade import edition

INSPECTIONS: dict[str, Callable[..., Any]] = {
    "status": ChainQueries.status,
    "head": ChainQueries.head,
    "blockchain": ChainQueries.blocks,
    "block": ChainQueries.block,
    "tx": ChainQueries.transaction,
    "account": ChainQueries.account,
    "account_transactions": ChainQueries.account_transactions,
    "accounts": ChainQueries.accounts,
    "members": stored_members,
    "names": ChainQueries.names,
    "task": ChainQueries.task,
    "tasks": ChainQueries.tasks,
    "manifest": ChainQueries.manifest,
    "publishing": ChainQueries.publishing,
    "result": ChainQueries.result,
    "analysis": analysis,
    "queue": ChainQueries.queue,
    "validators": ChainQueries.validators,
    "validator": ChainQueries.validator,
    "evidence": ChainQueries.evidence,
    "edition": edition,
    "decisions": decisions,
    "check_decision": check_decision,
    "round": ChainQueries.round,
    "rounds": ChainQueries.rounds,
    "timeline": ChainQueries.timeline,
    "clusters": ChainQueries.clusters,
    "statement": ChainQueries.statement,
    "rewards": ChainQueries.rewards,
    "reward": ChainQueries.explain_reward,
    "reputation": reputation,
    "reputation_history": reputation_history,
    "models": ChainQueries.models,
    "model": ChainQueries.model,
    "verdict": ChainQueries.verdict,
    "journal": ChainQueries.journal,
    "learning_curve": ChainQueries.learning_curve,
    "commit": commit,
    "proof": proof,
}
"""Methods that a stopped home answers as well; CometBFT's names where it has one."""


def bind(function: Callable[..., Any], params: Mapping[str, Any], *, bound: int = 1) -> dict[str, Any]:
    """Check parameters given by name against a function's annotations: text, integers, booleans, None.

    Args:
        function: what will be called.
        params: from JSON; an integer is taken where text is wanted, since heights and rounds are numbers.
        bound: leading parameters of the function that are not the caller's (`self`).

    Raises:
        ParameterError: unknown, missing or of another type.
    """
    known = dict(list(_parameters(function).items())[bound:])
    values: dict[str, Any] = {}
    for name, value in params.items():
        if name not in known:
            takes = f"it takes {', '.join(known)}" if known else "it takes none"
            raise ParameterError(f"there is no parameter {name[:40]!r}: {takes}")
        values[name] = _converted(name, known[name][0], value)
    missing = [name for name, (_, is_required) in known.items() if is_required and name not in values]
    if missing:
        raise ParameterError(f"parameter {missing[0]!r} is missing")
    return values


@cache
def _parameters(function: Callable[..., Any]) -> dict[str, tuple[tuple[type, ...], bool]]:
    """Allowed types of each parameter, and whether it is required."""
    hints = get_type_hints(function)
    found = {}
    for name, parameter in inspect.signature(function).parameters.items():
        hint = hints.get(name, object)
        kinds = get_args(hint) if get_origin(hint) is UnionType else (hint,)
        found[name] = (kinds, parameter.default is inspect.Parameter.empty)
    return found


def _converted(name: str, kinds: tuple[type, ...], value: Any) -> Any:
    if type(value) is int and str in kinds and int not in kinds:
        value = str(value)
    if type(value) not in kinds:
        wanted = " or ".join("null" if kind is type(None) else kind.__name__ for kind in kinds)
        raise ParameterError(f"parameter {name!r} is of type {type(value).__name__}, not {wanted}")
    return value
