"""The arguments of a request for a task before any default."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from bflnode.node.studies.own_code import OwnCode
from bflnode.node.tasks.task_file import flatten


@dataclass(frozen=True, slots=True)
class Call:
    """The caller's own choices.

    Attributes:
        settings: spelled as in a task file. The schema, the encoder and the recipe are compared by content instead.
        data: the dataset's name, if the caller gave one.
        code: the caller's own model, if it was given as objects.
        identity: the `request_identity` of all arguments and files. Without one, the call is not logged.
        dataset: a hash of the input shape, classes and dictionary of the home's dataset, if the task follows them.
    """

    settings: Mapping[str, Any]
    data: str = ""
    code: OwnCode | None = None
    identity: str = ""
    dataset: str = ""

    @property
    def is_named(self) -> bool:
        """Whether the caller chose the task's name."""
        return bool(self.settings.get("name"))

    def gives(self, key: str) -> bool:
        """Whether the caller chose the setting with this dotted key, or any setting of this section."""
        return key in self.settings or key in flatten(self.settings)
