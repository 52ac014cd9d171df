"""The files that a requester or founder supplies with a task, and those among them that come from this site's data.

All members get a task's files. A model or samples of this site are therefore an open output of their dataset, and pass
the gate before they are served. A file of unknown origin is its publisher's responsibility.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from bflnode.consensus.codec.types import Hash
from bflnode.fl.data.class_rates import SITE
from bflnode.fl.data.overlap import shared_records
from bflnode.fl.data.splitting import all_records
from bflnode.fl.linkage.people import People
from bflnode.fl.models.model_file import ModelDescription
from bflnode.node.api.site_model_types import LOCAL_ONLY, PERSONALISED
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.datasets.people import Holder, Match, datasets_text
from bflnode.node.privacy.datasets.published_samples import SAMPLES
from bflnode.node.privacy.datasets.rebuilt_home import ON_HOLD, is_on_hold
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.datasets.used_data import UsedData
from bflnode.node.privacy.datasets.withdrawal import has_withdrawn_people
from bflnode.node.privacy.datasets.withdrawal_list import load_withdrawals
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.ledger import RELEASES, Event, LedgerEntry
from bflnode.node.privacy.policy import PolicyError, load_policies

from .supplied_files import SuppliedFiles, SuppliedModel

WITH_SITE_RATES = "model with a site's class rates"

_ORIGIN = re.compile(r'task ".*" \((?P<task>[0-9a-f]{12})\), round [^"]*; applied: (?P<kind>[\w-]+) model [^"]*')
"""The format of `origin_text`, which version 0.6.0 and later write into an exported file."""

_MODEL_REMEDY = "use a task's global model, which all members have"

_SAMPLE_REMEDY = "use samples of people who are in no dataset of this site"


@dataclass(frozen=True, slots=True)
class SiteFile:
    """A supplied file that is derived from this site's data.

    Attributes:
        label: names the file in a message.
        kind: such as `local-only model`, or `sample of records`.
        datasets: all that it may come from.
        blob: the content id of a model.
        since_ms: withdrawals from this time on may have missed the file; None if its people are known.
        has_withdrawn_people: whether any of those is on the withdrawal list.
    """

    label: str
    kind: str
    datasets: tuple[str, ...]
    blob: str = ""
    since_ms: int | None = None
    remedy: str = _MODEL_REMEDY
    has_withdrawn_people: bool = False

    @property
    def text(self) -> str:
        """The finding, as a clause."""
        source = datasets_text(self.datasets, "or") if self.datasets else "this site's data"
        return f"{self.label} is a {self.kind} that comes from {source}"

    @property
    def warning(self) -> str:
        """The finding and its consequence, for a file that the gate allows."""
        return f"{self.text}. All members get it without noise, whatever the task's epsilon is"


def site_model(
    store: DatasetStore, model: SuppliedModel, kind: str, task: str, *, fitted_ms: int | None = None
) -> SiteFile | None:
    """A model of this site for a task, which is given by its id or a prefix of it.

    A task that the ledger does not know counts against every dataset, as after the loss of a home. The result is None
    only in a home that has never had data, where the model must be another site's. `fitted_ms` is as in `ModelRecord`.
    """
    entries = [one for one in store.ledger.entries() if one.event in RELEASES and task and one.task.startswith(task)]
    name = UsedData(store, Hash(bytes.fromhex(entries[0].task)), None).dataset if entries else ""
    names = {name} if name else {*store.names(), *load_policies(store.home), *store.former_names()}
    if not names and not is_on_hold(store.home):
        return None
    since_ms = fitted_ms or min((one.time_ms for one in entries), default=0)
    return SiteFile(model.label, kind, tuple(sorted(names)), model.id, since_ms)


def described_site_model(store: DatasetStore, model: SuppliedModel) -> SiteFile | None:
    """The model, if its metadata says that it is a site's."""
    if model.description is None or not (kind := described_kind(model.description)):
        return None
    origin = _ORIGIN.fullmatch(model.description.origin)
    return site_model(store, model, kind, origin["task"] if origin else "")


