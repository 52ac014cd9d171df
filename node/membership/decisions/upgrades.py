"""Upgrading a running chain, as its operators do it: what changes, and approvals as files that are put together.

The rule itself is in `bflnode.consensus.governance.upgrade`; the verbs are `cli.chain.upgrade`'s.
"""

import ast
import inspect
import json
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from itertools import pairwise
from pathlib import Path

from bflnode.consensus.chain.edition import EditionRules, rules_of
from bflnode.consensus.chain.transaction import Approval, Upgrade
from bflnode.consensus.codec.keys import AccountKey, account_text, parse_account
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import MAX_INTEGER, ChainId, Signature
from bflnode.consensus.governance.upgrade import upgrade_payload, verify_approvals
from bflnode.fl.support.text_file import TextFileError, read_text
from bflnode.node.config.home import HomeError

MAX_FILE_BYTES = 4096
"""An approval has 400 bytes."""


@dataclass(frozen=True, slots=True)
class ApprovalFile:
    """One validator's approval, and for what it is.

    Attributes:
        chain_id: the chain that is upgraded.
        edition: which it gets.
        last_height: the last block that may have the upgrade.
        approval: account and signature.
    """

    chain_id: ChainId
    edition: int
    last_height: int
    approval: Approval

    @property
    def text(self) -> str:
        """The content of the file."""
        content = {
            "chain_id": self.chain_id.hex(),
            "edition": self.edition,
            "last_height": self.last_height,
            "account": account_text(self.approval.account),
            "signature": self.approval.signature.hex(),
        }
        return json.dumps(content, indent=2) + "\n"


def corrections(present: int, edition: int) -> dict[str, str]:
    """The corrections of an upgrade between two editions: the fields of `EditionRules`, with their docstrings."""
    before, after = asdict(rules_of(present)), asdict(rules_of(edition))
    [definition] = ast.parse(inspect.getsource(EditionRules)).body
    assert isinstance(definition, ast.ClassDef)
    words = {
        field.target.id: " ".join(text.value.value.split())
        for field, text in pairwise(definition.body)
        if isinstance(field, ast.AnnAssign) and isinstance(field.target, ast.Name)
        if isinstance(text, ast.Expr) and isinstance(text.value, ast.Constant) and isinstance(text.value.value, str)
    }
    return {name: words[name] for name in after if after[name] and not before[name]}


def approve(key: AccountKey, chain_id: ChainId, edition: int, last_height: int) -> ApprovalFile:
    """Sign an approval."""
    signature = key.sign("upgrade", chain_id, upgrade_payload(edition, last_height))
    return ApprovalFile(chain_id, edition, last_height, Approval(key.account, signature))


def read_approval(path: Path) -> ApprovalFile:
    """Read an approval whose signature is good.

    Raises:
        HomeError: unreadable, malformed, or changed since it was signed.
    """
    try:
        content = json.loads(read_text(path, MAX_FILE_BYTES))
        chain_id, signature = bytes.fromhex(content["chain_id"]), bytes.fromhex(content["signature"])
        account, edition, last_height = parse_account(content["account"]), content["edition"], content["last_height"]
        if (len(chain_id), len(signature)) != (32, 64):
            raise ValueError("a chain id has 32 bytes, a signature 64")
        if any(type(number) is not int or not 0 <= number <= MAX_INTEGER for number in (edition, last_height)):
            raise ValueError("edition and last height must be whole numbers")
        found = ApprovalFile(ChainId(chain_id), edition, last_height, Approval(account, Signature(signature)))
        verify_approvals(found.chain_id, edition, last_height, [found.approval])
    except OSError as error:
        raise HomeError(f"cannot read the approval {path}: {error.strerror}") from error
    except TextFileError as error:
        raise HomeError(f"the approval {path} {error}") from error
    except Rejection as rejection:
        raise HomeError(f"{path} was changed since it was signed: ask for a new one") from rejection
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise HomeError(f"{path} is not an upgrade approval ({error}): ask for a new one") from error
    return found


def put_together(paths: Sequence[Path], approvals: Iterable[ApprovalFile]) -> tuple[ChainId, Upgrade]:
    """One upgrade out of the approvals in these files; a validator's counts once.

    Raises:
        HomeError: they are for different upgrades.
    """
    found = dict(zip(paths, approvals, strict=True))
    first_path, first = next(iter(found.items()))
    for path, other in found.items():
        if other.chain_id != first.chain_id:
            raise HomeError(f"{first_path} and {path} are for different chains")
        if (other.edition, other.last_height) != (first.edition, first.last_height):
            raise HomeError(
                f"{first_path} approves edition {first.edition} up to block {first.last_height}, {path} edition "
                f"{other.edition} up to block {other.last_height}: have one of them made again, with the same "
                "--edition and --last-block as the other"
            )
    by_account = {other.approval.account: other.approval for other in found.values()}
    approved = tuple(by_account[account] for account in sorted(by_account))
    return first.chain_id, Upgrade(first.edition, first.last_height, approved)
