"""The command line `bflnode`: which verbs there are. Each group of verbs is a module of `verbs`.

Importing this must stay quick: what a verb needs beyond click is imported when it runs.
"""

import click

from bflnode.node.commands.accounts import account, keys, queue, transfer
from bflnode.node.commands.approval import task_approve, task_pending, task_reject
from bflnode.node.commands.blobs import model_pin, model_unpin
from bflnode.node.commands.chain import block, chain, clusters, learning_round, learning_rounds, tx
from bflnode.node.commands.command_list import SectionedRoot, keep_summaries_whole
from bflnode.node.commands.completion import completion
from bflnode.node.commands.data import data
from bflnode.node.commands.data_policy import data_policy
from bflnode.node.commands.data_report import data_report
from bflnode.node.commands.debug import debug
from bflnode.node.commands.decision import decision
from bflnode.node.commands.doctor import doctor
from bflnode.node.commands.encoder import encoder
from bflnode.node.commands.experiment import experiment
from bflnode.node.commands.forgery import evidence_extract
from bflnode.node.commands.founding import found, join
from bflnode.node.commands.init import init
from bflnode.node.commands.keys import keys_new, keys_protect, keys_switch, keys_unprotect
from bflnode.node.commands.models import model
from bflnode.node.commands.node import health, journal, start, status, stop
from bflnode.node.commands.options import examples
from bflnode.node.commands.page import page
from bflnode.node.commands.peers import peers
from bflnode.node.commands.predictions import model_predict
from bflnode.node.commands.proof import proof
from bflnode.node.commands.recipe import recipe
from bflnode.node.commands.reputation import reputation
from bflnode.node.commands.rewards import reward
from bflnode.node.commands.signer import signer
from bflnode.node.commands.snapshot import snapshot
from bflnode.node.commands.storage import chain_check, chain_export, chain_import, chain_prune, chain_rollback
from bflnode.node.commands.tables import data_check, data_schema
from bflnode.node.commands.tasks import task
from bflnode.node.commands.testnet import testnet
from bflnode.node.commands.upgrade import chain_upgrade
from bflnode.node.commands.validators import evidence, validator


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

    To try it, train a model on a local test network (no setup needed):

      bflnode testnet run

    Commands that use a node find its home folder through --home or BFLNODE_HOME. Queries take --json, and chain queries
    work whether the node is running or stopped. `bflnode COMMAND --help` shows a command's options and examples.

    Exit codes: 0 success, 1 failure, 2 usage error, 3 node unreachable, 4 verification failed, 5 not ready.
    """


bflnode.add_section("Getting started", testnet, init, found, join, completion)
bflnode.add_section("Node", start, stop, status, health, page, peers, doctor, debug)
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
for _command in (data_schema, data_check, data_policy, data_report):
    data.add_command(_command)
for _command in (task_pending, task_approve, task_reject):
    task.add_command(_command)
evidence.add_command(evidence_extract)
keep_summaries_whole(bflnode)


def main() -> None:
    """The program `bflnode`."""
    bflnode.main(prog_name="bflnode")


if __name__ == "__main__":
    main()
