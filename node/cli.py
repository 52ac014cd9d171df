"""The command line `bflnode`: which verbs there are. Each group of verbs is a module of `verbs`.

Importing this must stay quick: what a verb needs beyond click is imported when it runs.
"""

import click

from .commands.console.command_list import SectionedRoot, keep_summaries_whole
from .commands.console.completion import completion
from .commands.console.options import examples
from .commands.datasets.approval import task_approve, task_pending, task_reject
from .commands.datasets.data import data
from .commands.datasets.data_policy import data_policy
from .commands.datasets.data_report import data_report
from .commands.datasets.data_withdraw import data_withdraw
from .commands.datasets.encoder import encoder
from .commands.datasets.recipe import recipe
from .commands.datasets.tables import data_check, data_schema
from .commands.ledger.accounts import account, keys, queue, transfer
from .commands.ledger.chain import block, chain, clusters, learning_round, learning_rounds, tx
from .commands.ledger.decision import decision
from .commands.ledger.members import members
from .commands.ledger.reputation import reputation
from .commands.ledger.rewards import reward
from .commands.ledger.upgrade import chain_upgrade
from .commands.ledger.validators import evidence, validator
from .commands.operations.debug import debug
from .commands.operations.doctor import doctor
from .commands.operations.founding import found, join
from .commands.operations.init import init
from .commands.operations.invitation import invite
from .commands.operations.keys import keys_new, keys_protect, keys_switch, keys_unprotect
from .commands.operations.node import health, start, status, stop
from .commands.operations.notifications import notifications
from .commands.operations.page import page
from .commands.operations.peers import peers
from .commands.operations.signer import signer
from .commands.operations.snapshot import snapshot
from .commands.operations.storage import chain_check, chain_export, chain_import, chain_prune, chain_rollback
from .commands.operations.testnet import testnet
from .commands.proofs.forgery import evidence_extract
from .commands.proofs.proof import proof
from .commands.training.blobs import model_pin, model_unpin
from .commands.training.experiment import experiment
from .commands.training.journal import journal
from .commands.training.models import model
from .commands.training.predictions import model_predict
from .commands.training.tasks import task


@click.group(
    cls=SectionedRoot,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110},
    epilog=examples(
        "bflnode testnet run",
        "bflnode status",
        "bflnode round current",
        "bflnode reward explain --round 3",
        "bflnode chain verify",
    ),
)
@click.version_option(package_name="bflnode", prog_name="bflnode")
def bflnode() -> None:
    """A peer-to-peer node for blockchain-based federated learning.

    \b
    To try it, start a local test network and join it with a node of your own:
      bflnode testnet up
      bflnode start --join testnet

    For a short demo that ends with a report, run `bflnode testnet run`. For a consortium, see `bflnode found --help`.

    Commands that use a node find its home folder through --home or BFLNODE_HOME. Queries take --json, and chain queries
    work whether the node is running or stopped. `bflnode COMMAND --help` shows a command's options and examples.

    Exit codes: 0 success, 1 failure, 2 usage error, 3 node unreachable, 4 verification failed, 5 not ready.
    """  # noqa: D301 - click keeps the lines after a backspace character


bflnode.add_section("Getting started", testnet, init, found, invite, join, completion)
bflnode.add_section("Node", start, stop, status, health, members, page, peers, notifications, doctor, debug)
bflnode.add_section(
    "Training", data, encoder, recipe, task, model, learning_round, learning_rounds, clusters, journal, experiment
)
bflnode.add_section("Chain", chain, block, tx, queue, validator, decision, evidence, proof, snapshot)
bflnode.add_section("Accounts", account, transfer, reward, reputation, keys, signer)

for _command in (chain_check, chain_export, chain_import, chain_prune, chain_rollback, chain_upgrade):
    chain.add_command(_command)
for _command in (keys_new, keys_protect, keys_switch, keys_unprotect):
    keys.add_command(_command)
for _command in (model_pin, model_predict, model_unpin):
    model.add_command(_command)
for _command in (data_schema, data_check, data_policy, data_report, data_withdraw):
    data.add_command(_command)
for _command in (task_pending, task_approve, task_reject):
    task.add_command(_command)
evidence.add_command(evidence_extract)
for _group in (chain, decision, encoder, evidence, experiment, model, recipe, snapshot, validator):
    bflnode.set_default(_group, "list")
for _group in (reputation, reward):
    bflnode.set_default(_group, "show")
bflnode.set_default(testnet, "status")
keep_summaries_whole(bflnode)


def main() -> None:
    """The program `bflnode`."""
    bflnode.main(prog_name="bflnode")


if __name__ == "__main__":
    main()
