"""Pending decisions: the decision files in a home's `data/decisions` folder that the chain can still apply.

The files come from an upload, from `decision add`, or from any tool that copies them there. They are verified whenever
they are read, and copies of one decision count as one, with all their approvals. No peer can put a file there.
The open ones of `sent` are pending too, and count as further copies.
"""

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.record_json import format_record
from bflnode.consensus.codec.types import ChainId
from bflnode.consensus.governance.admissions import admits_only
from bflnode.node.api.decision_types import Decisions
from bflnode.node.chain.decision_file import DecisionFile, read_decision
from bflnode.node.config.home import KEY_MODE, Home, HomeError
from bflnode.storage.durable import write_durably
from bflnode.storage.errors import disk_errors

from .sent import SentDecisions

MAX_FILES = 300
"""A copy from each of 256 members, and some other drafts. The newest files are read."""


@dataclass(frozen=True, slots=True)
class StoredDecisions:
    """The pending decisions, newest first, and a message for each file that could not be used."""

    files: tuple[DecisionFile, ...]
    faults: tuple[str, ...]


def decision_key(file: DecisionFile) -> str:
    """A decision's code, as file names and URLs have it."""
    return file.code.replace(" ", "")


def only_admits(chain: Decisions, file: DecisionFile) -> bool:
    """Whether a draft is an admission: it only brings in keys that the chain has not seen."""
    used = {*chain["removed"], *(one["account"] for one in chain["members"])}
    return admits_only(file.decision.actions, lambda key: account_text(key) in used)


def is_superseded(chain: Decisions, file: DecisionFile) -> bool:
    """Whether a draft has been applied, or another decision has voided its signatures."""
    later = [one for one in chain["decisions"] if one["number"] >= file.decision.number]
    return bool(later) and not (all(one.get("is_admission") for one in later) and only_admits(chain, file))


def stored_decisions(home: Home, chain: Decisions) -> StoredDecisions:
    """Read the folder. Decisions that have expired, or are superseded, are left out."""
    with disk_errors(home.decisions, "reading the pending decisions"):
        paths = [path for path in home.decisions.glob("*.json") if path.is_file()]
        paths.sort(key=lambda path: path.stat().st_mtime, reverse=True)
    found: dict[str, DecisionFile] = {}
    faults = [f"{home.decisions} has more than {MAX_FILES} files: delete the old ones"] * (len(paths) > MAX_FILES)
    chain_id, sent = ChainId(bytes.fromhex(chain["chain_id"])), SentDecisions(home)
    copies = {sent.path(one.key): one.file for one in sent.of_chain(chain_id) if one.is_listed}
    for path in paths[:MAX_FILES]:
        try:
            copies[path] = read_decision([path], chain_id)
        except HomeError as error:
            faults.append(str(error))
    for path, file in copies.items():
        if is_superseded(chain, file) or file.decision.last_height <= chain["height"] or sent.is_revoked(file):
            continue
        known = found.get(decision_key(file), file)
        if known.has_content_of(file):
            found[decision_key(file)] = known.with_approvals(file.decision.approvals)
        else:
            faults.append(f"{path} has the code of another decision: ask its author")
    return StoredDecisions(tuple(found.values()), tuple(faults))


def store_decision(home: Home, chain: Decisions, file: DecisionFile) -> DecisionFile:
    """Make a decision pending, and return it with the approvals of the copies that were there already."""
    for known in stored_decisions(home, chain).files:
        if decision_key(known) == decision_key(file):
            if not known.has_content_of(file):
                raise HomeError(f"another pending decision has the code {file.code}: ask the authors of both")
            file = file.with_approvals(known.decision.approvals)
    if not SentDecisions(home).add_approvals(file):
        _write(home, file)
    return file


def update_pending(home: Home, file: DecisionFile) -> None:
    """Add a file's approvals to the decision, if that is pending here."""
    SentDecisions(home).add_approvals(file)
    if copies := _copies(home, file):
        _write(home, file.with_approvals(one for copy in copies.values() for one in copy.decision.approvals))


def discard_decision(home: Home, file: DecisionFile) -> None:
    """Delete every copy of a decision from the folder, and hide a sent one."""
    SentDecisions(home).discard(file)
    with disk_errors(home.decisions, "deleting the decision"):
        for path in _copies(home, file):
            path.unlink(missing_ok=True)


def awaits_signature(home: Home, chain: Decisions, file: DecisionFile) -> bool:
    """Whether this member has a vote, and has not signed."""
    own = home.load_account()
    has_vote = any(one["account"] == account_text(own) and one["votes"] for one in chain["members"])
    return has_vote and all(approval.account != own for approval in file.decision.approvals)


def _copies(home: Home, file: DecisionFile) -> dict[Path, DecisionFile]:
    copies = {}
    for path in home.decisions.glob("*.json"):
        with suppress(HomeError):
            if path.is_file() and (copy := read_decision([path], file.chain_id)).has_content_of(file):
                copies[path] = copy
    return copies


def _write(home: Home, file: DecisionFile) -> None:
    with disk_errors(home.decisions, "storing the decision"):
        home.decisions.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_durably(home.decisions / f"{decision_key(file)}.json", format_record(file).encode(), mode=KEY_MODE)
