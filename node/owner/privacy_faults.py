"""Detects privacy faults in a home's datasets and privacy ledger, for `data report` and `doctor`.

Most were left by version 0.3.0 or earlier. A finding names datasets, columns and tasks, and has no values or counts of
records, because it also goes into the debug dump.
"""

from collections.abc import Collection, Iterator
from dataclasses import dataclass

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.recipes.installation import SECRET_SEEDS
from bflnode.fl.tables.values.table import name_key
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.testnet_file import has_seeded_division
from bflnode.node.ingest.datasets import summary
from bflnode.node.privacy.context import NO_TASK, GateContext
from bflnode.node.privacy.datasets.people import Holder, Match
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.ledger import RELEASES, Event

from .inheritance import Gap, RelatedDatasets


@dataclass(frozen=True, slots=True)
class Finding:
    """One fault, with the next step.

    Attributes:
        kind: `weaker-policy`, `public-seed`, `changed-unit`, `changed-data` or `seeded-division`.
        dataset: the affected dataset; empty if the ledger does not name it.
        tasks: hexadecimal ids of the affected tasks.
    """

    kind: str
    dataset: str
    tasks: tuple[str, ...]
    text: str
    advice: str


def findings(gate: Gate, context: GateContext, recipe_tasks: Collection[str] = ()) -> list[Finding]:
    """All findings; `recipe_tasks` are ids of further recipe tasks that the context lacks. Raises as `Gate` does."""
    recipes = dict.fromkeys((*(task.key for task in context.tasks if task.profile.needs_code_approval), *recipe_tasks))
    return [
        *(_weaker_policy(gate, gap) for gap in RelatedDatasets(gate, context).gaps()),
        *(finding for key in recipes for finding in _public_seeds(gate, context, key)),
        *_changed_data(gate, context),
        *(finding for name in gate.store.names() for finding in changed_unit(gate, name)),
        *seeded_division(gate.store),
    ]


def seeded_division(store: DatasetStore) -> Iterator[Finding]:
    """The private outputs of a reachable testnet's node whose part of the host's data was drawn by a seed."""
    if not has_seeded_division(store.home):
        return
    if spent := [one for one in store.ledger.entries() if one.cost and one.dataset == FIRST]:
        yield Finding(
            "seeded-division",
            FIRST,
            tuple(dict.fromkeys(one.task for one in spent if one.task != NO_TASK.hex())),
            f"the epsilon of dataset {FIRST} does not hold against this testnet's guests: a seed divided your data, "
            "so they may be able to tell whether a person is in it",
            "invite nobody, stop the testnet, and create a new one with `bflnode testnet up NEW-FOLDER --data PATH "
            "--address HOST`; see docs/advisories.md#testnets-and-trials",
        )


def changed_unit(gate: Gate, name: str) -> Iterator[Finding]:
    """The budget that was spent on a dataset's people with another privacy unit, also under a name that is gone."""
    store = gate.store
    try:
        now = summary(store.path(name))
    except DatasetError:
        return
    if not now.unit:
        return
    spent = [one for one in gate.ledger.entries() if one.cost and one.version and one.event in RELEASES]
    spent = [one for one in spent if name_key(one.unit) != name_key(now.unit)]
    holder, removed = Holder(store, name), {one.dataset for one in spent} - set(store.names())
    names = {name, *(other for other in removed if Holder(store, other).match(holder.people) is Match.FORMER)}
    # Without more rows than people, then or now, a row was a person.
    rows = sum(now.histogram) + now.tests
    spent = [one for one in spent if one.dataset in names and max(one.rows, rows) > len(holder.people.units)]
    tasks = tuple(dict.fromkeys(one.task for one in spent if one.task != NO_TASK.hex()))
    if spent:
        units = " or ".join(dict.fromkeys(one.unit or "row" for one in spent))
        uses = ", ".join(f"task {key[:12]}" for key in tasks) or "the member file"
        yield Finding(
            "changed-unit",
            name,
            tasks,
            f"the privacy unit of dataset {name} is {now.unit}, but its earlier epsilon was spent per {units} ({uses})",
            f"do not state the spent epsilon per {now.unit}, unless each has only one {units}; for a person with "
            "several it is much larger",
        )


def _weaker_policy(gate: Gate, gap: Gap) -> Finding:
    used = (one.task for one in gate.ledger.entries() if one.event in RELEASES and one.dataset == gap.name)
    tasks, text = tuple(key for key in dict.fromkeys(used) if key.strip("0")), gap.text
    if tasks:
        text += f"; it was used by {'task' if len(tasks) == 1 else 'tasks'} {', '.join(key[:12] for key in tasks)}"
    if tasks and "unit" in gap.fields:
        text += ", where epsilon bounds one row, and not a person with several rows"
    return Finding("weaker-policy", gap.name, tasks, text, f"unless you intend that, {gap.advice}")


def _public_seeds(gate: Gate, context: GateContext, key: str) -> Iterator[Finding]:
    """An entry without a base model was not written by the training, but after the loss of the ledger."""
    models = (one for one in gate.ledger.entries(key) if one.event is Event.MODEL and one.base)
    rounds = [one for one in models if one.note != SECRET_SEEDS]
    if rounds:
        task = context.task(key)
        yield Finding(
            "public-seed",
            rounds[0].dataset,
            (key,),
            f"recipe task {f'{task.specification.name!r} ({key[:12]})' if task else key[:12]} was trained up to round "
            f"{max(one.round for one in rounds)} by version 0.3.0, which seeded random generators from public values: "
            "other members can subtract noise that the recipe adds itself",
            "if the recipe adds noise, as Opacus and LocalDpMod do, treat these updates as released without it; "
            "otherwise there is nothing to do",
        )


def _changed_data(gate: Gate, context: GateContext) -> Iterator[Finding]:
    for task in context.tasks:
        sums = [one for one in gate.ledger.entries(task.key) if one.event is Event.MODEL and one.version]
        is_readable = task.profile.colluders is None
        if task.profile.pins_data and is_readable and not all(one.has_data_of(sums[0]) for one in sums):
            yield Finding(
                "changed-data",
                sums[-1].dataset,
                (task.key,),
                f"task {task.specification.name!r} ({task.key[:12]}) got exact sums before and after dataset "
                f"{sums[-1].dataset} was replaced, and their difference shows the rows that changed",
                "treat the values of withdrawn, added or corrected rows as disclosed to all members",
            )
