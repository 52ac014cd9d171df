"""Retired names of `bflnode.node.tasks.builder`."""

from dataclasses import replace

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import Terms, compresses
from bflnode.fl.models.task_model import TaskModel, compressed_format
from bflnode.node.tasks.sizing import with_valuation_time


def sized_terms(terms: Terms, specification: TaskSpecification, model: TaskModel) -> Terms:
    """The terms with what follows from the model: the size of compressed updates, and the time for valuation."""
    terms = with_valuation_time(terms, specification)
    return replace(terms, compressed_bytes=compressed_format(model).size_bytes) if compresses(terms) else terms
