"""Approving and rejecting tasks. Functions raise as the methods of `Gate` do."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from bflnode.consensus.chain.task import is_dropped
from bflnode.consensus.chain.transaction import TaskAbstain
from bflnode.fl.data.manifest import RECIPE_PREFIX
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.models.frozen_names import consent_text, declared_names
from bflnode.fl.recipes.installation import RecipeError
from bflnode.fl.recipes.source_text import encoding_warnings
from bflnode.node.api.chain_types import PendingTask
from bflnode.node.api.dataset_choice import TASK_NAME
from bflnode.node.api.methods import NodeApi
from bflnode.node.api.task_names import open_namesake
from bflnode.node.config.home import Home
from bflnode.node.findings.open_findings import finding_warnings
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.journal import Journal
from bflnode.node.privacy.accounting.budget import last_registration
from bflnode.node.privacy.accounting.history import import_history
from bflnode.node.privacy.accounting.recovery import recover
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.datasets.input_shapes import shape_warning
from bflnode.node.privacy.datasets.new_splits import split_warning
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.disclosure.cohort_rules import absent_sites, abstain_command
from bflnode.node.privacy.disclosure.cohorts import names_text, released_cohort
from bflnode.node.privacy.disclosure.exact import other_analyses
from bflnode.node.privacy.disclosure.risks import (
    DIFFERENCING_RISKS,
    OTHER_SITES,
    RISKS,
    SITE_TOTALS,
    SMALL_FILTER,
    decisions,
    with_consents,
)
from bflnode.node.privacy.disclosure.task_consents import CODE, NO_PRIVACY, TASK_CONSENTS
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.ledger import Event, LedgerEntry, bound_dataset
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.support.formatting import listed, short

from .binding import DatasetChoice, SeveralDatasetsError, candidates_with_all_consents, choose_dataset, require_usable
from .descriptions import ABSTAINED, AT_START, MAX_REASON, NEXT_ROUND
from .enrolment import (
    Consent,
    approval_entry,
    approve,
    candidates,
    has_unbuilt_model,
    register_command,
    reject,
    require_built,
)
from .model_origins import model_origins, split_sources
from .overview import offer
from .query import task_query
from .risk_list import EXACT, Risk, absence_warnings, task_risks

_OTHER_DATASET = ", or name another dataset with --data"


@dataclass(frozen=True, slots=True)
class Choices:
    """The owner's choices in an approval. Without a dataset, `choose_dataset` decides."""

    dataset: str = ""
    consent: Consent = Consent.NONE
    named: tuple[str, ...] = ()

    @property
    def accepted(self) -> frozenset[str]:
        """The names of all risks that these choices accept."""
        names = frozenset(self.named) | ({EXACT} if self.consent else set())
        return names | DIFFERENCING_RISKS if self.consent is Consent.DIFFERENCING else names

    def accepting(self, lacking: Sequence[Risk], risks: Sequence[Risk]) -> "Choices":
        """These choices with further consents, in the order of a task's `risks`."""
        names = [risk.name for risk in risks if risk in lacking or risk.name in self.named]
        named = tuple(one for one in dict.fromkeys((*names, *self.named)) if one != EXACT)
        return replace(self, consent=self.consent or (Consent.EXACT if EXACT in names else Consent.NONE), named=named)

    def options(self, recipe: str = "--recipe FOLDER") -> str:
        """The options of `task approve` that give these consents; `recipe` is the one for the task's code."""
        options = ["--exact"] * bool(self.consent) + ["--allow-differencing"] * (self.consent is Consent.DIFFERENCING)
        return " ".join(
            (*options, *(recipe if one == CODE else with_consents("", [one]).strip() for one in self.named))
        )


