"""Evidence that this node found: kept on disk, and sent until a block has punished the offender.

One proof for each offender is enough, since an account is punished once for ever. What others found first is dropped,
and so is what can cost nothing any more.
"""

import logging
from collections.abc import Callable
from pathlib import Path

import trio

from bflnode.consensus.chain.transaction import MAX_TRANSACTION_BYTES, Evidence, Transaction, sign_transaction
from bflnode.consensus.codec.keys import AccountKey, account_text
from bflnode.consensus.codec.rejection import Premature, Rejection
from bflnode.consensus.codec.types import AccountId
from bflnode.node.chain.live import Chain
from bflnode.node.keys.async_signing import asked
from bflnode.node.keys.signer_messages import SignerError
from bflnode.node.support.clock import now_ms
from bflnode.storage.durable import write_durably
from bflnode.storage.errors import from_os_error

_log = logging.getLogger(__name__)

SUFFIX = ".evidence"


class EvidencePool:
    """The pending evidence of double signing that this node found. Methods raise `StorageError` if the disk fails."""

    def __init__(self, directory: Path, chain: Chain, key: AccountKey, submit: Callable[[Transaction], None]) -> None:
        """Take up what an earlier run of the node kept.

        Args:
            directory: where the evidence is kept; made if it isn't there.
            chain: judges whether it is still worth sending.
            key: signs the transactions.
            submit: sends one; raises `Rejection` where it is refused.
        """
        self._directory = directory
        self._chain = chain
        self._key = key
        self._submit = submit
        self._open: dict[AccountId, Evidence] = {}
        self._signed: dict[AccountId, Transaction] = {}
        self._due = trio.Event()
        try:
            directory.mkdir(parents=True, exist_ok=True)
            for path in sorted(directory.glob(f"*{SUFFIX}")):
                self._load(path)
        except OSError as error:
            raise from_os_error(directory, "reading the evidence that this node found", error) from error

    def __len__(self) -> int:
        return len(self._open)

    def accuse(self, evidence: Evidence) -> None:
        """Keep a proof, to be sent; a second one against the same account changes nothing."""
        if evidence.offender in self._open:
            return
        if evidence.offender == self._key.account:
            who = account_text(evidence.offender)
            _log.error("another node signs with this node's key %s: stop one of them, it will be slashed", who)
            return
        path = self._path(evidence.offender)
        try:
            write_durably(path, evidence.to_bytes())
        except OSError as error:
            raise from_os_error(path, "keeping evidence", error) from error
        self._open[evidence.offender] = evidence
        self._due.set()

    def review(self) -> None:
        """After a block: send again what no block has, drop what is settled."""
        self._due.set()

    async def run(self) -> None:
        """Pursue what is open, after each block and when something new is found, until cancelled."""
        while True:
            await self._due.wait()
            self._due = trio.Event()
            await self.pursue()

    async def pursue(self) -> None:
        """Send what counts, and drop what is settled."""
        for evidence in list(self._open.values()):
            try:
                transaction = await self._transaction(evidence)
            except SignerError as error:
                _log.info("evidence is pending: %s", error)
                return
            if self._is_worth_sending(transaction):
                self._send(transaction)
                continue
            del self._open[evidence.offender]
            path = self._path(evidence.offender)
            try:
                path.unlink(missing_ok=True)
            except OSError as error:
                raise from_os_error(path, "removing evidence", error) from error

    async def _transaction(self, evidence: Evidence) -> Transaction:
        """The proof as a transaction, which is signed once."""
        if evidence.offender not in self._signed:
            chain_id = self._chain.genesis.chain_id
            self._signed[evidence.offender] = await asked(lambda: sign_transaction(self._key, chain_id, evidence))
            _log.warning(
                "%s signed two different messages at height %d round %d (%s): sending the evidence",
                *(account_text(evidence.offender), evidence.height, evidence.round, evidence.kind.name),
            )
        return self._signed[evidence.offender]

    def _is_worth_sending(self, transaction: Transaction) -> bool:
        try:
            self._chain.check(transaction, now_ms())
        except Premature:
            return True
        except Rejection as rejection:
            _log.info("evidence is settled: %s", rejection)
            return False
        return True

    def _send(self, transaction: Transaction) -> None:
        try:
            self._submit(transaction)
        except Rejection as rejection:
            _log.debug("evidence is pending: %s", rejection)

    def _load(self, path: Path) -> None:
        """Take up one proof; a damaged file counts as lost."""
        try:
            evidence = Evidence.from_bytes(path.read_bytes(), max_bytes=MAX_TRANSACTION_BYTES)
        except Rejection as rejection:
            _log.warning("%s is no longer valid evidence (%s): removing it", path, rejection)
            path.unlink()
            return
        self._open[evidence.offender] = evidence

    def _path(self, offender: AccountId) -> Path:
        return self._directory / f"{offender.hex()}{SUFFIX}"
