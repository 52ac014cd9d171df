"""Read-only queries on a chain store, its state, the blobs and the journal, with JSON-ready results.

RPC uses them on a running node, and the command line on a stopped home, so both answer alike. Keys are stable;
`api.chain_types` gives the units and encodings. Queries that need a running node are in `rpc.methods`.
"""

import shlex
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from threading import Lock
from typing import TYPE_CHECKING, cast

from bflnode.consensus.chain.block import Block
from bflnode.consensus.chain.past import past_tasks_of
from bflnode.consensus.chain.task import Aggregation, Exclusion, LearningRound, SettledRound, Task, TaskStatus
from bflnode.consensus.chain.terms import has_group_models, selection_of
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.record_json import record_to_json
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import AccountId, BlobId, BlockId, Hash, TransactionId
from bflnode.consensus.economy.reputation import settled_rounds
from bflnode.consensus.economy.scheduling import ENDED
from bflnode.consensus.governance.votes import decision_votes
from bflnode.consensus.rounds.cacc_packing_queue import packing_queue
from bflnode.consensus.rounds.duties import last_part, last_settled
from bflnode.consensus.rounds.registration import newcomers_base
from bflnode.consensus.rounds.screening.verdicts import after_screening
from bflnode.consensus.state.archive import History
from bflnode.consensus.state.membership import REMOVED, lineage, voting_members
from bflnode.consensus.state.tables import (
    ACCOUNTS,
    ADMISSION_POOL,
    PARTICIPANTS,
    SETTLED,
    SUPPLY,
    TASKS,
    all_tasks,
    current_beacon,
    current_queue,
    current_validators,
    participant_key,
    round_of,
    settled_key,
    stake_of,
)
from bflnode.consensus.state.tree import StateReader
from bflnode.consensus.validators.staking import validator_status
from bflnode.node.api import chain_types, learning_types
from bflnode.node.api.errors import NO_TASKS, InspectionError
from bflnode.node.api.private_findings import private_finding_texts
from bflnode.node.api.selection_types import BEST
from bflnode.node.api.site_model_types import Verdict
from bflnode.node.api.statement import Statement
from bflnode.node.audit.refund_check import with_refund_check
from bflnode.node.audit.statement import StatementCache
from bflnode.node.chain.file_access import withholding_reason
from bflnode.node.chain.participation import task_notes
from bflnode.node.chain.task_history import TaskHistory
from bflnode.node.chain.task_reputation import task_bars
from bflnode.node.chain.task_result import (
    attendance_cautions,
    has_stopped_training,
    last_successful_round,
    was_cancelled,
)
from bflnode.node.config.account_labels import with_names
from bflnode.node.config.home import Home, HomeError
from bflnode.node.findings.record import Severity
from bflnode.node.findings.screening import private_findings
from bflnode.node.journal import Journal, RoundEntry, thinned
from bflnode.node.membership.member_names import MemberNames
from bflnode.node.models.result_groups import (
    choice_refusal,
    final_groups,
    group_origin,
    group_remarks,
    outsider_refusal,
    own_group,
    result_groups,
    shared_groups,
)
from bflnode.node.models.served_task import has_trained, read_choice, served_task
from bflnode.node.privacy.guarantee import epsilons_told, exposure, public_json
from bflnode.node.runtime.health.standing_advice import advice
from bflnode.node.support.formatting import MIN_PREFIX, hex_digits
from bflnode.node.task_profile import profile_of
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.errors import StorageError

from . import rewards as inspection_rewards
from . import rounds as inspection_rounds
from .cluster_evidence import cluster_evidence
from .contribution import prospect_json
from .manifests import manifest_json
from .references import by_prefix, completed_id, find_account, find_task
from .selection import (
    best_cautions,
    best_global_result,
    best_result,
    find_group,
    group_result,
    result_origin,
    round_group_cautions,
    single_update_cautions,
)
from .shapley import with_evaluation
from .task_remarks import left_out_cautions, split_cautions
from .tasks import (
    Roster,
    expelled_accounts,
    latest_entry,
    participation,
    publishing,
    queue_role,
    rounds_ended,
    settled_height,
    status_reason,
    task_json,
    task_line,
)
from .transactions import account_transactions, block_rounds, transaction_details, transaction_line
from .validators import offences_json, validator_json, validators_away, validators_json
from .withholding import obtainable_model, with_withholding

if TYPE_CHECKING:
    from bflnode.consensus.lightclient.proof_file import ProvenResult
    from bflnode.node.models.final_scores import SiteTask
    from bflnode.node.privacy.datasets.store import DatasetStore

MAX_LISTED = 100
"""Most blocks in one answer: each is read and decoded."""

HISTORY_LISTED = 20
"""Balance changes of an account in one answer."""


MOST_WANTED = (
    *(TaskStatus.RUNNING, TaskStatus.VALUING, TaskStatus.DONE),
    *(TaskStatus.REGISTRATION, TaskStatus.PROPOSED, TaskStatus.CANCELLED),
)
"""Which task is meant where nobody names one, by status; of several the latest."""


@dataclass(frozen=True, slots=True)
class Sources:
    """The stores that `ChainQueries` reads.

    Attributes:
        store: the chain.
        state: after the store's tip.
        blobs: models and probe sets.
        journal: what this node did.
        account: this node's own.
        home: holds the owner's approvals and choice of model; without it there are none.
    """

    store: ChainStore
    state: StateReader
    blobs: BlobStore
    journal: Journal
    account: AccountId
    home: Home | None = None

    @property
    def history(self) -> History:
        """The state together with the records of archived tasks."""
        return self.store.history(self.state)


