"""Retired names of `bflnode.node.tasks.task_file`."""

from typing import Annotated

from pydantic import Field

from bflnode.consensus.chain.terms import MAX_CLASS_NAME
from bflnode.node.tasks.task_file import Text

ClassName = Annotated[Text, Field(min_length=1, max_length=MAX_CLASS_NAME)]
"""A class name that the chain itself can hold; other names need a manifest."""