@dataclass(frozen=True, slots=True)
class PreparedApproval:
    """An approval that is not recorded yet.

    Attributes:
        offer: the dataset, the cost and any query, as the owner sees them.
        entry: the ledger entry behind that offer.
        risks: all that the task has, accepted or not; empty if no consent allows it.
    """

    gate: Gate
    context: GateContext
    task: TaskView
    choices: Choices
    offer: PendingTask
    entry: LedgerEntry
    risks: tuple[Risk, ...] = ()

    @property
    def warnings(self) -> tuple[str, ...]:
        """The offer's warnings, which stand in its query if it has one."""
        return tuple(self.offer["query"]["warnings"] if "query" in self.offer else self.offer.get("warnings", ()))

    def check(self) -> None:
        """Refuse what `record` would refuse."""
        with self._listing_risks():
            self.gate.check(self.context, self.task, self.entry)

    def record(self, reviewed: LedgerEntry | None = None) -> None:
        """Approve the task, unless its data or the overridden analyses are no longer those of the reviewed entry."""
        consent, named, reviewed = self.choices.consent, self.choices.named, reviewed or self.entry
        if CODE in named:  # the gate has only assumed that the code is installed
            _require_code(self.gate, self.context, self.task, self.entry)
        if has_unbuilt_model(self.gate, self.task):
            self.check()
            require_built(self.gate, self.task, self.entry.dataset)
        with self._listing_risks():
            name, note = self.entry.dataset, self.entry.note
            approve(self.gate, self.context, self.task, name, consent, named=named, reviewed=reviewed, note=note)

    def next_step(self, when: str) -> str:
        """The result of `descriptions.next_step`, or the sites that the node is going to wait for."""
        if _has_left(self.task):
            return _advice_to_return(self.task, self.entry.dataset)
        takes_part = when.startswith((NEXT_ROUND, AT_START))
        if not takes_part or not self.choices.consent or OTHER_SITES in self.choices.accepted:
            return when
        return _awaited_sites(self.gate, self.context, self.task, self.entry.dataset) or when

    @contextmanager
    def _listing_risks(self) -> Iterator[None]:
        try:
            yield
        except PolicyError:
            _refuse_with_risks(self.gate, self.context, self.task, replace(self.choices, dataset=self.entry.dataset))
            raise


def load_gate(home: Home, reader: NodeApi, *, is_writing: bool = True) -> tuple[Gate, GateContext]:
    """The gate of a home, and its context as the node sees it."""
    store, context = DatasetStore.of(home), GateContext.from_json(reader.privacy_context())
    import_history(store, context, Journal(home.rounds), is_durable=is_writing)
    if is_writing:
        recover(store, context, is_final=False)
    origins, sources = model_origins(reader, context), split_sources(reader, store, context)
    return Gate(store), replace(context, model_origins=origins, split_sources=sources)


def open_task(reader: NodeApi, context: GateContext, reference: str) -> TaskView:
    """The task to decide on. Another member could reuse a name, so a name must be unique among open tasks."""
    if shared := open_namesake(reader, reference):
        reference = shared.selected["id"]
    task = context.task(reader.task(reference=reference)["id"])
    if task is None:
        raise PolicyError("the task has only just been published: try again")
    namesakes = [short(one.key) for one in context.tasks if one.is_open and one.specification.name == reference]
    if len(namesakes) > 1 and task.specification.name == reference:
        raise PolicyError(f"several open tasks have that name: give one of the ids {', '.join(namesakes)}")
    if not task.is_open:
        raise PolicyError(f"task {task.specification.name} is over: `bflnode task pending` lists open ones")
    return task


def prepare_approval(gate: Gate, context: GateContext, task: TaskView, choices: Choices) -> PreparedApproval:
    """Choose the dataset, and compute the cost and the query of an approval. Adds no consent; records nothing."""
    choices, choice = resolve_dataset(gate, context, task, choices)
    if choice.refusal:
        _refuse_with_risks(gate, context, task, replace(choices, dataset=choice.dataset), choice.options)
        raise PolicyError(choice.refusal)
    if choice.options:
        raise SeveralDatasetsError(choice.options)
    return prepare_chosen(gate, context, task, choices, choice)


