"""Advice on an unfinished `testnet run`, and on the folder of an earlier trial of the same data."""

import re
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

REPORT_FILE = "report.json"
"""The last file that a run writes."""


def resume_command(folder: Path) -> str:
    """The command that continues a run."""
    return shlex.join(["bflnode", "testnet", "resume", str(folder)])


def restart_command(folder: Path) -> str:
    """The command that continues the stopped testnet in a folder; empty if its run is complete or unreadable."""
    from bflnode.node.config.home import HomeError
    from bflnode.node.testnets.folder import load_testnet

    try:
        if load_testnet(folder).options.is_live:
            return shlex.join(["bflnode", "testnet", "up", str(folder)])
    except HomeError:
        return ""
    return "" if (folder / REPORT_FILE).exists() else resume_command(folder)


@contextmanager
def advising_to_resume(folder: Path | None) -> Iterator[None]:
    """Add a note to a `KeyboardInterrupt` on the remains of the run; `folder` is None if it is temporary."""
    try:
        yield
    except KeyboardInterrupt as interrupt:
        if folder is None:
            note = "The temporary testnet was deleted; one that runs with --keep DIR can be resumed"
        elif (folder / "testnet.json").exists():
            note = (
                f"{folder} keeps the unfinished run, with a copy of the data: continue with `{resume_command(folder)}`"
            )
        else:
            note = "No testnet was created yet: run the same command again"
        interrupt.add_note(note)
        raise


def earlier_trial_text(folder: Path) -> str:
    """Why a new trial's folder has a number; empty unless the plain name belongs to another trial."""
    first = folder.with_name(re.sub(r"-\d+$", "", folder.name))
    if first == folder or not (first / "testnet.json").exists():
        return ""
    text = f"This trial is in {folder}, so use that name in commands. {first} has an earlier trial"
    if (first / REPORT_FILE).exists():
        return f"{text}."
    return f"{text}, which is unfinished: `{resume_command(first)}` continues it."
