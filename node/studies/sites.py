"""The sites for which a program acts."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from bflnode.consensus.codec.keys import account_text
from bflnode.node.config.account_names import account_label, known_names
from bflnode.node.config.home import Home
from bflnode.node.tasks.publish import Draft

from .task import PublishedTask, Report


class Sites:
    """On a real network, this is the program's own site, and owners give all approvals. A testnet overrides that."""

    def __init__(self, home: Home, report: Report) -> None:
        self.home, self._report = home, report

    @property
    def homes(self) -> Mapping[str, Home]:
        """The homes whose metrics and personalised models can be read, by name."""
        return {account_label(account_text(self.home.load_account()), known_names(self.home)): self.home}

    @property
    def defaults(self) -> Mapping[str, Any]:
        """The task settings that follow from these sites."""
        return {}

    def prepare(self, order: Draft, readable: tuple[Path, ...] = ()) -> None:  # noqa: ARG002 - for subclasses
        """Called before a task is published, with the paths that its recipe may read in the sandbox."""
        if readable:
            paths = ", ".join(map(str, readable))
            self._report(f"Each site needs its own copy of {paths}, and names it with `recipe add --sandbox-read`.")

    def approve(self, task: PublishedTask, code: Path | None = None, /) -> None:
        """Called for a task that was published or reused, with the folder of its recipe."""
        if code is not None and task.status in ("proposed", "registration"):
            self._report(f"Send {code} to the sites: each approves it with `bflnode recipe add FOLDER --data NAME`.")

    def failures(self, _task: str, /) -> dict[str, str]:
        """The reason of each site that cannot train, as far as only this program could remedy it."""
        return {}