def resolve_dataset(
    gate: Gate, context: GateContext, task: TaskView, choices: Choices
) -> tuple[Choices, DatasetChoice]:
    """The choices and their dataset. Raises if no consent can help.

    A choice with a `refusal` is the best one under further consents. With `options`, the owner has yet to choose.
    """
    require_room(context, task, choices, bound_dataset(gate.store.home, task.key))
    found = {} if choices.dataset else candidates(gate, context, task, choices.consent, named=choices.named)
    choice = choose_dataset(gate, context, task, choices.dataset, found=found)
    if task.takes_part and not choice.is_fixed and len(gate.store.names()) > 1:
        known = ", ".join(gate.store.names())
        raise PolicyError(f"this node is registered for the task: give its dataset with --data NAME, one of {known}")
    if not (choice.refusal and choice.dataset in found):
        return choices, require_usable(gate, context, task, choice, choices.consent, named=choices.named)
    found = candidates_with_all_consents(gate, context, task, asks_owner=True)
    best = choose_dataset(gate, context, task, found=found)
    if best.refusal:
        raise PolicyError(best.refusal if choice.reason == TASK_NAME else "; ".join(dict.fromkeys(found.values())))
    return choices, replace(best, refusal=choice.refusal)


def prepare_chosen(
    gate: Gate, context: GateContext, task: TaskView, choices: Choices, choice: DatasetChoice
) -> PreparedApproval:
    """The rest of `prepare_approval`, after `resolve_dataset`."""
    name = choice.dataset
    try:
        risks = task_risks(gate, context, task, name, asks_owner=True)
    except PolicyError:
        risks = []  # `check` and `record` give the reason
    else:
        _require_known(choices, risks)
        choices = _without_unneeded_lift(gate, task, name, choices, risks)
    entry = replace(approval_entry(gate, context, task, name, choices.consent, named=choices.named), note=choice.note)
    answer = offer(gate, context, task, name)
    if choice.others:
        answer["dataset_choice"] = choice.facts
    if query := task_query(gate, context, task, name, choices.consent, named=choices.named):
        answer["query"] = query
        query["refusal"] = ""  # the gate decides, with the owner's overrides
        if OTHER_SITES in choices.accepted:
            query["warnings"] += absence_warnings(gate, context, task, name)
        query["warnings"] += dataset_findings(gate, task, name)
    elif warnings := task_warnings(gate, context, task, name):
        answer["warnings"] = warnings
    unlisted = [one for one in choices.named if one in RISKS and all(one != risk.name for risk in risks)]
    risks += [Risk(one, RISKS[one], is_required=False) for one in unlisted]
    return PreparedApproval(gate, context, task, choices, answer, entry, tuple(risks))


def missing_consents(gate: Gate, context: GateContext, task: TaskView, choices: Choices) -> tuple[list[Risk], Choices]:
    """The consents that choices lack for their dataset, and the choices with them. Raises if no consent can help."""
    risks = task_risks(gate, context, task, choices.dataset, asks_owner=True)
    _require_known(choices, risks)
    if all(risk.name in choices.accepted for risk in risks if risk.is_required):
        return [], choices
    # A newcomer to a model's cohort is refused once an earlier site has registered, so it is asked now.
    needed = [risk for risk in risks if risk.is_required or (risk.name == SITE_TOTALS and task.profile.has_model)]
    lacking = [risk for risk in needed if risk.name not in choices.accepted]
    return lacking, choices.accepting(lacking, risks)


def refusal_text(lacking: Sequence[Risk], command: str, other_datasets: Sequence[str] = ()) -> str:
    """The missing consents, and the complete command that gives them."""
    reasons = ". Also, ".join(
        "; ".join(risk.details if risk.name in RISKS and risk.details else (risk.text, *risk.details))
        for risk in lacking
    )
    others = f". --data can also name {listed(other_datasets)}" if other_datasets else ""
    return f"{reasons}{others}. To accept {'these risks' if lacking[1:] else 'that risk'}, run `{command}`"


