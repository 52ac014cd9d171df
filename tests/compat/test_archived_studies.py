"""A network of version 0.3.0 upgrades and archives its tasks; a site then loses its home's data and uses state sync."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from bflnode.consensus.chain.block import BlockCommit, CommitSignature, VoteKind, sign_vote
from bflnode.consensus.chain.transaction import Approval, TaskCancel, TaskPublish, Upgrade, sign_transaction
from bflnode.consensus.governance.upgrade import upgrade_payload
from bflnode.consensus.ledger import build_block
from bflnode.consensus.state.archive import ARCHIVING, archived_tasks
from bflnode.consensus.state.tables import ACCOUNTS, all_tasks, current_validators
from bflnode.consensus.state.workspace import BlockContext
from bflnode.consensus.validators.leaders import current_leader
from bflnode.fl.analyses.differencing.serialisation import pin_files
from bflnode.node.chain.stored import open_store
from bflnode.node.config.home import Home
from bflnode.node.privacy.accounting.recovery import recover
from bflnode.node.privacy.context import ContextReader
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.disclosure.row_pins import earlier_pin
from bflnode.storage.chain_store import ChainStore
from tests.node.command_line import complaint, read, run

from .archives import recorded, unpack
from .studies import SITES

ENDED = 9
"""The tasks that had ended in the frozen network."""


class Extension:
    """Appends blocks that all sites have signed to one site's stored chain."""

    def __init__(self, folder, store):
        self.keys = sorted((Home(folder / site).load_account_key() for site in SITES), key=lambda key: key.account)
        self.store, self.tree, self.chain = store, store.load_state(), store.genesis.chain_id
        self.sender = max(self.keys, key=lambda key: ACCOUNTS.get(self.tree, key.account).balance)

    def sign(self, body, later=0):
        nonce = ACCOUNTS.get(self.tree, self.sender.account).nonce + later
        return sign_transaction(self.sender, self.chain, body, nonce=nonce)

    def block(self, *transactions):
        tip, validators = self.store.tip(), current_validators(self.tree)
        height, parent, last = tip.height + 1, self.store.header(tip.height), self.store.commit(tip.height)
        context = BlockContext(height, 0, tip.time_ms + 1, current_leader(self.tree, height, 0))
        block, done = build_block(
            self.store.genesis, self.tree, parent, context, last_commit=last, candidates=transactions
        )
        assert block.transactions == transactions
        votes = (sign_vote(key, self.chain, VoteKind.PRECOMMIT, height, 0, block.id) for key in self.keys)
        signed = (CommitSignature(validators.index_of(vote.validator), vote.signature) for vote in votes)
        self.store.append(block, BlockCommit(height, 0, block.id, tuple(signed)), done.changes)
        self.tree.apply(done.changes)

    def age(self):
        """End 64 further tasks, still on edition 4."""
        model = all_tasks(self.tree)[1]
        body = TaskPublish(replace(model.specification, name="filler", reward=1_000), model.terms)
        orders = [self.sign(body, 2 * number) for number in range(64)]
        self.block(
            *(one for at, order in enumerate(orders) for one in (order, self.sign(TaskCancel(order.id), 2 * at + 1)))
        )

    def upgrade(self):
        payload = upgrade_payload(5, 10**6)
        approvals = tuple(Approval(key.account, key.sign("upgrade", self.chain, payload)) for key in self.keys)
        self.block(sign_transaction(self.sender, self.chain, Upgrade(5, 10**6, approvals)))
        while any(ARCHIVING.scan(self.tree)):
            self.block()


@pytest.fixture(scope="module")
def studies(tmp_path_factory: pytest.TempPathFactory):
    """The folder, with north's chain extended; its state before the upgrade, and after archiving."""
    folder = unpack("4/studies", tmp_path_factory.mktemp("archived"))
    with open_store(Home(folder / "north")) as store:
        chain = Extension(folder, store)
        chain.age()
        before = store.load_state()
        chain.upgrade()
    return folder, before, chain.tree


def test_state_shrinks(studies):
    _, before, after = studies
    old = [task.id for task in all_tasks(after)[:ENDED]]

    assert sorted(old) == list(archived_tasks(after))
    assert sum(task in key for task in old for key, _ in before.entries()) > 10 * ENDED
    assert sum(task in key for task in old for key, _ in after.entries()) == 2 * ENDED


@pytest.mark.parametrize(("task", "output"), [("odds", "odds.proof"), ("masked", "masked.safetensors")])
def test_old_result_is_proven_again_and_its_old_proof_stays_valid(studies, tmp_path: Path, task, output):
    folder = studies[0]
    trust = ("--genesis", folder / "genesis.json", "--trusting-period", "any")

    read("task", "result", task, "-o", tmp_path / output, "--home", folder / "north")

    name = f"{output.removesuffix('.proof')}.proof"
    old, new = (read("proof", "check", place / name, *trust) for place in (folder / "results", tmp_path))
    assert new["proven"] == old["proven"]
    assert new["height"] > old["height"]


def test_payouts_and_report_are_those_of_the_release(studies):
    folder, home = studies[0], ("--home", studies[0] / "north")
    released = recorded(folder, "north")

    assert read("reward", "show", "--task", "masked", *home)["paid"] == released["reward show --task masked"]["paid"]
    uses = (
        [use["task"] for use in one["report"]["uses"]]
        for one in (read("data", "report", *home), released["data report"])
    )
    assert next(uses) == next(uses)


def test_home_restored_after_state_sync_recovers_its_budget_and_pins(studies, tmp_path: Path):
    folder, before, after = studies
    with open_store(Home(folder / "north")) as store:
        genesis, header, commit = store.genesis, store.header(store.tip().height), store.commit(store.tip().height)
    recovered = []
    for name, state in (("whole", before), ("synced", after)):
        home = Home(Path(shutil.copytree(folder / "north", tmp_path / name)))
        for lost in (home.chain, home.privacy_ledger.parent, home.rounds):
            shutil.rmtree(lost)
        datasets, context = DatasetStore.of(home), ContextReader(genesis, home.load_account()).read(state)
        recover(datasets, context)
        pins = [pin_files(earlier_pin(datasets, task))[0] for task in context.tasks[:ENDED] if task.is_analysis]
        charges = [(one.task, one.round, one.dataset, one.cost, one.reserved) for one in datasets.ledger.entries()]
        recovered.append((charges, [task.cohort for task in context.tasks], pins))
    ChainStore.create_from_snapshot(home.chain, genesis, header, commit, after.entries()).close()

    assert recovered[1] == recovered[0]
    assert len(pins) == 4
    status = read("status", "--home", home.root)
    assert status["privacy"]["epsilon"] >= recorded(folder, "north")["status"]["privacy"]["epsilon"] > 0
    assert status["missing_archives"] == ENDED
    assert "no peer has sent its records" in complaint(run("task", "show", "odds", "--home", home.root), 1)
