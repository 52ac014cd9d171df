"""The command `data policy`, and the policy options that it shares with `data add`."""

import re
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.options import CommandError, FiniteRange, Function, examples, local_options, reading
from bflnode.node.cli.console.output import emit, facts, notify, printable
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.owner.descriptions import policy_facts

from .approval import open_gate, refusals, require_dataset

if TYPE_CHECKING:
    from bflnode.node.config.home import Home
    from bflnode.node.privacy.policy import Policy

POLICY_OPTIONS = (
    "privacy",
    "requesters",
    "disjoint",
    "budget",
    "exact",
    "peers",
    "min_colluders",
    "ask_exact",
    "min_cell",
    "max_leverage",
)


def policy_options(function: Function) -> Function:
    """The options named in `POLICY_OPTIONS`; `changed_policy` reads them."""
    privacy = click.option(
        "--privacy",
        type=click.Choice(["required", "optional", "default"]),
        help="Whether tasks must use differential privacy. By default they must for tables, and for other data whose "
        "first task did. `required` ends an earlier --exact.",
    )
    requesters = click.option(
        "--requesters", metavar="NAME,NAME|any", help="The members whose tasks may use the dataset, by name or account."
    )
    disjoint = click.option(
        "--disjoint",
        is_flag=True,
        help="Declare that no task has used the dataset's people, which gives it a separate privacy budget.",
    )
    budget = click.option("--budget", metavar="DATASET", help="Share the privacy budget of DATASET.")
    exact = click.option(
        "--exact/--no-exact",
        default=None,
        help="Allow plain exact analyses, which are not differentially private, without separate consent to each. "
        "Members may compute this site's size, means and counts. A logistic regression also counts the sites that "
        "contradict it.",
    )
    ask_exact = click.option(
        "--ask-exact",
        is_flag=True,
        default=None,
        help="Allow exact analyses only with your consent to each task, even if the dataset requires privacy.",
    )
    min_cell = click.option(
        "--min-cell",
        type=click.IntRange(5, 1000),
        metavar="N",
        help="The fewest people that a filter or count of an exact analysis may single out; 5 by default.",
    )
    max_leverage = click.option(
        "--max-leverage",
        type=FiniteRange(0, 0.9, min_open=True),
        metavar="H",
        help="The leverage of one row at which this site objects to an exact analysis; 0.9 by default.",
    )
    peers = click.option(
        "--peers",
        metavar="NAME,NAME|none",
        help="The members with whom noise may be shared under secure aggregation. Also limits exact analyses to them.",
    )
    min_colluders = click.option(
        "--min-colluders",
        type=click.IntRange(min=0),
        metavar="N",
        help="How many colluding sites shared noise and exact analyses must withstand; 1 by default.",
    )
    options = (privacy, requesters, disjoint, budget, exact, ask_exact, peers, min_colluders, min_cell, max_leverage)
    for option in reversed(options):
        function = option(function)
    return function


def changed_policy(
    home: "Home",
    name: str,
    *,
    privacy: str | None = None,
    requesters: str | None = None,
    disjoint: bool = False,
    budget: str | None = None,
    exact: bool | None = None,
    peers: str | None = None,
    min_colluders: int | None = None,
    ask_exact: bool | None = None,
    min_cell: int | None = None,
    max_leverage: float | None = None,
) -> "Policy":
    """A dataset's policy with the given options applied."""
    from bflnode.consensus.chain.sum_terms import MAX_COHORT
    from bflnode.node.privacy.datasets.store import DatasetStore
    from bflnode.node.privacy.policy import load_policies

    store, changes = DatasetStore.of(home), dict[str, Any]()
    if disjoint and budget is not None:
        raise click.UsageError("give --disjoint or --budget, not both.")
    if min_colluders is not None and min_colluders > MAX_COHORT - 2:
        raise click.BadParameter(f"use at most {MAX_COHORT - 2}", param_hint="--min-colluders")
    if ask_exact and exact is not None:
        raise click.UsageError("give only one of --exact, --no-exact and --ask-exact.")
    given = {
        "privacy": privacy,
        "exact": False if ask_exact or (privacy == "required" and exact is None) else exact,
        "asks_exact": ask_exact or (None if exact is None else False),
        "min_colluders": min_colluders,
        "min_cell": min_cell,
        "max_leverage": max_leverage,
    }
    changes |= {field: value for field, value in given.items() if value is not None}
    for field, text, empty in (("requesters", requesters, "any"), ("peers", peers, "none")):
        if text is not None:
            named = () if text == empty else re.split(r"\s*,\s*", text.strip())
            changes[field] = tuple(dict.fromkeys(_account(home, one, f"--{field}") for one in named))
    if disjoint:
        changes["budget"] = name
    elif budget is not None:
        if budget not in (*store.names(), *load_policies(home)):
            raise CommandError(f"--budget: there is no dataset {budget!r}: `bflnode data list` shows them")
        changes["budget"] = store.policy(budget).budget
    return store.policy(name).model_copy(update=changes)


