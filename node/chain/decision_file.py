"""Decisions as the JSON files that operators exchange, and their description in plain words.

A draft and an approval have the same format. The file holds no prose: every reader derives it from the signed fields.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Self, assert_never

from bflnode.consensus.chain.quorum import is_quorum
from bflnode.consensus.chain.transaction import Action, ActionKind, Approval, Decide
from bflnode.consensus.codec.keys import AccountKey, account_text, verify
from bflnode.consensus.codec.record_json import RecordJsonError, parse_record
from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import Amount, ChainId
from bflnode.consensus.governance.decisions import check_form, decision_digest, decision_payload
from bflnode.fl.support.text_file import TextFileError, read_text
from bflnode.node.config.home import HomeError
from bflnode.node.support.formatting import plain_tokens

MAX_FILE_BYTES = 256 * 1024
"""A decision with the most actions and approvals takes 150 kB."""

FAULT_TOLERANT = 4
"""The fewest equal validators of which one may fail."""

MORE_TOKENS = (
    "For more tokens, ask a member for `bflnode transfer --to NAME --amount TOKENS`, or all members with "
    "`bflnode decision draft --grant NAME TOKENS --send`"
)

FEW_VALIDATORS = f"with under {FAULT_TOLERANT} equal validators, the chain halts whenever one is offline"

FEW_VOTERS = (
    f"with under {FAULT_TOLERANT} voting members, one lost key ends all decisions, so each should back up "
    "its home. Without a backup, the way out is a new chain: `bflnode found --continue --lost NAME`"
)


@dataclass(frozen=True, slots=True)
class DecisionFile(Record):
    """A decision for one chain, with the approvals collected so far."""

    chain_id: ChainId
    decision: Decide

    @property
    def code(self) -> str:
        """64 bits of a hash of the signed content, for approvers to compare by phone."""
        return code_of(decision_digest(self.chain_id, self.decision))

    def has_content_of(self, other: "DecisionFile") -> bool:
        """Whether two files are copies of one decision, whichever approvals they have."""
        return (self.chain_id, decision_payload(self.decision)) == (other.chain_id, decision_payload(other.decision))

    def verify(self) -> None:
        """Check the form of the actions, and every signature. Raises `Rejection`."""
        check_form(self.decision.actions)
        payload = decision_payload(self.decision)
        for approval in self.decision.approvals:
            verify(approval.account, "decide", self.chain_id, payload, approval.signature)

    def approved_by(self, key: AccountKey) -> Self:
        """The file with this key's signature."""
        signature = key.sign("decide", self.chain_id, decision_payload(self.decision))
        return self.with_approvals([Approval(key.account, signature)])

    def with_approvals(self, approvals: Iterable[Approval]) -> Self:
        """The file with further approvals, one per account."""
        found = {approval.account: approval for approval in (*self.decision.approvals, *approvals)}
        return replace(self, decision=replace(self.decision, approvals=tuple(found[key] for key in sorted(found))))


def code_of(digest: bytes) -> str:
    """The code of the decision with this digest."""
    return digest[:8].hex(" ", 2)


def read_decision(paths: Sequence[Path], chain_id: ChainId) -> DecisionFile:
    """Read copies of one decision, and combine their approvals.

    Raises:
        HomeError: a file is unreadable, was changed after signing, or is for another chain or decision.
    """
    files = [_read(path) for path in paths]
    for path, file in zip(paths, files, strict=True):
        if file.chain_id != chain_id:
            chains = f"chain {file.chain_id.hex()[:16]}, not {chain_id.hex()[:16]}"
            raise HomeError(f"{path} is for {chains}: check the file and --home")
        if decision_payload(file.decision) != decision_payload(files[0].decision):
            raise HomeError(f"{paths[0]} and {path} are different decisions: all members must approve the same draft")
    return files[0].with_approvals(approval for file in files for approval in file.decision.approvals)


