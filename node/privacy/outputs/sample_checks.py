"""Checks and records of a task's samples where their identifiers are missing, undeclared, or needed again later."""

from dataclasses import replace

from bflnode.consensus.chain.transaction import TaskPublish
from bflnode.fl.linkage.people import People
from bflnode.node.privacy.datasets.people import Holder, Match
from bflnode.node.privacy.datasets.published_samples import SAMPLES, save_sample_record
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.datasets.withdrawal import identifier_columns, sample_identifiers, unchecked_warnings

from .supplied_files import SuppliedFiles
from .task_files import SiteFile

_REMEDY = 'use samples of other people, and name their identifiers with unit = "COLUMN" in the column mapping file'


class SampleSets:
    """The probe and validation sets among a task's supplied files."""

    def __init__(self, store: DatasetStore, supplied: SuppliedFiles) -> None:
        self._store = store
        names = (*store.names(), *store.former_names()) if supplied.samples else ()
        self._holders = [Holder(store, name) for name in dict.fromkeys(names)]
        self._forms: dict[str, list[People]] = {}
        for key, people in supplied.samples:
            shard = None if people.shard is None else store.comparable(people.shard)
            self._forms.setdefault(key, []).append(people if shard is people.shard else replace(people, shard=shard))

    def renamed(self) -> list[SiteFile]:
        """The sets that only a dataset's identifiers under another heading give away; `site_samples` has the others."""
        return [
            SiteFile(f"the {key} set", SAMPLES, (holder.name,), since_ms=0, remedy=_REMEDY)
            for key, forms in self._forms.items()
            for holder in self._holders
            if any(map(holder.has_likely_identifiers_of, forms))
            and not any(holder.match(people) in (Match.SAME, Match.FORMER) for people in forms)
        ]

    def warnings(self) -> list[str]:
        """A warning for each set in which the node cannot tell whether people have withdrawn."""
        return [
            text
            for key, forms in self._forms.items()
            for text in unchecked_warnings(self._store, f"the {key} set", forms, self._holders)
        ]

    def record(self, task: TaskPublish) -> None:
        """Remember who is in the sets, for later withdrawals. Raises `StorageError`."""
        for key, forms in self._forms.items():
            columns = identifier_columns(self._store, self._holders)
            identifiers = [one for people in forms for one in sample_identifiers(people, columns)]
            save_sample_record(self._store, task, key, identifiers)
