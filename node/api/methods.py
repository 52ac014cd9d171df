"""The JSON-RPC methods as typed functions. A test checks them against `queries.dispatch` and `rpc.methods`.

Accounts, tasks and models may be named by their first digits, learning rounds and heights by their numbers.
"""
# mypy: disable-error-code="no-any-return"
# JSON has no types of its own: here it gets them.

from typing import Any, Protocol

from .analysis_types import AnalysisInfo
from .chain_types import (
    Account,
    AccountLine,
    AccountTransactions,
    Agreement,
    Ban,
    Block,
    BlockLine,
    Edition,
    Head,
    Health,
    Network,
    Offence,
    PrivacyContext,
    Proof,
    Queue,
    Sent,
    SignedHeader,
    Snapshot,
    Status,
    Transaction,
    Unban,
    Validator,
    ValidatorLine,
    Waiting,
)
from .decision_types import DecisionCheck, Decisions
from .learning_types import (
    Clusters,
    JournalEntry,
    Json,
    Manifest,
    Model,
    ModelLine,
    Publishing,
    Reputation,
    ReputationHistory,
    Result,
    Reward,
    Rewards,
    Round,
    RoundLine,
    Task,
    TaskLine,
    Timeline,
)
from .member_types import Members
from .site_model_types import Verdict
from .statement import Statement
from .wait_types import PendingWork


