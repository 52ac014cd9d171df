"""Chooses the dataset of a task, for commands, programs, the steward's pages and automatic approval."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from bflnode.consensus.economy.repetition import successor_id
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.views.derivation import NotDerivableError
from bflnode.node.api.dataset_choice import FIRST_ALLOWED, NAMED, ONLY_ALLOWED, TASK_NAME, ChoiceFacts
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.dataset_choices import advance_choice, ledger_note, recorded_choice
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.datasets.views import SchemaMissingError
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.support.formatting import short

from .enrolment import Consent, approval_entry, candidates, usable_datasets
from .risk_list import task_risks


class SeveralDatasetsError(PolicyError):
    """An approval needs the owner to choose one of `names`."""

    def __init__(self, names: Sequence[str]) -> None:
        super().__init__(f"the datasets {', '.join(names)} all fit the task: choose one with --data NAME")
        self.names = tuple(names)


@dataclass(frozen=True, slots=True)
class DatasetChoice:
    """The dataset for a task.

    Attributes:
        dataset: empty if none fits.
        reason: a key of `REASONS`.
        others: the other datasets that fit.
        options: all usable datasets if only their order has decided, so that the owner should be asked; else empty.
        refusal: why the dataset may not be used; always empty for a fixed one, which the gate checks on use.
        is_fixed: whether the owner has named the dataset, or the task is bound to it.
    """

    dataset: str = ""
    reason: str = NAMED
    others: tuple[str, ...] = ()
    options: tuple[str, ...] = ()
    refusal: str = ""
    is_fixed: bool = False

    @property
    def facts(self) -> ChoiceFacts:
        """The choice as JSON; worth showing only with `others`."""
        return {"dataset": self.dataset, "reason": self.reason, "others": list(self.others)}

    @property
    def note(self) -> str:
        """For the ledger entry that binds the task."""
        return ledger_note(self.facts)


def choose_dataset(
    gate: Gate, context: GateContext, task: TaskView, dataset: str = "", *, found: Mapping[str, str] | None = None
) -> DatasetChoice:
    """The dataset for a task. The first rule that applies decides, even if the gate then refuses its dataset.

    1. `dataset`, which the owner names now.
    2. The dataset that the task is bound to.
    3. The dataset that was chosen when this home published the task, or that the owner named for an earlier repetition.
    4. A fitting dataset with the task's name.
    5. The first fitting dataset that may be used, in the order of `DatasetStore.by_preference`. One that has the
       task's classes and image size already excludes those that would be prepared.

    `found` are the `candidates` under the owner's consents; by default under none, as for automatic approval.
    """
    store = gate.store
    if dataset:
        return DatasetChoice(dataset, NAMED, _other_fits(store, task, dataset), is_fixed=True)
    if (binding := gate.ledger.binding(task.key)) is not None and binding.dataset:
        known = recorded_choice(gate.ledger, task.key, binding.dataset)
        return _fixed(known) if known else DatasetChoice(binding.dataset, is_fixed=True)
    if known := advance_choice(store.home, task.key) or _series_choice(gate, context, task):
        return _fixed(known)
    found = candidates(gate, context, task) if found is None else found
    found = _preferring_exact(store, task, found)
    usable, namesake = tuple(name for name in found if not found[name]), task.specification.name
    if namesake in found:
        name, reason, refusal = namesake, TASK_NAME, found[namesake]
    elif usable and (refusal := _unknown_fit(store, task, namesake)):
        name, reason = namesake, TASK_NAME
    else:
        folders = {} if usable or task.profile.defines_inputs else store.folders()  # for advice about a recipe
        name = min(found, key=lambda one: (bool(found[one]), one not in folders), default="")
        reason, refusal = FIRST_ALLOWED if usable[1:] else ONLY_ALLOWED, found.get(name, "")
    # Any dataset fits a recipe that loads its own data, so only the approved ones are alternatives.
    others = tuple(one for one in (usable if task.profile.needs_code_approval else found) if one != name)
    if refusal and reason == TASK_NAME and usable:
        refusal += (
            f". Dataset {name} has the task's name, so no other is used unless you name it: "
            f"`bflnode task approve {short(task.key)} --data {usable[0]}`"
        )
    return DatasetChoice(name, reason, others, usable if reason == FIRST_ALLOWED else (), refusal)


def require_usable(
    gate: Gate,
    context: GateContext,
    task: TaskView,
    choice: DatasetChoice,
    consent: Consent = Consent.NONE,
    *,
    named: Sequence[str] = (),
) -> DatasetChoice:
    """Return the choice, or raise `PolicyError` or `DatasetError` if it has no dataset that the task may use."""
    if choice.is_fixed and choice.dataset not in gate.store.names():
        raise PolicyError(_missing_text(choice.dataset))
    if not choice.dataset or (choice.refusal and choice.reason != TASK_NAME):
        usable_datasets(gate, context, task, consent, named=named)  # raises with the reason of each dataset
        raise PolicyError("the datasets have changed meanwhile: try again")
    if choice.refusal:
        raise PolicyError(choice.refusal)
    return choice


def refusal_of(gate: Gate, context: GateContext, task: TaskView, choice: DatasetChoice) -> str:
    """Why the gate would refuse an approval without consents, also for a fixed dataset; empty if it would not."""
    if not choice.is_fixed:
        return choice.refusal
    if choice.dataset not in gate.store.names():
        return _missing_text(choice.dataset)
    try:
        gate.check(context, task, approval_entry(gate, context, task, choice.dataset))
    except (PolicyError, DatasetError) as error:
        return str(error)
    return ""


def candidates_with_all_consents(
    gate: Gate, context: GateContext, task: TaskView, *, asks_owner: bool = False
) -> dict[str, str]:
    """As `candidates`, for an owner who accepts every risk of the task; `asks_owner` is as in `task_risks`."""
    found = candidates(gate, context, task)
    for name in [name for name, refusal in found.items() if refusal]:
        try:
            task_risks(gate, context, task, name, asks_owner=asks_owner)
            found[name] = ""
        except (PolicyError, DatasetError) as error:
            found[name] = str(error)
    return found


def fits(store: DatasetStore, task: TaskView, name: str, *, is_named: bool = False) -> bool:
    """Whether a dataset can be read, and fits a task."""
    try:
        return not store.misfit(name, task.specification, task.terms, is_named=is_named)
    except DatasetError:
        return False


def _preferring_exact(store: DatasetStore, task: TaskView, found: Mapping[str, str]) -> Mapping[str, str]:
    """An import for the task is the owner's choice. For a recipe, that holds only once the code is approved for it."""
    if not task.profile.takes_imported_data:  # any dataset without class names fits, and says nothing by that
        return found
    exact = {name for name in found if not store.needs_preparation(name, task.specification, task.terms)}
    if not any(task.profile.defines_inputs or not found[name] for name in exact):
        return found
    return {name: refusal for name, refusal in found.items() if name in exact or name == task.specification.name}


