"""Chooses and checks the requester's dataset for a task that it publishes, before anything is paid."""

import json
import shlex
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from hashlib import sha256

from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.codec.types import Hash
from bflnode.fl.data.samples import DatasetError
from bflnode.node.actions.datasets import open_gate
from bflnode.node.actions.errors import OperationError
from bflnode.node.api.dataset_choice import FIRST_ALLOWED, TASK_NAME, ChoiceFacts, choice_text
from bflnode.node.chain.participation import NOT_NAMED
from bflnode.node.chain.unconfirmed import IsAttempt, unconfirmed_payments
from bflnode.node.config.home import Home, HomeError
from bflnode.node.ingest.datasets import summary
from bflnode.node.owner.approval_plan import needed_embedding
from bflnode.node.owner.binding import (
    DatasetChoice,
    SeveralDatasetsError,
    candidates_with_all_consents,
    choose_dataset,
    fits,
)
from bflnode.node.owner.enrolment import approval_entry
from bflnode.node.owner.overview import offer
from bflnode.node.owner.risk_list import task_risks
from bflnode.node.privacy.budget_text import epsilon_text
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.dataset_choices import save_advance_choice
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.ledger import bound_dataset
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.queries.reader import Reader
from bflnode.node.support.formatting import listed, printable, short
from bflnode.node.tasks.publish import Draft
from bflnode.storage.blob_store import BlobStore

from .pacing import dataset_epsilons
from .quote import PacedEpsilon, PublicationReview
from .review import publishes_draft

DRAFT_ID = Hash(sha256(b"draft").digest())
"""Stands for the id of a task that is not signed yet."""


@dataclass(frozen=True, slots=True)
class DataRequest:
    """The owner's part in a publication.

    Attributes:
        dataset: the dataset that the owner names.
        is_approving: whether an approval follows the publication.
        asks_owner: whether a person gives that approval's consents. A program's approval accepts every risk, follows
            `recipe add`, and never lifts a table's default privacy.
        is_optional: a refusal of `dataset` is only a warning, because it was named for its dictionary.
        ask: lets the owner choose among several datasets; None in a script.
    """

    dataset: str = ""
    is_approving: bool = False
    asks_owner: bool = False
    is_optional: bool = False
    ask: Callable[[Sequence[str]], str] | None = None


@dataclass(frozen=True, slots=True)
class RequesterDataset:
    """The outcome of `review_dataset`.

    Attributes:
        choice: None if the home has no choice to make, or makes it in a later approval.
        is_settled: whether publishing fixes the choice. Otherwise the node makes it again when it registers.
        warning: why this site will not take part.
        obstacle: why the task must not be published.
        attempts: the ids of this request's unconfirmed transactions.
        classes_warning: that other sites may train on data with other classes.
        budget: as `own_budget` in a plan; empty if the task would cost this site none.
        paced: the dataset and its epsilons, as in a plan's `pacing`; None if no limit of this site applies.
    """

    choice: DatasetChoice | None = None
    is_settled: bool = False
    warning: str = ""
    obstacle: str = ""
    attempts: tuple[str, ...] = ()
    classes_warning: str = ""
    budget: str = ""
    paced: tuple[str, list[PacedEpsilon]] | None = None

    @property
    def dataset(self) -> str:
        """The chosen dataset's name; may be empty."""
        return "" if self.choice is None else self.choice.dataset

    @property
    def facts(self) -> ChoiceFacts | None:
        """The choice, if there were others and it will take effect."""
        is_shown = self.choice is not None and self.choice.others and not (self.warning or self.obstacle)
        return self.choice.facts if self.choice is not None and is_shown else None

    @property
    def notes(self) -> list[str]:
        """The lines for the owner."""
        warnings = [f"Warning: {text}." for text in (self.warning, self.classes_warning) if text]
        if (facts := self.facts) is None:
            return warnings
        return ["Warning: " * (facts["reason"] == FIRST_ALLOWED) + choice_text(facts), *warnings]

    def amend(self, plan: PublicationReview) -> None:
        """Add the choice, the warning or the obstacle to a plan."""
        plan["notes"] += self.notes
        plan["obstacle"] = plan["obstacle"] or self.obstacle
        if (facts := self.facts) is not None:
            plan["dataset_choice"] = facts
        if self.budget:
            plan["own_budget"] = self.budget
        if self.paced is not None and "pacing" in plan:
            plan["pacing"]["dataset"], plan["pacing"]["epsilons"] = self.paced

    def bind(self, home: Home, task: str) -> None:
        """Fix the dataset of a task, by id. Call this before its transaction is sent."""
        if self.choice is not None and self.is_settled:
            save_advance_choice(home, task, self.choice.facts)

    def recording(self, home: Home, record: Callable[[str], None]) -> Callable[[str], None]:
        """Bind the earlier attempts, and return the argument `record` of `publish_draft`, which binds new ones.

        Raises `OperationError` with the obstacle, which `require_publishable` ignores if a payment is resumed.
        """
        if self.obstacle:
            earlier = ". An earlier attempt may have published the task: see `bflnode task list`"
            raise OperationError(self.obstacle + earlier * bool(self.attempts))
        for task in self.attempts:
            self.bind(home, task)

        def bind_and_record(task: str) -> None:
            self.bind(home, task)
            record(task)

        return bind_and_record


