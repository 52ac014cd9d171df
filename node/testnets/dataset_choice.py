"""The datasets of a testnet's sites, whose owner approves a task at all of them."""

from contextlib import suppress

from bflnode.consensus.chain.transaction import TaskPublish
from bflnode.fl.data.samples import DatasetError
from bflnode.node.api.dataset_choice import choice_text
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import Home
from bflnode.node.owner.binding import candidates_with_all_consents, choose_dataset
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.dataset_choices import save_advance_choice
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.gate import Gate
from bflnode.node.support.wait_notices import Notify


def recipe_dataset(home: Home, task: TaskPublish, dataset: str) -> str:
    """The dataset for which a site approves a task's code, before the task exists; `settle_dataset` then binds it."""
    store = DatasetStore.of(home)
    if dataset in store.names():
        return dataset
    with suppress(DatasetError):  # the task's approval gives the reason
        return store.fitting(task.specification, task.terms)
    return FIRST


def settle_dataset(gate: Gate, context: GateContext, task: TaskView, dataset: str, notify: Notify) -> None:
    """Fix and report a site's dataset for a task; `dataset` counts as named if the site has it."""
    home, names = gate.store.home, gate.store.names()
    found = candidates_with_all_consents(gate, context, task) if names[1:] else dict.fromkeys(names, "")
    choice = choose_dataset(gate, context, task, dataset if dataset in names else "", found=found)
    if choice.others and not choice.refusal:
        notify(f"{home.root.name}: {choice_text(choice.facts)}")
    elif dataset and choice.dataset not in ("", dataset):
        notify(f"{home.root.name} has no dataset {dataset}, and uses {choice.dataset}")
    facts = choice.facts if choice.dataset else choose_dataset(gate, context, task, FIRST).facts  # for the refusal
    save_advance_choice(home, task.key, facts)
