"""A client's steps in a masked round. Each can be repeated after a crash; none uses the network.

    hold      charge the round to the privacy budget, and keep the update for all attempts
    key       draw this attempt's key, for COMMIT
    mask      add noise and masks, keep the result, delete the key; REVEAL names only the result's id
    release   once the whole cohort has revealed: record the release, and hand out the masked update

The gate allows one release per round, and checks each cohort (`cohorts`).
"""

import logging
import secrets
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from pydantic import TypeAdapter, ValidationError

from bflnode.consensus.chain.specification import Weighting
from bflnode.consensus.chain.sum_terms import Method
from bflnode.consensus.chain.terms import sends_statistics
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId, BlobId, ChainId, Hash
from bflnode.consensus.rounds.duties import CohortMember, MaskUpdate, ReleaseUpdate
from bflnode.fl.sums.noise import noisy_words, variance_share
from bflnode.fl.sums.ring import Words
from bflnode.fl.sums.site_vector import parse_statistic, update_words
from bflnode.node.privacy.accounting.budget import round_cost
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.datasets.withdrawal_list import load_withdrawals
from bflnode.node.privacy.disclosure.cohorts import full_noise_reason, relies_on_peers
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.guarantee import update_share
from bflnode.node.privacy.held import HeldFiles
from bflnode.node.privacy.ledger import Event, LedgerEntry
from bflnode.node.support.clock import now_ms
from bflnode.storage.blob_files import read_pieces
from bflnode.storage.durable import is_present
from bflnode.storage.errors import disk_errors

from .masks import KEY_BYTES, masked, public_key, view_of

MIN_COST = 1e-30
"""Stands in for a privacy loss of 0, which an absurd registered count gives; its noise does not fit into the ring."""

_ENTRY = TypeAdapter(LedgerEntry)

_log = logging.getLogger(__name__)


class DropoutError(Exception):
    """The client cannot finish this attempt, because a held file is lost or unusable."""


