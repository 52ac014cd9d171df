"""Retired names of `bflnode.node.duties.acceptance`."""

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.fl.models.architectures import Architecture
from bflnode.fl.models.task_model import task_model
from bflnode.node.duties.models import check_model


def known_architecture(specification: TaskSpecification) -> Architecture:
    """The architecture of a task's models, whose size and classes are what the specification says.

    Raises:
        UnknownArchitecture: this version doesn't know it.
        ValueError: the specification says something else.
    """
    model = task_model(specification.architecture)
    check_model(specification, None, model)
    return model.network