def review_dataset(
    reader: Reader, home: Home, order: Draft, request: DataRequest, is_attempt: IsAttempt | None = None
) -> RequesterDataset:
    """Choose this site's dataset for a draft, and check it as an approval would. Binds nothing."""
    names = DatasetStore.of(home).names()
    has_choice = bool(request.dataset) or len(names) > 1
    if not (has_choice or (names and order.body.terms.epsilon_milli)):
        return RequesterDataset()
    if not has_choice:
        try:
            return _with_budget(RequesterDataset(), *draft_context(reader, home, order, is_attempt)[:3])
        except HomeError, OperationError:  # a damaged privacy ledger prevents an approval, but no publication
            return RequesterDataset()
    gate, context, task, attempts = draft_context(reader, home, order, is_attempt)
    if not context.is_client or task.refusal == NOT_NAMED:
        return RequesterDataset()
    if task.id != DRAFT_ID and (bound_dataset(home, task.key) or not task.is_open):
        return RequesterDataset(warning=other_binding_text(home, task.key, request.dataset))
    if request.asks_owner and needed_embedding(gate, context, task, request.dataset):
        return RequesterDataset()  # the approval makes the dataset
    own = replace(_reviewed(gate, context, task, request), attempts=attempts)
    own = _with_budget(own, gate, context, task)
    return replace(own, classes_warning=_classes_warning(gate.store, task, order, own.dataset))


def draft_context(
    reader: Reader, home: Home, order: Draft, is_attempt: IsAttempt | None = None
) -> tuple[Gate, GateContext, TaskView, tuple[str, ...]]:
    """The gate, a context with the draft's task, that task, and the ids of this request's unconfirmed transactions.

    The task is the one that such a transaction has published, or else has `DRAFT_ID`.
    """
    gate, context = open_gate(home, reader, is_writing=False)
    sent = unconfirmed_payments(home, reader.status()["chain_id"])
    attempts = tuple(one.id.hex() for one in sent if (is_attempt or partial(publishes_draft, order))(one))
    task = next(filter(None, map(context.task, attempts)), None)
    if task is None:
        task = _draft_view(home, order)
        context = replace(context, tasks=(*context.tasks, task))
    return gate, context, task, attempts


def other_binding_text(home: Home, task: str, dataset: str) -> str:
    """A warning if a task that was published earlier is bound to another dataset than the named one."""
    if not dataset or (bound := bound_dataset(home, task)) in ("", dataset):
        return ""
    return f"task {short(task)} is already bound to dataset {bound}, and keeps it: publish a new task to use {dataset}"


def _reviewed(gate: Gate, context: GateContext, task: TaskView, request: DataRequest) -> RequesterDataset:
    choice = choose_dataset(gate, context, task, request.dataset)
    joins_unasked = context.is_automatic and bool(choice.dataset) and not choice.refusal
    if request.is_approving and not (choice.is_fixed or joins_unasked):
        found = candidates_with_all_consents(gate, context, task, asks_owner=request.asks_owner)
        choice = choose_dataset(gate, context, task, found=found)
    if not (choice.is_fixed or joins_unasked or request.is_approving):
        # A later approval chooses. Only a refusal that keeps an automatic node out is news.
        is_blocked = context.is_automatic and choice.reason == TASK_NAME and _refusal(gate, context, task, choice)
        return RequesterDataset(warning=_warning(choice.dataset, is_blocked) if is_blocked else "")
    if choice.options and request.ask is not None:
        choice = choose_dataset(gate, context, task, request.ask(choice.options))
    elif choice.options and not joins_unasked and request.asks_owner:
        return RequesterDataset(obstacle=str(SeveralDatasetsError(choice.options)))
    if not choice.dataset:
        return RequesterDataset()
    refusal = _refusal(gate, context, task, choice, asks_owner=request.asks_owner)
    own = RequesterDataset(choice, is_settled=choice.is_fixed or (request.is_approving and not refusal))
    if not refusal:
        return own
    takes_part = request.is_approving or (context.is_automatic and not task.profile.needs_code_approval)
    if choice.is_fixed and takes_part and not request.is_optional:
        return replace(own, obstacle=f"this site cannot take part with dataset {choice.dataset}: {refusal}")
    return replace(own, warning=_warning(choice.dataset, refusal))


