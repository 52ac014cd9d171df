"""Answers about models that peers do not send to this node, because it is not among the task's parties."""

from bflnode.consensus.chain.task import Task
from bflnode.consensus.codec.types import AccountId, BlobId
from bflnode.consensus.state.tree import StateReader
from bflnode.node.api.learning_types import Model
from bflnode.node.chain.file_access import withholding_reason
from bflnode.node.chain.task_result import final_outputs, has_stopped_training


def with_withholding(found: Model, history: StateReader, task: Task, account: AccountId) -> Model:
    """A model with the reason why peers do not send it to an account, if its file is missing and they do not."""
    blob = BlobId(bytes.fromhex(found["id"]))
    reason = "" if found["is_stored"] else withholding_reason(history, task, account, blob)
    return {**found, "withheld": reason} if reason else found


def obtainable_model(history: StateReader, task: Task, account: AccountId, base: BlobId) -> BlobId:
    """An account's base model; the task's result instead if peers withhold that, as from a member that took no part."""
    outputs = final_outputs(history, task) if has_stopped_training(task) else ()
    public = (model for model in (base, *reversed(outputs)) if not withholding_reason(history, task, account, model))
    return next(public, base)