def task_warnings(gate: Gate, context: GateContext, task: TaskView, name: str) -> list[str]:
    """The warnings about using a dataset for a task that has no query.

    For `task show`, a new kind must pass `may_have_warnings`.
    """
    sources = context.split_sources.get(task.key, ())
    about_data = (split_warning(gate.store, task, sources, name), shape_warning(gate.store, task, name))
    return [*filter(None, about_data), *recipe_warnings(gate.store.home, task), *dataset_findings(gate, task, name)]


def dataset_findings(gate: Gate, task: TaskView, name: str) -> list[str]:
    """The warning about a dataset's open findings, until this site takes part in the task."""
    return [] if task.takes_part else finding_warnings(gate.store, name)


def recipe_warnings(home: Home, task: TaskView, folder: Path | None = None) -> Iterator[str]:
    """Read from the site's own copy of the recipe, or the `folder` that becomes it, and never from the requester."""
    if not task.profile.needs_code_approval:
        return
    with suppress(DatasetError):  # the gate refuses a malformed id
        code = folder or RecipeStore(home).place(task.specification.architecture) / "code"
        if entries := declared_names(code / "recipe.py"):
            yield consent_text(entries)
        with suppress(RecipeError):  # the gate refuses a missing or damaged copy
            yield from encoding_warnings(code, task.specification.architecture.removeprefix(RECIPE_PREFIX))


def reject_task(
    gate: Gate,
    context: GateContext,
    task: TaskView,
    reason: str,
    abstain: Callable[[TaskAbstain], object] | None = None,
) -> str:
    """Keep the node out of a task, and return a note on the consequence for the other sites.

    `abstain` sends the owner's consent that they run the analysis without this site; None withholds that consent.
    """
    name = task.specification.name
    if len(reason) > MAX_REASON:
        raise PolicyError(f"the reason has {len(reason)} characters: use at most {MAX_REASON}")
    if task.takes_part:
        raise PolicyError(f"this node already takes part in task {name}: run `bflnode task leave {short(task.key)}`")
    if abstain is not None:
        if not task.profile.counts_in_pins:
            raise PolicyError(f"task {name} is not an exact analysis: omit --allow-differencing")
        if not task.takes_abstentions:
            raise PolicyError(
                "this consent needs edition 5: see `bflnode chain upgrade status`, or omit --allow-differencing and "
                "tell the other sites that they may override their refusal"
            )
        if gate.store.home.load_account() not in task.abstained:
            abstain(TaskAbstain(task.id))
    reject(gate, task, reason)
    note = abstention_advice(gate, context, task) if abstain is None else ABSTAINED
    return " ".join(filter(None, (note, leave_advice(gate, task))))


def leave_advice(gate: Gate, task: TaskView) -> str:
    """The step after a rejection if the node has sent a registration that the chain does not show; otherwise empty."""
    if task.participant is not None or last_registration(gate.ledger.entries(task.key)) is None:
        return ""
    return (
        "This node has already sent its registration, which cannot be recalled. Once a block includes it, the task "
        f"counts on this site until you run `bflnode task leave {short(task.key)}`."
    )


def require_room(context: GateContext, task: TaskView, choices: Choices | None = None, bound: str = "") -> None:
    """Refuse an approval after which the node would not register.

    A node that has left may still consent for another dataset than the `bound` one, which `task register` cannot do.
    """
    if task.refusal:
        raise PolicyError(task.refusal)
    if task.takes_part:
        return
    if not context.is_client:
        raise PolicyError("this node does not train: set training.enabled to true and restart it")
    if _has_left(task):
        name = choices.dataset if choices and choices.dataset and not task.pinned else bound
        if not (choices and choices.accepted and name != bound):
            raise PolicyError(_advice_to_return(task, name) + _OTHER_DATASET * (name == bound and not task.pinned))


