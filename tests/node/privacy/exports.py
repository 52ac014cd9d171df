"""A hospital that imports cumulative exports with returning patients, and an independent count of their budgets."""

import random
import shutil
from collections import defaultdict

from bflnode.fl.data.samples import load_shard
from bflnode.fl.data.splitting import all_records
from bflnode.node.config.home import Home
from bflnode.node.journal import Journal
from bflnode.node.privacy.accounting.history import import_history
from bflnode.node.privacy.accounting.recovery import recover
from bflnode.node.privacy.datasets import rebuilt_home
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.ledger import RELEASES
from tests.node.command_line import complaint, run

from .sites import Site

NEWCOMERS = 30
"""In each period. Period 1 has the patients 0 to 29."""


def persons(first, last):
    """The patients who were new in these periods."""
    return set(range(NEWCOMERS * (first - 1), NEWCOMERS * last))


class Hospital(Site):
    """A patient's age is 20 + number / 100, so the rows that the gate releases show whom they are about.

    Attributes:
        spent: by patient and budget, the costs of the releases from files with that patient. No restore changes it.
    """

    def __init__(self, folder, absent=None):
        super().__init__(folder, settings='rounds = 1\nsolver = "gradient"', init=("--unit", "patient"))
        self.change(0, is_open=False)
        self.absent, self.spent, self._copies = absent, defaultdict(lambda: defaultdict(float)), 0
        self._count_releases()

    def export(self, period, first=1, unit="patient"):
        """The visits up to a period, of the patients who were new from period `first` on. A third return each time."""
        lines = [f"{unit},age,pulse,ill"]
        for person in sorted(persons(first, period) - {self.absent}):
            visits = (one for one in range(person // NEWCOMERS + 2, period + 1) if (person + one) % 3 == 0)
            for visit in (0, *visits):
                draw = random.Random(f"{person} {visit}")
                lines.append(f"P{person},{20 + person / 100:.2f},{draw.gauss(140, 20):.4f},{draw.randrange(2)}")
        path = self.folder / f"{unit}-{first}-{period}.csv"
        path.write_text("\n".join(lines) + "\n")
        return path

    def add(self, name, period, *options, first=1):
        return self.command(
            "data", "add", name, self.export(period, first), "--force", "--confirm", "records", *options
        )

    def refusal(self, *words):
        return complaint(run(*words, "--home", self.home.root), 1)

    def stored(self, name):
        return _persons_in(self.gate.store.path(name))

    def learn(self, name, epsilon=2):
        """Run a whole task on a dataset, and return its number. Raises `PolicyError` if the gate refuses."""
        number = self.publish(epsilon_milli=round(1000 * epsilon))
        try:
            self.register(number, name)
            self.train(number, 1)
        finally:
            self.change(number, is_open=False)
        return number

    def backup(self):
        """The folders that the manual lists."""
        self._copies += 1
        target = self.folder / f"backup{self._copies}"
        for part in ("config", "data/privacy"):
            shutil.copytree(self.home.root / part, target / part)
        return target

    def restore(self, backup, *, has_caught_up=True):
        """Go on in a copy of a backup, as after the node's first start there."""
        self._copies += 1
        self.home = Home(shutil.copytree(backup, self.folder / f"home{self._copies}"))
        self._count_releases()
        rebuilt_home.record_restore(self.home)
        if has_caught_up:
            self.catch_up()

    def catch_up(self):
        origin = rebuilt_home.load_origin(self.home)
        rebuilt_home._save(self.home, origin.model_copy(update={"earlier_tasks": ()}))
        import_history(self.gate.store, self.context, Journal(self.home.rounds))
        recover(self.gate.store, self.context, is_final=False)

    def confirm(self):
        return self.command("data", "withdraw", "--confirm-list", "--yes")

    def budgets(self):
        """By patient, the budgets that have used them."""
        return {person: set(costs) for person, costs in self.spent.items()}

    def _count_releases(self):
        self.gate = gate = Gate(DatasetStore(self.home))
        release = gate.release

        def counted(context, task, entry):
            release(context, task, entry)
            for person in self.stored(entry.dataset) if entry.event in RELEASES else ():
                self.spent[person][entry.budget] += entry.cost

        gate.release = counted


def _persons_in(path):
    return {round(100 * (age - 20)) for age in all_records(load_shard(path)).exact[:, 0].tolist()}


def showing_the_chain(monkeypatch, hospital):
    """Let commands see the tasks that the test plays, as they would see those of the node's chain."""

    def open_datasets(home, *, is_writing=True):
        store = DatasetStore.of(home)
        if is_writing:
            recover(store, hospital().context, is_final=False)
        return store, hospital().context, []

    for module in ("importing.dataset", "datasets"):
        monkeypatch.setattr(f"bflnode.node.actions.{module}.open_datasets", open_datasets)
