"""The public API of `rpc.public_queries`: the chain and the tasks' results, without the token.

Methods and pages are closed unless they are listed here. Answers come from a `ChainQueries` with neither the home nor
the journal, so they cannot contain what the node has measured on its data.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from bflnode.consensus.chain.task import Task
from bflnode.consensus.codec.types import BlobId
from bflnode.consensus.state.tables import SETTLED, settled_key
from bflnode.consensus.state.tree import StateReader
from bflnode.node.api import chain_types, learning_types
from bflnode.node.api.errors import ForbiddenError
from bflnode.node.api.wait_types import BASELINE, FINAL_SCORING, TaskProgress
from bflnode.node.chain.file_access import is_public_file, pooled_models
from bflnode.node.journal import Journal, RoundEntry
from bflnode.node.queries.chain_queries import ChainQueries
from bflnode.node.queries.dispatch import INSPECTIONS
from bflnode.node.runtime.node import Node
from bflnode.node.task_profile import profile_of

from .access import TOKEN_ADVICE
from .methods import RpcMethods
from .metrics import basic_metrics_text
from .model_answer import ModelAnswer, open_model
from .query_share import QueryShare
from .vital_signs import basic_signs

PUBLIC_METHODS = frozenset(
    {
        *("status", "health", "members", "consensus_state", "edition", "decisions"),
        *("head", "blockchain", "block", "tx", "unconfirmed_txs", "commit", "proof"),
        *("account", "account_transactions", "accounts", "names", "validator", "validators", "evidence", "queue"),
        *("reputation", "reputation_history", "statement", "rewards", "reward"),
        *("task", "tasks", "manifest", "round", "rounds", "timeline", "clusters"),
        *("result", "analysis", "models", "model"),
    }
)

PUBLIC_PAGES = frozenset(
    {
        *("/", "/me", "/search", "/members", "/validators", "/accounts/{account}"),
        *("/blocks", "/blocks/{block}", "/tx/{transaction}", "/rounds", "/rounds/{number}"),
        *("/tasks", "/tasks/{task}", "/tasks/{task}/files/{name}"),
    }
)

LOCAL_REASON = "only this node's owner can see why it does not take part"


class PublicMethods(RpcMethods):
    """The listed methods of a running node, without the site's own figures."""

    def __init__(self, node: Node, address: str, share: QueryShare | None = None) -> None:
        super().__init__(node, address, share)
        self._queries = _PublicQueries(self._queries)

    async def _answer(self, method: str, params: dict[str, Any]) -> Any:
        """Raises `ForbiddenError` for other methods, and for a single site's model."""
        if method not in PUBLIC_METHODS and (method in self._own or method in INSPECTIONS):
            raise ForbiddenError(f"{method} needs the RPC token: {TOKEN_ADVICE}")
        answer = await super()._answer(method, params)
        if method != "model":
            return answer
        state, task = self._queries.sources.history, self._queries.resolve_task(answer["task"])
        if not await self._in_step(lambda: _is_shared(state, task, answer)):
            raise ForbiddenError(
                f"the {answer['origin']} can reveal one site's data, so it needs the RPC token: {TOKEN_ADVICE}"
            )
        return {**answer, "memory": None}

    async def status(self) -> chain_types.Status:
        """The status without privacy budgets, pending tasks, and the trainer's loss and steps."""
        await self._node.watch.presence.check_quorum()
        return self._public_summary()

    def _public_summary(self) -> chain_types.Status:
        approval = "automatic" if self._node.duty_runner.context().is_automatic else "manual"
        status = self.summary(
            {"privacy": None, "separate_budgets": {}, "approval": approval, "pending_tasks": [], "privacy_fault": ""}
        )
        if (trainer := status["trainer"]) is not None:
            status["trainer"] = {**trainer, "note": "", "fraction": 0.0}
        return status

    async def metrics(self) -> bytes:
        """The basic series, which every node serves without the token."""
        return basic_metrics_text(self._public_summary(), basic_signs(self._node))

    async def health(self) -> chain_types.Health:
        """The findings without error messages, which may quote data."""
        await self._node.watch.presence.check_quorum()
        return self._health(is_owner=False)

    def unready_reasons(self) -> list[str]:
        """Only the causes, since every node tells them without the token, and the sentences name tasks."""
        return list(dict.fromkeys(finding.cause.value for finding in self._node.watch.look(is_owner=False)))

    def _progress(self, tasks: Sequence[Task]) -> list[TaskProgress]:
        """Steps and the duration of scoring show a site's sample count."""
        found = super()._progress(tasks)
        return [{**one, "jobs": []} for one in found if one["phase"] not in (FINAL_SCORING, BASELINE)]

    def _obstacle(self, task: learning_types.TaskLine) -> str:
        """A refusal can depend on the site's rows."""
        return LOCAL_REASON if super()._obstacle(task) else ""

    async def _open_model(self, found: learning_types.Model) -> ModelAnswer:
        """Without the class names, input records and column mappings of the site's datasets."""
        return await self._in_thread(open_model, found, ())


class _EmptyJournal(Journal):
    def entries(self, count: int | None = None, task: bytes | None = None) -> tuple[RoundEntry, ...]:  # noqa: ARG002 - an override
        """None, whatever the folder holds."""
        return ()

    def by_task(self) -> list[tuple[RoundEntry, ...]]:
        """None, without reading the folder."""
        return []


class _PublicQueries(ChainQueries):
    """Takes only the members' names and the default task from the owner's `ChainQueries`."""

    def __init__(self, owners: ChainQueries) -> None:
        super().__init__(replace(owners.sources, journal=_EmptyJournal(owners.sources.journal.directory), home=None))
        self._owners = owners

    def names(self) -> dict[str, str]:
        """Each name's account."""
        return self._owners.names()

    def model_task(self, reference: str = "") -> Task:
        """The named task, or the one whose model the node serves."""
        return self._owners.model_task(reference)


def _is_shared(state: StateReader, task: Task, found: learning_types.Model) -> bool:
    """Whether a file is a task's initial model, or one that a settled round has aggregated from several updates.

    Unlike peers, an explorer also serves the models of earlier rounds and of running tasks.
    """
    if found["is_initial"]:
        return is_public_file(state, task, task.specification.initial_model)
    blob = BlobId(bytes.fromhex(found["id"]))
    for number in range(found["round"], 0, -1):
        settled = SETTLED.get(state, settled_key(task.id, number))
        if settled is None or (aggregation := settled.aggregation) is None:
            continue
        if blob in aggregation.outputs[: -1 if aggregation.keeps_result else None]:  # this round has computed it
            if profile_of(task).has_clusters:
                return blob in pooled_models(task, aggregation)
            return blob == aggregation.outputs[0] and len(settled.included) > 1
    return False
