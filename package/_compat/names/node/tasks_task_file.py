"""Retired names of `bflnode.node.tasks.task_file`."""

from typing import Annotated

from pydantic import Field

from bflnode.consensus.chain.terms import MAX_CLASS_NAME
from bflnode.node._setting_fields import fields_in
from bflnode.node.tasks.task_file import Text

ClassName = Annotated[Text, Field(min_length=1, max_length=MAX_CLASS_NAME)]
"""A class name that the chain itself can hold; other names need a manifest."""

TERM_FIELDS = {key: fields_in("terms")[key] for key in ("epsilon", "times.approval", "min_steps")}
"""The numbers that a task's terms only store: for each dotted key, the field of `Terms` and its units per unit."""