class ChainQueries:
    """Looks up blocks, transactions, accounts, tasks, rounds, rewards and models on one node's chain."""

    def __init__(self, sources: Sources) -> None:
        self._sources = sources
        self._store = sources.store
        self._state = sources.history
        self._counting, self._rounds = Lock(), TaskHistory[int]()
        self._datasets: DatasetStore | None = None
        self._statements = StatementCache()
        self._names = MemberNames(sources.home)

    @property
    def sources(self) -> Sources:
        """What it reads."""
        return self._sources

    @property
    def account_id(self) -> AccountId:
        """This node's own account."""
        return self._sources.account

    # The chain

    def status(self) -> chain_types.ChainStatus:
        """Where the chain is, and this account in it."""
        tip = self._store.tip()
        record = ACCOUNTS.get(self._state, self.account_id)
        validators = current_validators(self._state)
        latest = latest_entry(self._sources.state, self._sources.journal.by_task(), self._is_complete)
        return {
            "chain": self._store.genesis.name,
            "chain_id": self._store.genesis.chain_id.hex(),
            "height": tip.height,
            "head": tip.block_id.hex(),
            "head_time_ms": tip.time_ms,
            "state_root": tip.state_root.hex(),
            "account": account_text(self.account_id),
            "balance": 0 if record is None else record.balance,
            "is_admitted": record is not None,
            "is_removed": REMOVED.get(self._state, self.account_id) is not None,
            "stake": stake_of(self._state, self.account_id).bonded,
            "standing": validator_status(self._state, self.account_id).value,
            "advice": advice(self._store.genesis, self._state, self.account_id),
            "validators": len(validators),
            "members": None if (members := voting_members(self._state)) is None else len(members),
            "has_vote": self.account_id in decision_votes(self._state),
            "away": [account_text(account) for account in validators_away(self._state)],
            "base": self._store.base,
            "is_halted": False,
            "task_notes": task_notes(self._state, self.account_id),
            "missing_archives": len(self._store.archives.missing()),
            **inspection_rounds.running_json(self._state),
            "running_rounds": inspection_rounds.all_running_json(self._state),
            "settled_rounds": self._settled_rounds(),
            "verification": inspection_rounds.verification_text(len(validators)),
            "accuracy": None if latest is None else inspection_rounds.entry_json(latest),
        }

    def _settled_rounds(self) -> int:
        with self._counting:
            self._rounds.update(self._state, lambda task: rounds_ended(self._state, task))
            return sum(self._rounds.values.values())

    def head(self) -> chain_types.Head:
        """The last block; height 0 is the genesis. Of a block that the chain starts from only the state is here."""
        tip = self._store.tip()
        if tip.height == self._store.base:
            return {
                "height": tip.height,
                "id": tip.block_id.hex(),
                "time_ms": tip.time_ms,
                "state_root": tip.state_root.hex(),
                "transactions": 0,
            }
        return self._block_line(self._store.block(tip.height))

    def blocks(self, *, count: int = 20, before: int | None = None) -> list[chain_types.BlockLine]:
        """The last blocks, newest first.

        Args:
            count: how many, at most `MAX_LISTED`.
            before: only blocks below this height.
        """
        stop = min(self._store.tip().height + 1, before if before is not None else self._store.tip().height + 1)
        start = max(1, stop - max(0, min(count, MAX_LISTED)))
        return [self._block_line(block) for block in self._store.blocks(start, stop)][::-1]

    def _block_line(self, block: Block) -> chain_types.BlockLine:
        header = block.header
        return {
            "height": header.height,
            "id": block.id.hex(),
            "time_ms": header.time_ms,
            "agreement_round": header.round,
            "proposer": account_text(header.proposer),
            "transactions": len(block.transactions),
            "kinds": [transaction.kind.name for transaction in block.transactions],
            "state_root": header.state_root.hex(),
            "size_bytes": len(block.encoded),
        }

    def block(self, reference: int | str) -> chain_types.Block:
        """A block with its transactions and the commit that made it final.

        Args:
            reference: a height, a block id, or "latest". An integer is always a height.

        Raises:
            InspectionError: there is none.
        """
        block = self._find_block(reference)
        commit = self._store.commit(block.height)
        validators = self._store.validator_set(block.header.validators_hash)
        accounts = [] if validators is None else [account_text(one.account) for one in validators.validators]
        signers = [accounts[signature.index] for signature in commit.signatures if accounts]
        return {
            **self._block_line(block),
            "header": record_to_json(block.header),
            "transactions": [transaction_line(transaction) for transaction in block.transactions],
            "size_bytes": len(block.encoded),
            "commit": record_to_json(commit),
            "signers": signers,
            "other_validators": [account for account in accounts if account not in signers],
            "rounds": block_rounds(self._store, self._state, block, self.account_id),
        }

    def _find_block(self, reference: int | str) -> Block:
        tip = self._store.tip().height
        if tip == 0:
            raise InspectionError("the chain has no blocks yet: start the node and wait for the first")
        if reference == "latest":
            return self._store.block(tip)
        if isinstance(reference, int) or self._is_height(reference, tip):
            if not 1 <= int(reference) <= tip:
                raise InspectionError(f"there is no block {reference}: the chain has blocks 1 to {tip}")
            if int(reference) <= self._store.base:
                raise InspectionError(f"block {reference} is not stored on this node: {self._beginning()}")
            return self._store.block(int(reference))
        wanted = 'block: give a height, a block id or "latest"'
        identifier = completed_id(reference, self._store.block_ids, "block", wanted)
        block = None if identifier is None else self._store.block_by_id(BlockId(identifier))
        if block is None:
            if self._store.base:
                raise InspectionError(f"no block here has the id {reference}: {self._beginning()}")
            raise InspectionError(f"no block has the id {reference}: check it with `bflnode chain list`")
        return block

    def _is_height(self, reference: str, tip: int) -> bool:
        """Whether a text means a height. Digits that no height is written as mean an id, if one begins with them."""
        if not (reference.isascii() and reference.isdigit() and len(reference) < 20):
            return False
        is_usual = not reference.startswith("0") and int(reference) <= tip
        return is_usual or len(reference) < MIN_PREFIX or not self._store.block_ids(reference)

    def _beginning(self) -> str:
        """Why something old isn't here, where a node joined by state."""
        base = self._store.base
        return f"this node's chain starts from a snapshot at height {base}; ask a node that has all blocks (--rpc URL)"

    def transaction(self, reference: str) -> chain_types.Transaction:
        """A transaction in a block.

        Raises:
            InspectionError: malformed, or in no block.
        """
        wanted = "transaction id: give 4 to 64 hex digits"
        identifier = completed_id(reference, self._store.transaction_ids, "transaction", wanted)
        stored = None if identifier is None else self._store.transaction(TransactionId(identifier))
        if stored is None:
            if self._store.base:
                raise InspectionError(f"no block here has the transaction {reference}: {self._beginning()}")
            raise InspectionError(f"no block has the transaction {reference}: it may still be pending, or have expired")
        header = self._store.header(stored.height)
        return {
            "status": "included",
            "height": stored.height,
            "index": stored.index,
            "block": header.id.hex(),
            "time_ms": header.time_ms,
            **transaction_details(stored.transaction),
        }

    # Accounts, tasks, queue

    def account(self, reference: str = "") -> chain_types.Account:
        """An account: balance, stake, place in the queue, tasks, latest changes.

        Raises:
            InspectionError: no such account.
        """
        account = self.resolve_account(reference)
        record = ACCOUNTS.get(self._state, account)
        past = past_tasks_of(self._store.genesis, lineage(self._state, account))
        queue = current_queue(self._state)
        tasks = (task for task in all_tasks(self._state) if self._store.archives.has(task.id))
        participations = ((task, PARTICIPANTS.get(self._state, participant_key(task.id, account))) for task in tasks)
        return {
            "account": account_text(account),
            "is_own": account == self.account_id,
            "exists": record is not None,
            "is_removed": REMOVED.get(self._state, account) is not None,
            "balance": 0 if record is None else record.balance,
            "nonce": 0 if record is None else record.nonce,
            "stake": stake_of(self._state, account).bonded,
            "unbonding": stake_of(self._state, account).total - stake_of(self._state, account).bonded,
            "queue_position": queue.index(account) if account in queue else None,
            "tasks": [participation(task, entry) for task, entry in participations if entry is not None],
            "privacy": public_json(exposure(self._state, account, past)),
            "history": [
                {"height": change.height, "balance": change.balance}
                for change in self._store.account_history(account, limit=HISTORY_LISTED)
            ],
        }

    def account_transactions(
        self, reference: str = "", before: int | None = None, *, payments: bool = False
    ) -> chain_types.AccountTransactions:
        """A page of an account's transactions, below a height; `payments` leaves out a node's own duties."""
        account = self.resolve_account(reference)
        return account_transactions(self._store, account, before, self._state, payments=payments)

    def accounts(self) -> list[chain_types.AccountLine]:
        """All accounts, in order of key."""
        return [
            {
                "account": account_text(AccountId(key)),
                "is_own": key == self.account_id,
                "balance": record.balance,
                "nonce": record.nonce,
                "stake": stake_of(self._state, AccountId(key)).bonded,
            }
            for key, record in ACCOUNTS.scan(self._state)
        ]

    def resolve_account(self, reference: str) -> AccountId:
        """An account by its name, id or id prefix; by default this node's.

        Raises:
            InspectionError: malformed, unknown or ambiguous.
        """
        if not reference.strip():
            return self.account_id
        known = [AccountId(key) for key, _ in (*ACCOUNTS.scan(self._state), *REMOVED.scan(self._state))]
        return find_account(reference, self.names(), [*known, self.account_id])

    def names(self) -> dict[str, str]:
        """Each name's account, from the genesis file, decisions and the owner's names.toml."""
        return dict(self._names.accounts(self._sources.state))

    def tasks(self, count: int | None = None) -> list[learning_types.TaskLine]:
        """All tasks, or only the open ones and the last `count`."""
        tasks = all_tasks(self._state)
        first = 0 if count is None else len(tasks) - count
        listed = (task for index, task in enumerate(tasks) if index >= first or task.status not in ENDED)
        return [task_line(task, self._sources.blobs) for task in listed]

    def task(self, reference: str = "") -> learning_types.Task:
        """A task with its specification and participants.

        Raises:
            InspectionError: no such task.
        """
        task = self.resolve_task(reference)
        details = task_json(self._state, task, self._sources.blobs)
        details["findings"] += self._private_findings(task)
        cautions = split_cautions(self._state, task, self._sources.home)
        if "selection" in details:
            details["selection"]["cautions"] += cautions
        else:
            details["remarks"] += cautions
        if has_group_models(task.terms):
            details["remarks"] += group_remarks(self._state, task, self.names())
        prospect, attendance = prospect_json(self._state, task, self.account_id), self._roster().attendance(task)
        if bars := task_bars(self._state, task):  # the roster reads no archives
            attendance["barred"] = bars
        return {
            **details,
            "prospect": prospect,
            "attendance": attendance,
            "has_clusters": profile_of(task).has_clusters,
            "is_founding": task.number < len(self._store.genesis.tasks),
        }

    def _private_findings(self, task: Task, number: int | None = None) -> list[learning_types.SiteFinding]:
        """The private findings of one round or of all rounds. Without a home there are none."""
        found = private_findings(self._state, task, self._sources.home)
        return [one.to_json() for one in found if number in (None, one.round)]

    def _with_private_cautions(self, answer: learning_types.Model, task: Task) -> learning_types.Model:
        """A model with its task's private warnings."""
        warnings = [one for one in self._private_findings(task) if one["severity"] == Severity.WARNING]
        if not (texts := [with_names(text, self.names()) for text in private_finding_texts({"findings": warnings})]):
            return answer
        if "site" in answer:
            answer["site"]["cautions"] = [*answer["site"]["cautions"], *texts]
        return {**answer, "cautions": [*answer["cautions"], *texts], "private_cautions": texts}

    def _roster(self) -> Roster:
        return Roster.of(self._sources.state, self._store.genesis, self._sources.home)

    def manifest(self, task: str = "") -> learning_types.Manifest:
        """A task's manifest.

        Raises:
            InspectionError: no such task.
        """
        return manifest_json(self._sources.blobs, self.resolve_task(task))

    def publishing(self, architecture: str, class_names: str = "") -> learning_types.Publishing:
        """What publishing a task costs now, and who has such data; names of classes are separated by commas."""
        names = tuple(class_names.split(",")) if class_names else ()
        counts = self._roster().counts()
        found = publishing(self._sources.state, self.account_id, architecture, names, counts["sites"])
        found["counts"] = counts
        return found

    def result(self, task: str = "", number: str = "", cluster: int | None = None) -> learning_types.Result:
        """The global model of a published task's learning round, by default the last settled one, and its file if here.

        The number "best" selects the round with the best pooled metric, and at a site the model that it scored.
        `cluster` selects the model of one of that round's `groups` instead.

        Raises:
            InspectionError: there is none.
        """
        from . import models as inspection_models

        found = self.find_result(task, number)
        whole = best_global_result(self._state, found.task) if number == BEST else found
        groups = [] if whole.is_initial else result_groups(self._state, whole.task, whole.settled, self.names())
        if cluster is not None:
            found = group_result(self._state, whole, groups, cluster)
        answer = inspection_models.model_json(self._sources.blobs, found.task, found.output.hex(), result_origin(found))
        answer = with_withholding(answer, self._state, found.task, self.account_id)
        notes = attendance_cautions(self._state, found.task)
        notes += left_out_cautions(self._state, found.task, self.names())
        notes += round_group_cautions(self._state, found, groups) if found.cluster is None else []
        notes += single_update_cautions(found)
        answer["cautions"] += notes
        answer = self._with_private_cautions(answer, found.task)
        if selection_of(found.task.terms) is not None:  # otherwise the result has no metrics
            answer["cautions"] += split_cautions(self._state, found.task, self._sources.home)
        if number == BEST:
            answer["cautions"] += best_cautions(self._state, found, self.account_id)
        if not task and (home := self._sources.home) is not None and (newer := self._newer_task(found.task, home)):
            answer["cautions"].append(newer)
        rounds = found.task.specification.rounds
        further = {"round": found.round, "rounds": rounds, "notes": notes, "groups": groups}
        result = cast(learning_types.Result, {**answer, **further})
        if found.cluster is not None and (group := _group_of(groups, result["id"])):
            result["group"] = group
        if own := own_group(self._state, found.task, groups, self.account_id):
            result["own_cluster"] = own["cluster"]
            return result
        is_default = cluster is None and found.task.requester not in self._keys()
        if is_default and (
            refusal := self._group_refusal(found.task, groups, result["id"], whole.round if number else 0)
        ):
            result["refusal"] = refusal
        return result

    def _keys(self) -> tuple[AccountId, ...]:
        return lineage(self._state, self.account_id)

    def _group_refusal(self, task: Task, groups: Sequence[learning_types.Group], model: str, number: int = 0) -> str:
        """Why this site gets no model by default: the task's sites have several, and nothing shows which suits it.

        Empty if it gets `model`. `number` names an earlier round.
        """
        if len(groups) < 2 or has_trained(self._state, task, self._keys()):
            return ""
        models = [BlobId(bytes.fromhex(one["model"])) for one in shared_groups(groups)]
        is_withheld = partial(withholding_reason, self._state, task, self.account_id)
        if len(models) > 1 and not (has_stopped_training(task) and any(map(is_withheld, models))):
            return choice_refusal(task, groups, number)
        return "" if task.requester in self._keys() else outsider_refusal(task, groups, model, number)

    def find_result(self, task: str, number: str) -> "ProvenResult":
        """The records behind `result`; raises `InspectionError`."""
        from bflnode.consensus.lightclient.proof_file import describe_result

        owner = self.result_task(task)
        name, last = owner.specification.name, last_successful_round(self._state, owner)
        if last == 0 and (reason := status_reason(self._state, owner)):
            raise InspectionError(f"task {name} has no result: {reason}")
        if last == 0:
            remedy = f"see `bflnode task show {owner.number}`"
            lacking = "has a result" if settled_rounds(self._state, owner) or was_cancelled(owner) else "is settled yet"
            cause = ", and the task was cancelled" if was_cancelled(owner) else ""
            raise InspectionError(f"no learning round of task {name} {lacking}{cause}: {remedy}")
        if number == BEST:
            return best_result(self._state, owner, self.account_id)
        settled, _ = self.find_round(number or str(last), owner.id.hex())
        if isinstance(settled, LearningRound):
            raise InspectionError(f"learning round {number} of task {name} is still running: {last} are settled")
        try:
            return describe_result(owner, settled)
        except Rejection as rejection:
            fault = rejection.values["fault"]
            raise InspectionError(f"task {name}: {fault}; `bflnode model list --full` shows its models") from rejection

    def resolve_task(self, reference: str = "") -> Task:
        """A task by its number, name or the first digits of its id; by default the one that runs, else the latest.

        Other members can move this default, so requests for a model use `model_task`.

        Raises:
            InspectionError: unknown or ambiguous.
        """
        is_whole_id = len(reference) == 64 and not reference.strip("0123456789abcdef")
        if is_whole_id and (found := TASKS.get(self._state, bytes.fromhex(reference))) is not None:
            return found
        tasks = all_tasks(self._state)
        if not tasks:
            raise InspectionError(NO_TASKS)
        if not reference:
            return min(tasks, key=lambda task: (MOST_WANTED.index(task.status), -task.number))
        return find_task(
            reference, tasks, self.account_id, self.names(), lambda task: last_successful_round(self._state, task) > 0
        )

    def task_with_rounds(self, reference: str = "") -> Task:
        """As `resolve_task`. Until a repeating task has settled a round, its name means its predecessor."""
        task = self.resolve_task(reference)
        if not task.repeats or reference not in ("", task.specification.name) or self._last_settled(task):
            return task
        return next((one for one in reversed(all_tasks(self._state)) if one.repeats and one.round > 1), task)

    def model_task(self, reference: str = "") -> Task:
        """A task as in `resolve_task`, but by default the one whose model this node serves.

        Raises:
            InspectionError: unknown or ambiguous, or no task is served.
        """
        from bflnode.node.membership.founding.continuation import previous_homes

        try:
            return self._served_or_named_task(reference)
        except InspectionError as error:
            if self._sources.home is None or not (previous := previous_homes(self._sources.home)):
                raise
            options = " or ".join(f"--home {shlex.quote(str(home.root.absolute()))}" for home in previous)
            raise InspectionError(f"{error}. For the models from before the continuation, give {options}") from error

    def _served_or_named_task(self, reference: str) -> Task:
        if reference or not all_tasks(self._state):
            return self.task_with_rounds(reference)
        try:
            served = served_task(self._store.genesis, self._state, self.account_id, self._sources.home)
        except HomeError as error:
            raise InspectionError(str(error)) from error
        if served is None and not any(profile_of(task).has_model for task in all_tasks(self._state)):
            raise InspectionError("this chain has only analyses, which train no model: see `bflnode task result TASK`")
        if served is None:
            unapproved = "you have published or approved no task: choose one with `bflnode model use TASK`"
            raise InspectionError(self._lost_approval(None) or unapproved)
        return served

    def _lost_approval(self, served: Task | None) -> str:
        """Why a task that this site took part in is not the default; empty if the home has lost no such record."""
        from bflnode.node.models.lost_records import lost_approval, lost_approval_text

        home = self._sources.home
        try:
            if home is None or read_choice(home):
                return ""
            lost = lost_approval(self._state, self.account_id, home, served)
        except HomeError as error:
            raise InspectionError(str(error)) from error
        return "" if lost is None else lost_approval_text(lost)

    def result_task(self, reference: str = "") -> Task:
        """A task as in `model_task`. If there is just one task with terms besides a testnet's, it is the default."""
        tasks = [] if reference else [task for task in all_tasks(self._state) if not task.uses_chain_queue]
        return tasks[0] if len(tasks) == 1 else self.model_task(reference)

    def queue(self, task: str = "") -> chain_types.Queue:
        """A task's packing queue, its current and following aggregators, and all validators."""
        owner = self.resolve_task(task) if task or all_tasks(self._state) else None
        accounts = current_queue(self._state) if owner is None else packing_queue(self._state, owner)
        queue = [account_text(account) for account in accounts]
        current = None if owner is None else round_of(self._state, owner.id)
        validators = self.validators()
        for entry in validators:
            entry["queue_position"] = queue.index(entry["account"]) if entry["account"] in queue else None
        pool, supply = ADMISSION_POOL.get(self._state), SUPPLY.get(self._state)
        return {
            "task": None if owner is None else owner.id.hex(),
            "role": queue_role(owner),
            "election": None if owner is None else inspection_rounds.election_method(owner),
            "queues_all_validators": owner is not None and owner.queues_all_validators,
            "queue": queue,
            "aggregator": None if current is None else account_text(current.aggregator),
            "line": [] if current is None else [account_text(member.account) for member in current.line],
            "validators": validators,
            "beacon": current_beacon(self._state).hex(),
            "admission_pool": 0 if pool is None else pool.amount,
            "supply": 0 if supply is None else supply.amount,
        }

    def validators(self) -> list[chain_types.ValidatorLine]:
        """Who votes on the next block, in the order that commits use, then who has a stake and doesn't vote."""
        return validators_json(self._store.genesis, self._state, self.account_id)

    def validator(self, reference: str = "") -> chain_types.Validator:
        """An account as a validator, and what can be done about its standing.

        Raises:
            InspectionError: no such account.
        """
        return validator_json(self._store.genesis, self._state, self.resolve_account(reference))

    def evidence(self) -> list[chain_types.Offence]:
        """All punishments, with the proofs of double signatures."""
        return offences_json(self._store, self._state)

    # Learning rounds

    def round(self, number: str = "current", task: str = "") -> learning_types.Round:
        """A learning round, running or settled, with what this node measured in it.

        Raises:
            InspectionError: there is none with this number.
        """
        found, owner = self.find_round(number, task)
        entries = self._sources.journal.entries(task=owner.id)
        journal = [entry for entry in entries if entry.number == found.slot.number and self._is_complete(entry)]
        told = epsilons_told(self._state, owner, found.slot.number)
        answer = inspection_rounds.round_json(found, owner, told, journal, self._state)
        answer["findings"] += self._private_findings(owner, found.slot.number)
        answer["expelled"] = expelled_accounts(self._state, owner)
        answer["view"] = inspection_rounds.round_view(self._store, self._state, found, owner, self.account_id)
        return answer

    def rounds(
        self, task: str = "", count: int | None = None, before: int | None = None
    ) -> list[learning_types.RoundLine]:
        """Settled learning rounds of a task, oldest first, a line each.

        Args:
            task: a reference to it.
            count: only so many, the last ones.
            before: only rounds with a lower number.
        """
        owner = self.task_with_rounds(task)
        if count is None and before is None:
            return [inspection_rounds.round_line(settled) for _, settled in SETTLED.scan(self._state, owner.id)]
        last = self._last_settled(owner) + 1
        end = last if before is None else min(last, before)
        first = max(1, end - max(0, MAX_LISTED if count is None else min(count, MAX_LISTED)))
        found = (SETTLED.get(self._state, settled_key(owner.id, number)) for number in range(first, end))
        return [inspection_rounds.round_line(settled) for settled in found if settled is not None]

    def timeline(self, task: str = "", before: int | None = None) -> learning_types.Timeline:
        """Each member's part in a task's last settled rounds, or in those below a number."""
        owner = self.task_with_rounds(task)
        last = self._last_settled(owner)
        return inspection_rounds.timeline_json(self._state, owner, last if before is None else min(last, before - 1))

    def clusters(self, number: str = "latest", task: str = "") -> learning_types.Clusters:
        """The clusters of a learning round and the similarities that they come from.

        Raises:
            InspectionError: no such round, or not aggregated.
        """
        found, owner = self.find_round(number, task)
        found = after_screening(found) if isinstance(found, LearningRound) else found
        if found.aggregation is None:
            raise InspectionError(f"learning round {found.slot.number} has no clusters: it was not aggregated (yet)")
        answer = inspection_rounds.clusters_json(found, found.aggregation)
        if answer["similarities"] and profile_of(owner).has_clusters:
            validators = inspection_rounds.round_validators(self._store, found)
            answer["evidence"] = cluster_evidence(self._state, self._sources.blobs, found, owner, validators)
        return answer

    def statement(self, task: str = "") -> Statement | None:
        """Each site's pay for a whole task; None while rounds are left for another request."""
        owner = self.task_with_rounds(task)
        found = self._statements.statement(self._store.genesis, self._state, owner)
        if found is None:
            return None
        return with_evaluation(self._state, owner, with_refund_check(self._store, self._state, owner, found))

    def rewards(self, number: str = "latest", task: str = "") -> learning_types.Rewards:
        """Who got what in a settled learning round.

        Raises:
            InspectionError: no such round, or not settled yet.
        """
        found, owner = self.find_round(number, task)
        if isinstance(found, LearningRound):
            running = found.slot.number
            raise InspectionError(
                f"learning round {running} is in {found.phase.name}: nobody is paid before it settles"
            )
        return inspection_rewards.rewards_json(found, owner, self._state)

    def explain_reward(self, number: str = "latest", client: str = "", task: str = "") -> learning_types.Reward:
        """Why a client got what it got in a learning round, with the transactions that show it.

        Raises:
            InspectionError: no such round or account.
        """
        found, owner = self.find_round(number, task)
        account = self.resolve_account(client)
        participant = PARTICIPANTS.get(self._state, participant_key(owner.id, account))
        answer = inspection_rewards.explain(self._store, found, owner, account, participant, self._state)
        private = self._private_findings(owner, found.slot.number)
        answer["findings"] += [one for one in private if one["site"] == answer["client"]]
        return answer

    def find_round(self, reference: str, task: str) -> tuple[LearningRound | SettledRound, Task]:
        """A learning round and its task: the round by number, "current" or "latest".

        Raises:
            InspectionError: there is none with this number.
        """
        owner = self.resolve_task(task) if reference == "current" else self.task_with_rounds(task)
        current = round_of(self._state, owner.id)
        last = self._last_settled(owner)
        if reference == "current" and current is not None:
            return current, owner
        if reference in ("current", "latest"):
            number = last
        elif reference.isascii() and reference.isdigit() and len(reference) < 10:
            number = int(reference)
        else:
            raise InspectionError(f'{reference!r} is not a learning round: give its number, "current" or "latest"')
        if number == 0 and reference in ("current", "latest"):
            advice = self._earlier_task_advice(owner)
            raise InspectionError(f"no learning round of task {owner.specification.name} is settled yet{advice}")
        if current is not None and number == current.slot.number:
            return current, owner
        settled = SETTLED.get(self._state, settled_key(owner.id, number))
        if settled is None:
            there = f"settled rounds are 1 to {last}" if last else "none is settled yet"
            there += self._repetition_advice(owner, number)
            raise InspectionError(f"task {owner.specification.name} has no learning round {number}: {there}")
        return settled, owner

    def _earlier_task_advice(self, owner: Task) -> str:
        """Names the last earlier task that has a settled round; empty if there is none."""
        for earlier in reversed(all_tasks(self._state)):
            if earlier.number < owner.number and self._last_settled(earlier):
                return f": for the earlier task {earlier.specification.name}, give --task {earlier.number}"
        return ""

    def _repetition_advice(self, owner: Task, number: int) -> str:
        """Names the last earlier run of a repeating task that has this round; empty if there is none."""
        for earlier in reversed(all_tasks(self._state)) if owner.repeats else ():
            if earlier.repeats and earlier.number < owner.number and 1 <= number <= self._last_settled(earlier):
                advice = f"for the earlier round {number}, give --task {earlier.number}"
                return f". It has restarted as task {owner.number}: {advice}"
        return ""

    def _last_settled(self, owner: Task) -> int:
        """The number of a task's last settled learning round; 0 before the first."""
        if SETTLED.get(self._state, settled_key(owner.id, owner.round)):
            return owner.round
        return rounds_ended(self._state, owner)

    # Models and journal

    def models(self, *, number: str = "", task: str = "") -> list[learning_types.ModelLine]:
        """The models and sample files of a task, in all rounds or in one, and whether they are here."""
        from . import models as inspection_models

        owner = self.model_task(task)
        settled = [record for _, record in SETTLED.scan(self._state, owner.id)]
        running = round_of(self._state, owner.id)
        rounds: list[LearningRound | SettledRound] = [*settled, *([running] if running else [])]
        if number:
            rounds = [self.find_round(number, owner.id.hex())[0]]
        lines = inspection_models.models_json(self._sources.blobs, owner, rounds, with_task=not number)
        return [{**line, "task": owner.id.hex()} for line in lines]

    def model(
        self, *, identifier: str = "", client: str = "", cluster: int | None = None, number: str = "", task: str = ""
    ) -> learning_types.Model:
        """One model and the file it is in, if it is here.

        By id, by client and round, by cluster and round; without any of these the one this account trains from next.
        A round alone selects its global model, which is its group's at a site in a group.

        Raises:
            InspectionError: no such model.
        """
        from . import models as inspection_models

        remembered = home = None
        groups: list[learning_types.Group] = []
        if identifier:
            owner, line = self._model_by_id(hex_digits(identifier), task)
            found, origin, made_in = line["id"], line["origin"], line["round"] or 0
            if line["kind"] in inspection_models.NOT_MODELS:
                raise InspectionError(f"{found[:12]} is the {origin}, not a model: see `bflnode model list --full`")
        elif client or cluster is not None or number not in ("", "latest"):
            record, owner = self.find_round(number or "latest", self.model_task(task).id.hex())
            if not profile_of(owner).has_clusters:
                if client or cluster not in (None, 0, 1):  # the number after the last cluster means the global model
                    raise InspectionError(
                        f"task {owner.specification.name} sums its clients' vectors, so a round has only the global "
                        'model: choose cluster 0 (client models need solver = "gradient" without secure aggregation)'
                    )
                cluster = 0
            account = self.resolve_account(client) if client else None
            if account is None and isinstance(record, SettledRound):
                groups = result_groups(self._state, owner, record, self.names())
            record = inspection_models.without_moments(owner, record)
            is_of_round = account is None and cluster is None
            if is_of_round and record.aggregation is not None:
                cluster = self._round_cluster(owner, record.slot.number, record.aggregation, groups)
            chosen = inspection_models.choose(record, account, cluster)
            if chosen is not None:
                (found, origin), made_in = chosen, record.slot.number
                origin = f"global model of round {made_in}" if is_of_round and not groups else origin
            elif account is None and (group := find_group(self._state, owner, record, cluster, self.names())):
                found, origin, made_in = group.output.hex(), result_origin(group), group.round
            else:
                raise InspectionError(inspection_models.why_not(record, account, cluster))
        else:
            owner = self.model_task(task)
            participant = PARTICIPANTS.get(self._state, participant_key(owner.id, self.account_id))
            reached = replace(owner, round=settled_rounds(self._state, owner) + 1)  # also where there is no next one
            base = newcomers_base(self._state, reached) if participant is None else participant.base
            base = obtainable_model(self._state, owner, self.account_id, base)
            found = base.hex()
            origin = f"model that this node {'received last' if has_stopped_training(owner) else 'trains from next'}"
            made_in = inspection_models.output_round(self._state, owner, base)
            groups = final_groups(self._state, owner, self.names())
            if own := own_group(self._state, owner, groups, self.account_id):
                origin = group_origin(own) if own["model"] == found else origin
            elif participant is None and made_in and has_stopped_training(owner):
                origin = f"shared model of round {made_in} of a task without this site"
            home = self._sources.home
            last = last_part(self._state, owner, self.account_id)
            remembered = None if last is None or last.revealed is None else last.revealed.model
            if last and last.exclusion is Exclusion.OVERSIZED and profile_of(owner).keeps_personal_model:
                remembered = None
        if not profile_of(owner).has_model:
            raise InspectionError(
                f"task {owner.specification.name} is an analysis and has no model: `bflnode task result "
                f"{owner.number}` shows its result"
            )
        base_of = partial(inspection_models.update_base, self._state, owner)
        answer = inspection_models.model_json(
            self._sources.blobs,
            owner,
            found,
            origin,
            remembered,
            number=made_in,
            base=base_of(made_in, found),
            memory_base=None if remembered is None else base_of(last_settled(self._state, owner), remembered.hex()),
            home=home,
        )
        answer = with_withholding(answer, self._state, owner, self.account_id)
        answer["cautions"] += left_out_cautions(self._state, owner, self.names())
        if group_of_model := _group_of(shared_groups(groups), found):
            answer["group"] = group_of_model
        is_default = not (identifier or client) and cluster is None
        is_shared = is_default and remembered is None and answer["memory"] is None
        if is_shared and (refusal := self._group_refusal(owner, groups, found)):
            answer["refusal"] = refusal
        if home is None:
            return answer
        answer = self._with_private_cautions(self._with_site_models(answer, owner, home), owner)
        if not task and (lost := self._lost_approval(owner)):
            return inspection_models.with_site_caution(answer, f"This is an earlier task's model: {lost}.")
        if not task and (newer := self._newer_task(owner, home)):
            return inspection_models.with_site_caution(answer, newer)
        return answer

    def _round_cluster(
        self, task: Task, number: int, aggregation: Aggregation, groups: Sequence[learning_types.Group]
    ) -> int:
        """The cluster number of a round's global model at this site."""
        if own := own_group(self._state, task, groups, self.account_id):
            return own["cluster"]
        if len(shared_groups(groups)) > 1 or (task.terms is None and len(aggregation.outputs) > 1):
            raise InspectionError(choice_refusal(task, groups, number))
        return len(aggregation.outputs) - 1

    def _newer_task(self, served: Task, home: Home) -> str:
        from bflnode.node.models.served_task import newer_task_caution

        try:
            return newer_task_caution(self._store.genesis, self._state, self.account_id, home, served)
        except HomeError:  # a chosen model stays available with a damaged ledger, which has its own caution
            return ""

    def _site_task(self, task: Task, home: Home) -> "SiteTask":
        from bflnode.node.models.final_scores import site_task
        from bflnode.node.models.lost_records import removed_keys

        former_keys: tuple[AccountId, ...] = ()
        with suppress(HomeError):  # the gate reports a damaged record
            former_keys = removed_keys(home)
        return site_task(self._state, task, self.account_id, former_keys)

    def _dataset_store(self, home: Home) -> "DatasetStore":
        from bflnode.node.privacy.datasets.store import DatasetStore

        self._datasets = self._datasets or DatasetStore.of(home)
        return self._datasets

    def _with_site_models(self, found: learning_types.Model, task: Task, home: Home) -> learning_types.Model:
        """The shared model stays available if the settings or the privacy ledger are damaged."""
        from bflnode.node.models.next_step import finished_task, with_next_step

        from . import models as inspection_models

        part = self._site_task(task, home)
        try:
            found = inspection_models.with_site_models(found, self._dataset_store(home), part, self._sources.journal)
        except HomeError, StorageError:
            caution = "This site's own models and their scores cannot be checked: run `bflnode doctor`."
            return {**found, "cautions": [*found["cautions"], caution]}
        if part.round and not (part.has_trained or found["memory"] or task.requester in self._keys()):
            found["site"]["is_foreign"] = True
        if found["site"]["status"] == "scored":
            finished = finished_task(self._state, self._sources.blobs, task, self.learning_curve(task.id.hex()))
            found["site"] = with_next_step(found["site"], finished)
        return found

    def verdict(self, task: str = "") -> Verdict | None:
        """The `verdict` in `model`'s `site`, at a fraction of the cost; None where `model` has none.

        Raises:
            InspectionError: no such task, or the settings or the privacy ledger are damaged.
        """
        from .models import SiteScoring

        owner, home = self.model_task(task), self._sources.home
        if home is None or not profile_of(owner).has_model:
            return None
        part = self._site_task(owner, home)
        try:
            return SiteScoring.read(self._dataset_store(home), part).verdict(home, self._sources.journal)
        except (HomeError, StorageError) as error:
            raise InspectionError("this site's scores cannot be checked: run `bflnode doctor`") from error

    def _model_by_id(self, prefix: str, task: str) -> tuple[Task, learning_types.ModelLine]:
        """A model of the named task; without one, of the served task, or else of the oldest task that has it."""

        def matching(*owners: Task) -> list[tuple[Task, learning_types.ModelLine]]:
            lines = ((owner, line) for owner in owners for line in self.models(task=owner.id.hex()))
            return [(owner, line) for owner, line in lines if line["id"].startswith(prefix)]

        found = matching(self.model_task(task))
        if not found and not task:
            found = matching(*all_tasks(self._state))
        by_prefix(prefix, [bytes.fromhex(line["id"]) for _, line in found], "model")  # refuses none and several
        return found[0]

    def journal(self, count: int | None = None, task: str | None = None) -> list[learning_types.JournalEntry]:
        """What this node measured in each learning round, or in so many last ones, by task and round."""
        entries = self._sources.journal.entries(count, None if task is None else self.resolve_task(task).id)
        entries = tuple(one for one in entries if not self._awaits_release(one))
        lines = [inspection_rounds.entry_json(entry) for entry in entries]
        if len({entry.task for entry in entries}) > 1:
            for entry, line in zip(entries, lines, strict=True):
                is_known = self._store.archives.has(Hash(bytes.fromhex(entry.task)))
                line["settled_height"] = settled_height(self._state, entry) if is_known else None
        return lines

    def learning_curve(self, task: str = "") -> list[learning_types.JournalEntry]:
        """A bounded, evenly spaced sample of this node's journal over a whole task."""
        journal, task_id = self._sources.journal, self.resolve_task(task).id
        entries = journal.with_curves(journal.entries(task=task_id), task_id)
        return [inspection_rounds.entry_json(entry) for entry in thinned(entries) if not self._awaits_release(entry)]

    def _awaits_release(self, entry: RoundEntry) -> bool:
        """Whether an entry is between training and the release of its model in a running round, or lacks scores yet."""
        is_known = entry.is_unreleased and self._store.archives.has(Hash(bytes.fromhex(entry.task)))
        return (is_known and settled_height(self._state, entry) is None) or self._awaits_scores(entry)

    def _is_complete(self, entry: RoundEntry) -> bool:
        return not (entry.is_unreleased or self._awaits_scores(entry))

    def _awaits_scores(self, entry: RoundEntry) -> bool:
        """Whether the round's personalisation is pending. Released programs expect its scores in every entry."""
        if entry.post is not None or entry.received is None or (home := self._sources.home) is None:
            return False
        from bflnode.node.models.pending_personalisation import awaited_pending

        pending = awaited_pending(home, Hash(bytes.fromhex(entry.task)))
        return pending is not None and pending.number == entry.number


def _group_of(groups: Sequence[learning_types.Group], model: str) -> learning_types.Group | None:
    return next((one for one in groups if one["model"] == model), None)