class NodeApi(Protocol):
    """The typed interface to a node's JSON-RPC methods. An implementation supplies `call`.

    Each method raises `UnreachableError` if no node responds. A missing object or an invalid request raises `RpcError`,
    or `InspectionError` or `ParameterError` if a stopped node's home is read.
    """

    def call(self, method: str, **params: Any) -> Any:
        """Ask a method by its name."""

    # The node

    def status(self) -> Status:
        """The node and its chain at a glance."""
        return self.call("status")

    def privacy_context(self) -> PrivacyContext:
        """The tasks, this account's part in them, and the settings that privacy decisions depend on."""
        return self.call("privacy_context")

    def health(self) -> Health:
        """Whether a running node takes part as it should."""
        return self.call("health")

    def members(self) -> Members:
        """Each member's role, connection and pending steps, and whose outage would halt the chain."""
        return self.call("members")

    def net_info(self) -> Network:
        """A running node's peers, bans and traffic."""
        return self.call("net_info")

    def ban(self, target: str, seconds: int | None = None, reason: str = "") -> Ban:
        """Keep a peer id or an IP address out, without `seconds` for ever."""
        return self.call("ban", target=target, seconds=seconds, reason=reason)

    def unban(self, target: str) -> Unban:
        """End a ban."""
        return self.call("unban", target=target)

    def consensus_state(self) -> Agreement:
        """Where a running node's agreement on the next block is."""
        return self.call("consensus_state")

    def debug_tasks(self) -> Json:
        """What each task and thread of a running node is doing."""
        return self.call("debug_tasks")

    def snapshots(self) -> list[Snapshot]:
        """The states that a running node keeps for others."""
        return self.call("snapshots")

    def create_snapshot(self) -> Snapshot:
        """Make one of the state as it is."""
        return self.call("create_snapshot")

    def delete_snapshot(self, height: int) -> Json:
        """Remove that of a height."""
        return self.call("delete_snapshot", height=height)

    # The chain

    def head(self) -> Head:
        """The last block in short."""
        return self.call("head")

    def blockchain(self, *, count: int = 20, before: int | None = None) -> list[BlockLine]:
        """The last blocks, newest first: at most 100, and only those below a height."""
        return self.call("blockchain", count=count, before=before)

    def block(self, reference: int | str) -> Block:
        """A block by height or id, or the "latest"."""
        return self.call("block", reference=reference)

    def tx(self, reference: str) -> Transaction:
        """A transaction by its id."""
        return self.call("tx", reference=reference)

    def unconfirmed_txs(self) -> Waiting:
        """What waits for a block at a running node."""
        return self.call("unconfirmed_txs")

    def broadcast_tx(self, transaction: str) -> Sent:
        """Hand a signed transaction to a running node, in hexadecimal."""
        return self.call("broadcast_tx", transaction=transaction)

    def commit(self, *, height: int) -> SignedHeader | None:
        """What makes a block final; None where it isn't here."""
        return self.call("commit", height=height)

    def proof(
        self, *, kind: str, reference: str = "", number: int | str = "latest", task: int | str = "", start: int = 0
    ) -> Proof:
        """A proof of a "balance", a "model", a "result", an "analysis" or a "tx", from block `start` on."""
        return self.call("proof", kind=kind, reference=reference, number=number, task=task, start=start)

    def edition(self) -> Edition:
        """Which corrected rules the chain follows."""
        return self.call("edition")

    def decisions(self) -> Decisions:
        """The members of the consortium, and its decisions."""
        return self.call("decisions")

    def check_decision(self, decision: str) -> DecisionCheck:
        """The dry run of a decision, given as a hexadecimal DECIDE body."""
        return self.call("check_decision", decision=decision)

    # Accounts and validators

    def account(self, reference: str = "") -> Account:
        """An account, by default the node's own."""
        return self.call("account", reference=reference)

    def account_transactions(
        self, reference: str = "", before: int | None = None, *, payments: bool = False
    ) -> AccountTransactions:
        """A page of what an account sent and received, below a height. `payments` leaves out a node's own duties."""
        return self.call("account_transactions", reference=reference, before=before, payments=payments)

    def accounts(self) -> list[AccountLine]:
        """All accounts."""
        return self.call("accounts")

    def validator(self, reference: str = "") -> Validator:
        """An account as a validator, by default the node's own."""
        return self.call("validator", reference=reference)

    def validators(self) -> list[ValidatorLine]:
        """Who votes, then who has a stake and doesn't vote."""
        return self.call("validators")

    def evidence(self) -> list[Offence]:
        """All punishments."""
        return self.call("evidence")

    def queue(self, task: int | str = "") -> Queue:
        """A task's packing queue, with its current and following aggregators."""
        return self.call("queue", task=task)

    def names(self) -> dict[str, str]:
        """Each name's account, from the genesis file, decisions and the node's names.toml."""
        return self.call("names")

    # Tasks

    def task(self, reference: int | str = "") -> Task:
        """A task by number, name or id; by default the one that runs, else the latest, as wherever a task is named."""
        return self.call("task", reference=reference)

    def tasks(self, count: int | None = None) -> list[TaskLine]:
        """All tasks, or only the open ones and the last `count`."""
        return self.call("tasks", count=count)

    def manifest(self, task: int | str = "") -> Manifest:
        """A task's manifest, which names its encoder or recipe."""
        return self.call("manifest", task=task)

    def publishing(self, architecture: str, class_names: str = "") -> Publishing:
        """What publishing a task costs, and who has data for it; names of classes are separated by commas."""
        return self.call("publishing", architecture=architecture, class_names=class_names)

    def result(self, task: int | str = "", number: int | str = "", cluster: int | None = None) -> Result:
        """A published task's global model, or that of one of its `groups`; by default after the last settled round."""
        return self.call("result", task=task, number=number, cluster=cluster)

    def analysis(self, task: int | str = "") -> AnalysisInfo:
        """The result of an analysis: coefficients, summaries, survival curves or metrics."""
        return self.call("analysis", task=task)

    # Learning rounds

    def round(self, number: int | str = "current", task: int | str = "") -> Round:
        """A learning round by number, the "current" or the "latest" settled one."""
        return self.call("round", number=number, task=task)

    def rounds(self, task: int | str = "", count: int | None = None, before: int | None = None) -> list[RoundLine]:
        """All settled learning rounds, oldest first; with `count` or `before` at most 100, the last below a number."""
        return self.call("rounds", task=task, count=count, before=before)

    def clusters(self, number: int | str = "latest", task: int | str = "") -> Clusters:
        """The clusters of a learning round, and how similar its clients are."""
        return self.call("clusters", number=number, task=task)

    def timeline(self, task: int | str = "", before: int | None = None) -> Timeline:
        """Each member's cluster, role and pay in a task's last 20 settled rounds below a number."""
        return self.call("timeline", task=task, before=before)

    def verdict(self, task: int | str = "") -> Verdict | None:
        """Only the site's verdict on a task, which `model` has in `site`."""
        return self.call("verdict", task=task)

    def journal(self, count: int | None = None, task: int | str | None = None) -> list[JournalEntry]:
        """What the node measured in each learning round, or in the last ones; by default of all tasks."""
        return self.call("journal", count=count, task=task)

    def learning_curve(self, task: int | str = "") -> list[JournalEntry]:
        """Up to 128 evenly spaced journal entries that span a task."""
        return self.call("learning_curve", task=task)

    def pending_work(self, task: int | str = "", start_baseline: bool = False, score_now: bool = False) -> PendingWork:
        """A task's unfinished work at a running node, for its owner.

        `start_baseline` starts a deferred baseline. `score_now` scores the federated models before the baseline ends.
        """
        return self.call("pending_work", task=task, start_baseline=start_baseline, score_now=score_now)

    # Rewards

    def statement(self, task: int | str = "") -> Statement | None:
        """Each site's pay for a whole task. None means that the node is still adding up a long task: ask again."""
        return self.call("statement", task=task)

    def rewards(self, number: int | str = "latest", task: int | str = "") -> Rewards:
        """Who got what in a settled learning round."""
        return self.call("rewards", number=number, task=task)

    def reward(self, number: int | str = "latest", client: str = "", task: int | str = "") -> Reward:
        """Why a client, by default the node's own, got what it got."""
        return self.call("reward", number=number, client=client, task=task)

    def reputation(self, account: str = "", requester: str = "") -> Reputation:
        """What a requester's tasks have shown of all accounts, or of one."""
        return self.call("reputation", account=account, requester=requester)

    def reputation_history(self, account: str = "", requester: str = "") -> ReputationHistory:
        """Which tasks made an account's standing with a requester."""
        return self.call("reputation_history", account=account, requester=requester)

    # Models

    def models(self, *, number: int | str = "", task: int | str = "") -> list[ModelLine]:
        """Models and sample files of a task, or of one of its learning rounds."""
        return self.call("models", number=number, task=task)

    def model(
        self,
        *,
        identifier: str = "",
        client: str = "",
        cluster: int | None = None,
        number: int | str = "",
        task: int | str = "",
    ) -> Model:
        """A model by id, or by client or cluster of a learning round; by default what the node trains from next."""
        return self.call("model", identifier=identifier, client=client, cluster=cluster, number=number, task=task)
