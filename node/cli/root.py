"""The root command `bflnode` and its list of subcommands, which the packages beside this module define.

A command's module is imported when the command is used. `--help-all` imports them all, so each must be quick to
import: it imports anything beyond click only when the command runs.
"""

import click

from bflnode.node.config.default_home import DEFAULT_HOME

from .console.command_list import CommandSource, SectionedRoot
from .console.options import examples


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
    To try it, start a local test network and join it, or train on your data:
      bflnode testnet up
      bflnode start --join testnet
      bflnode testnet run --data PATH

    For a short demo that ends with a report, run `bflnode testnet run`. For a consortium, see `bflnode found --help`.

    Commands that use a node find its home folder through --home or BFLNODE_HOME. Queries take --json, and chain queries
    work whether the node is running or stopped. `bflnode COMMAND --help` shows a command's options and examples.

    Exit codes: 0 success, 1 failure, 2 usage error, 3 node unreachable, 4 verification failed, 5 not ready.
    """  # noqa: D301 - click keeps the lines after a backspace character


bflnode.add_lazy_section(
    "Getting started",
    {
        "testnet": CommandSource("testnets.group:testnet", default="status"),
        "found": CommandSource("admin.founding:found"),
        "invite": CommandSource("admin.invitation:invite"),
        "completion": CommandSource("console.completion:completion"),
    },
)
bflnode.add_lazy_section(
    "Node",
    {
        "start": CommandSource("admin.node:start"),
        "init": CommandSource("admin.init:init"),
        "join": CommandSource("admin.founding:join"),
        "stop": CommandSource("admin.node:stop"),
        "status": CommandSource("admin.node:status"),
        "logs": CommandSource("admin.debug:logs"),
        "health": CommandSource("admin.node:health"),
        "members": CommandSource("chain.members:members"),
        "page": CommandSource("admin.page:page"),
        "peers": CommandSource("admin.peers:peers"),
        "notifications": CommandSource("admin.notifications:notifications"),
        "config": CommandSource("admin.config:config", default="show"),
        "doctor": CommandSource("admin.doctor:doctor"),
        "debug": CommandSource("admin.debug:debug"),
    },
)
bflnode.add_lazy_section(
    "Training",
    {
        "data": CommandSource(
            "datasets.data:data",
            subcommands=(
                "datasets.tables:data_schema",
                "datasets.tables:data_check",
                "datasets.data_mapping:data_mapping",
                "datasets.data_labels:data_labels",
                "datasets.data_policy:data_policy",
                "datasets.data_report:data_report",
                "datasets.data_withdraw:data_withdraw",
            ),
        ),
        "encoder": CommandSource("datasets.encoder:encoder", default="list"),
        "recipe": CommandSource("datasets.recipe:recipe", default="list"),
        "task": CommandSource(
            "training.tasks:task",
            subcommands=(
                "datasets.approval:task_pending",
                "datasets.approval:task_approve",
                "datasets.approval:task_reject",
            ),
        ),
        "model": CommandSource(
            "training.models:model",
            subcommands=(
                "training.curves:model_curves",
                "training.blobs:model_pin",
                "training.predictions:model_predict",
                "training.blobs:model_unpin",
            ),
            default="list",
        ),
        "round": CommandSource("chain.blocks:learning_round"),
        "rounds": CommandSource("chain.blocks:learning_rounds"),
        "clusters": CommandSource("chain.blocks:clusters"),
        "journal": CommandSource("training.journal:journal"),
        "experiment": CommandSource("training.experiment:experiment", default="list"),
    },
)
bflnode.add_lazy_section(
    "Chain",
    {
        "chain": CommandSource(
            "chain.blocks:chain",
            subcommands=(
                "admin.storage:chain_check",
                "admin.storage:chain_export",
                "admin.storage:chain_import",
                "admin.storage:chain_prune",
                "admin.storage:chain_rollback",
                "chain.upgrade:chain_upgrade",
            ),
            default="list",
        ),
        "block": CommandSource("chain.blocks:block"),
        "tx": CommandSource("chain.blocks:tx"),
        "queue": CommandSource("chain.accounts:queue"),
        "validator": CommandSource("chain.validators:validator", default="list"),
        "decision": CommandSource("chain.decision:decision", default="list"),
        "evidence": CommandSource(
            "chain.validators:evidence", subcommands=("proofs.forgery:evidence_extract",), default="list"
        ),
        "proof": CommandSource("proofs.proof:proof"),
        "snapshot": CommandSource("admin.snapshot:snapshot", default="list"),
    },
)
bflnode.add_lazy_section(
    "Accounts",
    {
        "account": CommandSource("chain.accounts:account"),
        "transfer": CommandSource("chain.accounts:transfer"),
        "reward": CommandSource("chain.rewards:reward", default="show"),
        "reputation": CommandSource("chain.reputation:reputation", default="show"),
        "keys": CommandSource(
            "chain.accounts:keys",
            subcommands=(
                "admin.keys:keys_new",
                "admin.keys:keys_protect",
                "admin.keys:keys_switch",
                "admin.keys:keys_unprotect",
            ),
        ),
        "signer": CommandSource("admin.signer:signer"),
    },
)
bflnode.set_main_commands(
    *("testnet", "start", "stop", "status", "logs", "page", "chain", "block", "round", "account", "task", "model"),
    *("found", "invite"),
)
bflnode.aliases = {
    "version": "--version",
    "testnet start": "testnet up",
    "testnet stop": "testnet down",
    "testnet list": "testnet status",
    "members add": "invite",
    "info": "status",
    "log": "logs",
    "dashboard": "page",
    "datasets": "data",
    "tasks": "task",
    **dict.fromkeys(("task status", "task *"), "task show"),
    "models": "model",
    **dict.fromkeys(("model show", "model info"), "model list"),
    **dict.fromkeys(("export", "export model", "model save"), "model export"),
    "predict": "model predict",
    **dict.fromkeys(("eval", "evaluate", "model evaluate"), "model eval"),
    "rounds *": "round",
    **dict.fromkeys(("chain info", "chain status"), "chain head"),
    "blocks": "chain list",
    **dict.fromkeys(("watch", "chain follow"), "chain list --follow"),
    **dict.fromkeys(("txs", "transactions"), "tx list"),
    **dict.fromkeys(("verify", "verify chain"), "chain verify"),
    "verify *": "proof check",
    "export chain": "chain export",
    "validators": "validator",
    "validator *": "validator show",
    **dict.fromkeys(("balance", "wallet"), "account"),
    "accounts": "account list",
    "send": "transfer",
    **dict.fromkeys(("rewards", "earnings"), "reward"),
    "reward *": "reward show",
    "reputation *": "reputation show",
    "id": "keys",
    "keys list": "keys show",
}
bflnode.hints = {
    **dict.fromkeys(
        ("train", "task create", "task start"),
        "Try your data with `bflnode testnet run --data PATH`, or pay a network to train with `bflnode task publish`.",
    ),
    "testnet restart": "Run `bflnode testnet down` and then `bflnode testnet up`, both with the same arguments.",
    "restart": "Run `bflnode stop` and then `bflnode start`.",
    **dict.fromkeys(
        ("config set", "config edit"),
        f"Edit config/config.toml in the node's home, by default {DEFAULT_HOME}, and restart the node.",
    ),
    "task stop": "`bflnode task cancel` ends a task that you published, and `bflnode task leave` ends your part in it.",
    "members remove": "Removal takes a decision of the members: `bflnode decision draft --remove NAME --send`.",
    "model *": "`bflnode model export` writes the model in service, and `bflnode model get --id ID -o FILE` any other.",
}


def main() -> None:
    """The program `bflnode`."""
    bflnode.main(prog_name="bflnode")