def described_kind(description: ModelDescription | None) -> str:
    """The kind of site model that a file's metadata names; empty for any other model."""
    if description is None:
        return ""
    origin = _ORIGIN.fullmatch(description.origin)
    if origin and origin["kind"] in (LOCAL_ONLY, PERSONALISED):
        return f"{origin['kind']} model"
    has_site_rates = description.class_rates is not None and description.class_rates.source == SITE
    if has_site_rates or (origin and description.origin.endswith("with the site's class rates")):
        return WITH_SITE_RATES
    return ""


def released_update(store: DatasetStore, model: SuppliedModel) -> SiteFile | None:
    """The model, if it is an update that this site has sent without noise. Today's policy applies to it again."""
    for entry in store.ledger.entries():
        if model.id and (entry.event, entry.blob, entry.cost) == (Event.MODEL, model.id, None):
            return site_model(store, model, "model update", entry.task)
    return None


def site_samples(store: DatasetStore, supplied: SuppliedFiles) -> Iterator[SiteFile]:
    """The sample sets with people who are, or were, in a dataset of this home, or who have withdrawn."""
    holders = [Holder(store, name) for name in dict.fromkeys((*store.names(), *store.former_names()))]
    for key in dict(supplied.samples):
        forms = [_comparable(store, people) for setting, people in supplied.samples if setting == key]
        file = SiteFile(f"the {key} set", SAMPLES, (), remedy=_SAMPLE_REMEDY)
        is_listed = any(has_withdrawn_people(store, people, holders) for people in forms)
        for holder in holders:
            if shared := [people for people in forms if holder.match(people) in (Match.SAME, Match.FORMER)]:
                is_known = any(holder.identifies(people) or _holds_all(holder, people) for people in shared)
                yield replace(file, datasets=(holder.name,), since_ms=None if is_known else 0)
        if is_listed:  # last, since leaving these people out would not overcome a policy
            yield replace(file, remedy="leave these people out", has_withdrawn_people=True)


def _comparable(store: DatasetStore, people: People) -> People:
    shard = None if people.shard is None else store.comparable(people.shard)
    return people if shard is people.shard else replace(people, shard=shard)


def _holds_all(holder: Holder, people: People) -> bool:
    if people.shard is None:
        return False
    return shared_records(people.records, holder.people.records) >= len(all_records(people.shard))


def check_files(gate: Gate, context: GateContext, task: TaskView, files: Iterable[SiteFile]) -> None:
    """Raise `PolicyError` unless the gate would release all these files with a task."""
    for file in files:
        try:
            _check_file(gate, context, task, file)
        except PolicyError as error:
            raise PolicyError(f"{file.text}, and {error}. To keep it at this site, {file.remedy}") from error


def release_files(gate: Gate, context: GateContext, task: TaskView, files: Sequence[SiteFile]) -> None:
    """Record the files as outputs of their datasets, or raise `PolicyError` and record none."""
    check_files(gate, context, task, files)
    recorded = {(one.dataset, one.blob, one.note) for one in gate.ledger.entries(task.key)}
    for entry in (entry for file in files for entry in _entries(gate.store, file)):
        if (entry.dataset, entry.blob, entry.note) not in recorded:
            gate.release(context, task, entry)


def _check_file(gate: Gate, context: GateContext, task: TaskView, file: SiteFile) -> None:
    if is_on_hold(gate.store.home):
        raise PolicyError(ON_HOLD)
    if file.has_withdrawn_people:
        raise PolicyError("it includes people who have withdrawn")
    if _may_hold_withdrawn(gate.store, file):
        raise PolicyError("it may include people who have withdrawn since")
    for entry in _entries(gate.store, file):
        gate.check(context, task, entry)


def _may_hold_withdrawn(store: DatasetStore, file: SiteFile) -> bool:
    listed = load_withdrawals(store.home)
    if file.since_ms is None or not listed.people:
        return False
    later = (one for one in listed.history if one.action == "withdrawn" and one.time_ms >= file.since_ms)
    # Without deleted rows, the people may have left a dataset by its replacement, or with a lost home.
    return any(not one.rows or {*one.rows, *one.unreached} & set(file.datasets) for one in later)


def _entries(store: DatasetStore, file: SiteFile) -> Iterator[LedgerEntry]:
    """They name no dataset version, which other checks would take for the data that the task computes on."""
    for name in file.datasets:
        budget = store.policy(name).budget
        yield LedgerEntry(event=Event.PUBLISHED, dataset=name, budget=budget, cost=None, blob=file.blob, note=file.kind)