def abstention_advice(gate: Gate, context: GateContext, task: TaskView) -> str:
    """The effect of this site's rejection on the other sites; empty if there is none."""
    if not task.profile.counts_in_pins or not task.takes_abstentions:
        return ""
    if gate.store.home.load_account() in task.abstained:
        return ABSTAINED
    earlier = (one for one in context.tasks if one.profile.counts_in_pins)
    if not any(released_cohort(gate.store, one) for one in earlier if one.id != task.id):
        return ""
    return (
        "The sites of your earlier analyses will refuse to run it without yours, because subtracting the results can "
        f"give this site's totals. To let them, run `{abstain_command(task)}`."
    )


def _has_left(task: TaskView) -> bool:
    """Whether the node has left by its owner's choice, and so does not register again by itself."""
    own = task.participant
    return own is not None and own.is_leaving and not is_dropped(own.misses, is_leaving=own.is_leaving)


def _advice_to_return(task: TaskView, name: str) -> str:
    return f"this node has left it: return with `{register_command(task, name)}`"


def _refuse_with_risks(
    gate: Gate, context: GateContext, task: TaskView, choices: Choices, datasets: Sequence[str] = ()
) -> None:
    """The gate stops at the first refusal. Raise one that no consent ends, or else all that the choices lack."""
    lacking, complete = missing_consents(gate, context, task, choices)
    if lacking:
        data = f" --data {choices.dataset}" * (len(gate.store.names()) > 1)
        command = f"bflnode task approve {short(task.key)}{data} {complete.options()}"
        raise PolicyError(refusal_text(lacking, command, [one for one in datasets if one != choices.dataset]))


def _require_code(gate: Gate, context: GateContext, task: TaskView, entry: LedgerEntry) -> None:
    """Check an approval without the gate's assumption that it installs the task's code."""
    gate.check(context, task, replace(entry, consents=tuple(one for one in entry.consents if one != CODE)))


def _without_unneeded_lift(gate: Gate, task: TaskView, name: str, choices: Choices, risks: Sequence[Risk]) -> Choices:
    """A recorded `NO_PRIVACY` would take effect if the dataset's policy became stricter. An earlier one stays."""
    earlier = decisions(gate.store, task, LedgerEntry(event=Event.APPROVED, dataset=name))
    if any(risk.name == NO_PRIVACY for risk in risks) or any(NO_PRIVACY in one.consents for one in earlier):
        return choices
    return replace(choices, named=tuple(one for one in choices.named if one != NO_PRIVACY))


def _require_known(choices: Choices, risks: Sequence[Risk]) -> None:
    """An optional risk can vanish as other sites register, so naming one that a task lacks is no error."""
    known = [risk.name for risk in risks if risk.name != EXACT]
    tolerated = RISKS.keys() if choices.consent else (SMALL_FILTER, OTHER_SITES, SITE_TOTALS)
    if unknown := [one for one in choices.named if one not in (*known, *tolerated, *TASK_CONSENTS)]:
        remedy = (
            f"its risks are {', '.join(known)}" if known else f"omit --allow, or choose from {', '.join(tolerated)}"
        )
        raise PolicyError(f"it needs no consent named {unknown[0]!r}: {remedy}")


def _awaited_sites(gate: Gate, context: GateContext, task: TaskView, name: str) -> str:
    """The next step if an analysis can start without sites of earlier ones, which the node does not allow."""
    if not (task.profile.counts_in_pins and task.takes_abstentions):
        return ""
    others = list(other_analyses(gate.store, context, task, gate.store.policy(name).budget))
    earlier = {account for other in others for account in released_cohort(gate.store, other)}
    absent = absent_sites(gate.store, task, others)
    if not absent or task.specification.clients_min >= len(earlier) - len(task.abstained):
        return ""
    return (
        f"the node registers, but sends nothing until each site of earlier analyses has registered too, or has "
        f"consented to stay out with `{abstain_command(task)}`. Missing so far: {names_text(gate.store.home, absent)}"
    )