def _with_budget(own: RequesterDataset, gate: Gate, context: GateContext, task: TaskView) -> RequesterDataset:
    """Add the budget of the chosen dataset, or else of the one that an approval would propose."""
    if not (task.is_private and context.is_client and task.id == DRAFT_ID):
        return own
    try:
        if not (name := own.dataset or choose_dataset(gate, context, task).dataset):
            return own
        paced = (name, dataset_epsilons(gate, context, task, name)) if context.limit and not task.refusal else None
        return replace(own, budget=_budget_text(gate, context, task, name), paced=paced)
    except PolicyError, DatasetError:  # the approval gives the reason
        return own


def _budget_text(gate: Gate, context: GateContext, task: TaskView, name: str) -> str:
    cost = offer(gate, context, task, name)
    if not context.limit or "tasks_left" in cost:
        return f"dataset {name}: {epsilon_text(cost)}"
    epsilon = gate.largest_epsilon(context, task, approval_entry(gate, context, task, name))
    fitting = f"the largest epsilon that fits is {epsilon:g}" if epsilon else "no smaller epsilon fits either"
    return f"dataset {name} has too little left, so this site cannot take part: {fitting}"


def _classes_warning(store: DatasetStore, task: TaskView, order: Draft, chosen: str) -> str:
    """Empty unless the task names no classes, and this home's fitting datasets show that their names matter."""
    if order.schema or order.body.terms.class_names or order.model.manifest.class_names:
        return ""
    fitting = [name for name in store.names() if task.profile.defines_inputs and fits(store, task, name)]
    names = {name: summary(store.path(name)).class_names for name in fitting}
    if len(set(names.values())) < 2:
        return ""
    options = {name: shlex.quote(f"classes={json.dumps(one, ensure_ascii=False)}") for name, one in names.items()}
    advice = " or ".join(
        f"`--set {options[name]}` for {name}" for name in names if chosen not in names or name == chosen
    )
    return printable(
        f"the task names no classes, and the datasets {listed(fitting)} fit it with different ones. Other sites may "
        f"train on either, whichever this site uses. To prevent that, publish the task with {advice}"
    )


def _warning(dataset: str, refusal: str) -> str:
    return f"this site cannot take part with dataset {dataset}, and uses no other unless you name it: {refusal}"


def _refusal(
    gate: Gate, context: GateContext, task: TaskView, choice: DatasetChoice, *, asks_owner: bool = False
) -> str:
    """Why no approval of the task or its code could succeed."""
    name = choice.dataset
    try:
        if misfit := gate.store.misfit(name, task.specification, task.terms, is_named=True):
            return printable(f"it {misfit}")
        if task.profile.needs_code_approval and not asks_owner:
            gate.check_code_access(context, name, task.requester)
            return ""
        task_risks(gate, context, task, name, asks_owner=asks_owner)
    except (PolicyError, DatasetError) as error:
        return printable(str(error).replace(short(DRAFT_ID.hex()), "TASK"))
    return ""


def _draft_view(home: Home, order: Draft) -> TaskView:
    """A draft as the gate will see it. The gate reads the task's small files from the home, so they are stored."""
    blobs = BlobStore(home.blobs, is_shared=True)
    for content in filter(None, (order.manifest, order.schema, order.plan)):
        blobs.put(content)
    terms = order.terms_in_force
    view = TaskView(DRAFT_ID, order.body.specification, terms, home.load_account(), status=TaskStatus.PROPOSED)
    if terms.sites and view.requester not in terms.sites:
        view = replace(view, refusal=NOT_NAMED)
    return replace(view, takes_abstentions=view.profile.colluders is not None)
