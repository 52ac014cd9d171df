"""The consequences of an import for the privacy budgets, as warnings and notes for the owner."""

from collections.abc import Iterator, Sequence

from bflnode.fl.data.overlap import shared_units
from bflnode.node.ingest.datasets import summary
from bflnode.node.privacy.context import GateContext
from bflnode.node.privacy.datasets.lost_exports import LostExport, persons_obstacle, used_elsewhere
from bflnode.node.privacy.datasets.store import DatasetStore, budget_name
from bflnode.node.support.formatting import listed, short


def left_out_warning(store: DatasetStore, name: str, persons: int) -> str:
    """The effect of `--new-persons`."""
    budget = store.policy(name).budget
    text = "no known person is left out"
    if persons:
        text = (
            f"{persons:,} known {'person is' if persons == 1 else 'persons are'} left out, because tasks have used "
            "them under another privacy budget. A model of new persons alone can misjudge those who return, such as "
            "frequent patients"
        )
    if not budget or budget in store.used_persons.used_budgets():
        text += f". Dataset {name} keeps {budget_name(budget)}: only a dataset with a new name starts a new one"
    return text


def budget_warnings(store: DatasetStore, context: GateContext, name: str) -> Iterator[str]:
    """The reasons why tasks cannot use a stored dataset, now or once another budget has used its persons."""
    yield from filter(None, [persons_obstacle(store, context, name)])
    budget = store.policy(name).budget
    if not (others := store.of_other_budgets(name, budget)):
        return
    own = store.used_persons.fingerprints_of(store.path(name))
    for other, theirs in others.items():
        if not (shared := shared_units(own, theirs)):
            continue
        if used_elsewhere(store, other, store.policy(other).budget):
            yield persons_obstacle(store, context, other)
        else:
            yield (
                f"{shared:,} persons of dataset {name} are also in dataset {other}, which has "
                f"{budget_name(store.policy(other).budget)}. They go to the budget that a task uses first, and must "
                "then be left out of the other dataset, by an import with --force --new-persons"
            )


def separate_budget_note(store: DatasetStore, name: str) -> str:
    """The limits of the overlap check for a dataset with a separate budget; empty for other datasets."""
    if not store.policy(name).budget:
        return ""
    if not (unit := summary(store.path(name)).unit):
        return "Without identifiers, the node cannot notice that a person of another budget returns with new records."
    text = f"Each person must keep the same {unit} in all exports: under a new one, a person gets a second budget."
    used = store.used_persons.datasets_without_identifiers()
    if unknown := [other for other, budget in used if budget != store.policy(name).budget]:
        text += f" Tasks have used {listed(unknown)} without identifiers, so the node recognises only the same records."
    return text


def recovery_note(before: Sequence[LostExport], after: Sequence[LostExport], *, is_confirmed: bool) -> str:
    """The tasks whose persons an import has accounted for; empty if there are none."""
    found = list(dict.fromkeys(short(one.task) for one in before if one.task not in {other.task for other in after}))
    tasks = f"task{'s' * (len(found) > 1)} {listed(found)}" if found else ""
    if is_confirmed and found:
        return f"All persons imported so far now count as used by {tasks}. Later new persons can get a new budget."
    if is_confirmed:
        return "--confirm-lost had no effect, because this home knows the persons of all tasks that its chain shows."
    if not found:
        return ""
    rest = f"{len(after)} more {'task needs its' if len(after) == 1 else 'tasks need their'} export." if after else ""
    return f"This is the export of {tasks}. {rest or 'The home now knows the persons of all its tasks.'}"
