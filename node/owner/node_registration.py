"""The registration that a node makes by itself, and the dataset that its duties then use."""

from collections.abc import Callable

from bflnode.consensus.chain.transaction import TaskRegister
from bflnode.consensus.codec.types import Hash
from bflnode.node.privacy.accounting.budget import last_registration
from bflnode.node.privacy.accounting.recovery import recover
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.ledger import Approval

from .binding import choose_dataset, require_usable
from .enrolment import bound_name, register, resume_registration


def register_by_node(gate: Gate, context: GateContext, task: TaskView, old_salt: Callable[[], Hash]) -> TaskRegister:
    """Register with the dataset that the task is bound to; a new task gets that of `choose_dataset`."""
    recover(gate.store, context)
    binding = gate.ledger.binding(task.key)
    if task.participant is None and binding is None:
        choice = require_usable(gate, context, task, choose_dataset(gate, context, task))
        return register(gate, context, task, choice.dataset, Approval.AUTOMATIC, note=choice.note)
    name = bound_name(gate, task, old_salt)
    return register(gate, context, task, name, (binding and binding.approval) or Approval.UNKNOWN)


def registered_dataset(gate: Gate, context: GateContext, task: TaskView, old_salt: Callable[[], Hash]) -> str:
    """The name of the dataset that a task trains on. No other dataset ever takes its place.

    Args:
        gate: of the home.
        context: the chain and the settings.
        task: a task in which this account is a client.
        old_salt: returns the salt of data commitments of formats 1 to 3, which derived from the account key.
    """
    recover(gate.store, context)
    registration = last_registration(gate.ledger.entries(task.key))
    if task.participant is None and registration is None:  # a program that trains without registering on a chain
        register_by_node(gate, context, task, old_salt)
    name = bound_name(gate, task, old_salt)
    if task.participant is not None and (registration is None or registration.dataset != name):
        resume_registration(gate, context, task, name, Approval.UNKNOWN)
    return name