def chosen_fields(given: dict[str, Any]) -> set[str]:
    """The policy fields that these options set, and that inheritance therefore leaves alone."""
    chosen = {field for field, value in given.items() if value is not None and field != "disjoint"}
    if chosen & {"exact", "ask_exact"}:
        chosen = chosen - {"ask_exact"} | {"exact", "asks_exact"}
    return chosen - {"privacy"} if given.get("privacy") == "default" else chosen


def print_warnings(warnings: list[str]) -> None:
    """Write each warning to standard error."""
    for text in warnings:
        notify(printable(with_home(f"warning: {text}")))


def _account(home: "Home", text: str, option: str) -> str:
    from bflnode.consensus.codec.keys import account_text, parse_account
    from bflnode.node.config.account_names import known_names, matching_accounts

    known = known_names(home)
    members, removed = _chain_accounts(home)
    found = matching_accounts(text, known, [*members, *removed])
    try:
        account = found[0] if len(found) == 1 else account_text(parse_account(text))
    except ValueError as error:
        names = f", or one of {', '.join(sorted(known))}" if known else ""
        raise click.BadParameter(f"{error}: give a full account id{names}", param_hint=option) from error
    if account in removed:
        fault = f"a decision has removed or replaced the key of {text}"
        raise click.BadParameter(f"{fault}: give a current id from `bflnode decision list`", param_hint=option)
    return account


def _chain_accounts(home: "Home") -> tuple[list[str], list[str]]:
    """The accounts of the members, and the removed ones."""
    from bflnode.node.api.errors import RpcError, UnreachableError
    from bflnode.node.queries.reader import open_reader

    if not home.chain.exists():
        return [], []
    try:
        with open_reader(home) as reader:
            chain = reader.decisions()
        return [member["account"] for member in chain["members"]], chain["removed"]
    except RpcError, UnreachableError:  # such as a node that is starting
        return [], []


@click.command(
    "policy",
    epilog=examples(
        "bflnode data policy shard",
        "bflnode data policy shard --privacy required --requesters north,south",
        "bflnode data policy shard --ask-exact --min-cell 10",
        "bflnode data policy march --disjoint",
        "bflnode data policy shard --peers north,south,east --min-colluders 1",
    ),
)
@click.argument("name", default=FIRST)
@policy_options
@local_options
def data_policy(name: str, home: "Home", as_json: bool, **given: Any) -> None:
    """Show or change the privacy policy of a dataset.

    No task can weaken a policy. A change applies at once, also to running tasks. NAME defaults to `shard`, the dataset
    from `init`.
    """
    from bflnode.node.owner.audit_report import policy_json
    from bflnode.node.owner.budget_notes import budget_warnings
    from bflnode.node.owner.inheritance import RelatedDatasets
    from bflnode.node.owner.overview import budget_json

    is_changing = given["disjoint"] or any(value is not None for key, value in given.items() if key != "disjoint")
    with reading(home) as reader:
        gate, context = open_gate(home, reader, is_writing=is_changing)
    require_dataset(gate, name)
    had_blanket_consent = gate.store.policy(name).exact
    if is_changing:
        with refusals("the policy is unchanged"):
            policy = changed_policy(home, name, **given)
            RelatedDatasets(gate, context).check_move(name, policy.budget)
            gate.store.set_policy(name, policy)
    gaps = RelatedDatasets(gate, context).gaps(name) if is_changing else ()
    answer = policy_json(gate, context, name)
    answer["warnings"] = [f"{gap.text}. Unless you intend that, {gap.advice}" for gap in gaps]
    answer["warnings"] += budget_warnings(gate.store, context, name) if given["disjoint"] or given["budget"] else ()
    if had_blanket_consent and given["privacy"] == "required" and given["exact"] is None and not given["ask_exact"]:
        answer["warnings"].append(
            "--privacy required has ended your blanket consent to exact analyses, as --no-exact does: to decide for "
            f"each task instead, run `bflnode data policy {name} --ask-exact`"
        )
    print_warnings(answer["warnings"])
    answer["privacy"] = budget_json(gate, context, answer["budget"])
    lines = [(key, with_home(str(text))) for key, text in policy_facts(home, answer)]
    emit(answer, as_json, lambda _: facts([("dataset", name), *lines]))


def unprotected_hint(policy: dict[str, Any]) -> str:
    """The privacy default of an encoded dataset, unless the dataset is protected or its owner has chosen."""
    if policy["requires_privacy"] or not policy["is_default"]:
        return ""
    return (
        "Embeddings, also of text from a table, have the privacy default of images: tasks may train without noise. "
        f"For sensitive data run `bflnode data policy {policy['name']} --privacy required`."
    )


def recipe_hint(policy: dict[str, Any]) -> str:
    """The next step for a folder dataset."""
    if policy["requires_privacy"]:
        return (
            "Recipes cannot give differential privacy, so no task can use this dataset until you run "
            f"`bflnode data policy {policy['name']} --privacy optional`."
        )
    return f"Approve a recipe for this dataset with `bflnode recipe add FOLDER --data {policy['name']}`."