class MaskingClient:
    """One account's side of secure aggregation. Methods block, and raise `DropoutError` or as `Gate` does."""

    def __init__(self, gate: Gate, chain_id: ChainId, account: AccountId) -> None:
        self.held = HeldFiles(gate.store.home)
        self._gate = gate
        self._chain_id = chain_id
        self._account = account
        self._logged_reasons = set[tuple[str, str]]()

    def has_update(self, context: GateContext, task: TaskView, number: int) -> bool:
        """Whether an earlier attempt has left the round's update. Today's policy still applies to it."""
        entry = self._held_entry(task, number)
        if entry is not None:
            self._gate.check(context, task, replace(entry, cost=0.0 if task.is_private else None))
        return entry is not None

    def hold(self, context: GateContext, task: TaskView, entry: LedgerEntry, statistic: Path) -> None:
        """Charge the planned entry, and keep a held file as the round's update."""
        self._gate.release(context, task, entry)
        self.held.move(statistic, self._update_path(task, entry))

    def key(self, slot: Slot) -> Hash:
        """The public key of an attempt. The secret is random, so a stolen account key cannot unmask old rounds."""
        path = self._path(slot, ".key")
        secret = self.held.read(path)
        if len(secret) != KEY_BYTES:
            for earlier in range(slot.attempt):
                paths = (self._path(replace(slot, attempt=earlier), suffix) for suffix in (".key", ".masked", ".json"))
                self.held.delete(*filter(is_present, paths))
            secret = secrets.token_bytes(KEY_BYTES)
            self.held.write(path, secret)
        return public_key(secret)

    def secret(self, slot: Slot) -> bytes:
        """The secret key of an attempt; empty once it is deleted."""
        return self.held.read(self._path(slot, ".key"))

    def mask(self, context: GateContext, task: TaskView, duty: MaskUpdate) -> BlobId:
        """The id of the masked update, which stays held."""
        entry = self._masked_entry(self._path(duty.slot, ".json")) or self._mask_anew(context, task, duty)
        self.held.delete(self._path(duty.slot, ".key"))
        self._gate.check(context, task, entry)
        return BlobId(bytes.fromhex(entry.blob))

    def release(self, context: GateContext, task: TaskView, duty: ReleaseUpdate) -> Path:
        """The held file of the masked update whose id is final, for the blob store."""
        for path in self.held.find(duty.task, duty.number, ".json"):
            entry = self._masked_entry(path)
            if entry is None or (entry.blob, entry.cohort) != (duty.update.hex(), _accounts(duty.cohort)):
                continue
            file = path.with_suffix(".masked")
            if manifest_of(read_pieces(file)).id == duty.update:
                if not self._gate.is_released(context, task, duty.update):
                    self._gate.release(context, task, replace(entry, time_ms=now_ms()))
                return file
        raise DropoutError(f"the masked update of learning round {duty.number} is not in this home any more")

    def _mask_anew(self, context: GateContext, task: TaskView, duty: MaskUpdate) -> LedgerEntry:
        slot, own = duty.slot, next(member for member in duty.cohort if member.account == self._account)
        secret, held = self.held.read(self._path(slot, ".key")), self._held_entry(task, slot.number)
        if held is None or len(secret) != KEY_BYTES or public_key(secret) != own.key:
            raise DropoutError(f"the key or the update of learning round {slot.number} is not in this home any more")
        entry = replace(held, event=Event.MASKED, cost=0.0 if task.is_private else None, cohort=_accounts(duty.cohort))
        self._gate.check(context, task, entry)
        variance, shared_cost = self._noise(task, duty, entry)
        words = self._words(task, self._update_path(task, held), _weight(task, own, duty.cohort), variance)
        view, path = view_of(self._chain_id, slot, duty.base, duty.state, duty.cohort), self._path(slot, ".masked")
        try:
            self.held.write_pieces(path, masked(words, self._account, secret, duty.cohort, view))
        except ValueError as error:
            raise DropoutError(f"the update of learning round {slot.number} cannot be masked: {error}") from error
        entry = replace(entry, blob=manifest_of(read_pieces(path)).id.hex(), shared_cost=shared_cost)
        self.held.write(self._path(slot, ".json"), _ENTRY.dump_json(entry))
        return entry

    def _words(self, task: TaskView, path: Path, weight: float, variance: float) -> Iterator[Words]:
        """Encode a held update. A model update is streamed; any noise was added to it in training."""
        if variance or sends_statistics(task.terms):
            yield noisy_words(parse_statistic(self.held.read(path), weight), variance, secrets.token_bytes(32))
            return
        with disk_errors(path, "reading a held file"), path.open("rb") as file:
            yield from update_words(file, weight)

    def _noise(self, task: TaskView, duty: MaskUpdate, entry: LedgerEntry) -> tuple[float, float]:
        """The variance to add, and `LedgerEntry.shared_cost`. A model from DP-SGD has its noise already."""
        sums = task.sums
        assert sums is not None, "a masked task sums vectors"
        if not task.is_private or sums.method is Method.MEAN:
            return 0.0, 0.0
        share = update_share(task.terms)
        cost = share * round_cost(self._gate.ledger.entries(task.key), entry)
        if not sums.shares_noise:
            return 1 / cost, 0.0
        largest = max(member.samples for member in duty.cohort)  # has the smallest delta
        common = 1 / max(share * task.cost(largest).models * task.share([entry.round]), MIN_COST)
        relies = relies_on_peers(self._gate.store.policy(entry.dataset), task, entry.cohort)
        reason = full_noise_reason(self._gate.store, entry.dataset, task, entry.cohort)
        if reason and (task.key, reason) not in self._logged_reasons:
            self._logged_reasons.add((task.key, reason))
            _log.warning(
                "task %s offers shared noise, but this site adds its full noise because %s", task.key[:12], reason
            )
        variance = variance_share(1 / cost, common, len(duty.cohort) - sums.colluders, relies_on_peers=relies)
        return variance, max(0.0, 1 / variance - cost) if relies else 0.0

    def _held_entry(self, task: TaskView, number: int) -> LedgerEntry | None:
        """The charge of the round's held update, unless a new registration or a withdrawal has followed it."""
        for entry in reversed(self._gate.ledger.entries(task.key)):
            if (entry.event, entry.round) == (Event.MODEL, number):
                is_outdated = load_withdrawals(self._gate.store.home).forbids(entry.version)
                return entry if is_present(self._update_path(task, entry)) and not is_outdated else None
            if entry.event is Event.REGISTRATION:
                break
        return None

    def _masked_entry(self, path: Path) -> LedgerEntry | None:
        try:
            return _ENTRY.validate_json(self.held.read(path)) if is_present(path.with_suffix(".masked")) else None
        except ValidationError:
            return None

    def _update_path(self, task: TaskView, entry: LedgerEntry) -> Path:
        return self.held.path(task.id, entry.round, f"{entry.version[:16]}.update")

    def _path(self, slot: Slot, suffix: str) -> Path:
        return self.held.path(slot.task, slot.number, f"{slot.attempt}{suffix}")


def _accounts(cohort: Sequence[CohortMember]) -> tuple[str, ...]:
    return tuple(account_text(member.account) for member in cohort)


def _weight(task: TaskView, own: CohortMember, cohort: Sequence[CohortMember]) -> float:
    """A model update's weight relative to the cohort's mean weight. Statistics are plain sums."""
    if (
        task.sums is None
        or task.sums.method is not Method.MEAN
        or task.specification.weighting is not Weighting.SAMPLES
    ):
        return 1.0
    return own.samples * len(cohort) / sum(member.samples for member in cohort)