def _fixed(facts: ChoiceFacts) -> DatasetChoice:
    return DatasetChoice(facts["dataset"], facts["reason"], tuple(facts["others"]), is_fixed=True)


def _series_choice(gate: Gate, context: GateContext, task: TaskView) -> ChoiceFacts | None:
    """The choice for the latest bound predecessor of a repeating task, if the owner named its dataset."""
    successor = task.id
    for earlier in reversed(context.tasks):
        if earlier.specification.name != task.specification.name or successor_id(earlier.id) != successor:
            continue
        if (binding := gate.ledger.binding(earlier.key)) is not None:
            known = recorded_choice(gate.ledger, earlier.key, binding.dataset)
            return known if known and known["reason"] == NAMED else None
        successor = earlier.id
    return None


def _other_fits(store: DatasetStore, task: TaskView, name: str) -> tuple[str, ...]:
    if task.profile.needs_code_approval:
        return ()
    return tuple(one for one in store.names() if one != name and fits(store, task, one))


def _unknown_fit(store: DatasetStore, task: TaskView, name: str) -> str:
    """Why the node cannot tell whether a dataset fits: it is damaged, or the task's schema has not arrived."""
    try:
        if name in store.names():
            store.derivation(name, task.terms)
    except SchemaMissingError as error:
        return f"dataset {name} {error}"
    except NotDerivableError:
        return ""
    except DatasetError as error:
        return str(error)
    return ""


def _missing_text(name: str) -> str:
    return f"there is no dataset {name!r}: `bflnode data list` shows them"