def _read(path: Path) -> DecisionFile:
    try:
        return parse_decision(read_text(path, MAX_FILE_BYTES), str(path))
    except OSError as error:
        raise HomeError(f"cannot read the decision {path}: {error.strerror}: check the path") from error
    except TextFileError as error:
        raise HomeError(f"the decision {path} {error}") from error


def parse_decision(text: str, source: str) -> DecisionFile:
    """Parse a decision and verify its signatures. Raises `HomeError`, with a message that names the source."""
    try:
        file = parse_record(DecisionFile, text, "file")
        file.verify()
    except RecordJsonError as error:
        fault = f"{error.path}: {error.fault}"
        raise HomeError(f"{source} is not a decision ({fault}): make one with `bflnode decision draft`") from error
    except Rejection as rejection:
        fault = str(rejection.values.get("fault", "it was changed after it was signed: ask for it again"))
        raise HomeError(f"{source} is not a valid decision: {fault}") from rejection
    return file


def describe(action: Action, actions: Sequence[Action] = ()) -> str:
    """An action in plain words, with whole account ids. `actions` are all those of its decision."""
    who, tokens = f"account {account_text(action.account)}", token_count(action.amount)
    match action.kind:
        case ActionKind.ADD_MEMBER:
            if not action.name:
                return (
                    f"Set the stake of {who} to {tokens}: it {'validates' if action.amount else 'does not validate'}."
                )
            role = f"with a stake of {tokens}, which votes" if action.amount else "without stake: it does not validate"
            if any((other.kind, other.account) == (ActionKind.OFFER_STAKE, action.account) for other in actions):
                role = "at first without stake"
            return f"Make {who} a member named {action.name!r}, {role}. Members can read all blocks and results."
        case ActionKind.REMOVE_MEMBER:
            return f"Remove {who} permanently. Its tasks are stopped; its balance and stake go to the admission pool."
        case ActionKind.REPLACE_KEY:
            return (
                f"Replace {who} permanently by the key {account_text(action.heir)}, which inherits its balance, "
                "stake, vote, reputation, open tasks and spent privacy budget."
            )
        case ActionKind.GRANT:
            return f"Grant {tokens} to {who}."
        case ActionKind.STOP_TASK:
            return f"Stop task {action.task.hex()} and refund its unspent reward."
        case ActionKind.RETIRE_ADMISSION:
            return "Retire admission credentials and bonding permanently: only decisions add members or stake."
        case ActionKind.MEMBER_VOTES:
            return "End voting by stake permanently: founders and members added by a decision have one vote each."
        case ActionKind.GIVE_VOTE:
            return f"Give {who} one vote in decisions and upgrades."
        case ActionKind.OFFER_STAKE:
            return f"Make {who} a validator with a vote and a stake of {tokens}, once its node has caught up."
        case ActionKind.OFFER_VOTE:
            return f"Give {who} one vote in decisions and upgrades, once its node has caught up."
        case ActionKind.REMOVE_VOTE:
            return f"Leave {who} without a vote in decisions and upgrades."
        case _:
            assert_never(action.kind)


def outage_warning(stakes_before: Sequence[Amount], stakes_after: Sequence[Amount]) -> str:
    """A warning if the validators tolerate any single outage before a change, and not after it; otherwise empty."""
    if not stakes_after or _tolerates_outage(stakes_after) or not _tolerates_outage(stakes_before):
        return ""
    return (
        f"afterwards one outage can halt the chain, as one of its {len(stakes_after)} validators holds at least a "
        f"third of the stake: keep {FAULT_TOLERANT} equal validators"
    )


def _tolerates_outage(stakes: Sequence[Amount]) -> bool:
    return is_quorum(sum(stakes) - max(stakes), sum(stakes))


def token_count(amount: Amount) -> str:
    """An amount without trailing zeros, with its unit."""
    number = plain_tokens(amount).rstrip("0").rstrip(".")
    return "1 token" if number == "1" else f"{number} tokens"
