"""The groups of sites that keep their own models beside a task's result, and the text that lists their members."""

from collections.abc import Mapping, Sequence

from bflnode.consensus.chain.task import SettledRound, Task, is_dropped
from bflnode.consensus.chain.terms import NO_BLOB, has_group_models, optimiser_of
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId, BlobId
from bflnode.consensus.rounds.registration import is_expelled
from bflnode.consensus.rounds.screening.verdicts import LEFT_OUT
from bflnode.consensus.state.membership import current_key, is_removed, lineage
from bflnode.consensus.state.tables import PARTICIPANTS, SETTLED, participant_key, settled_key
from bflnode.consensus.state.tree import StateReader
from bflnode.node.api.learning_types import Group
from bflnode.node.chain.task_result import (
    has_cluster_models,
    has_stopped_training,
    last_successful_round,
    received_model,
)
from bflnode.node.config.account_labels import account_label
from bflnode.node.support.formatting import listed, natural_order
from bflnode.node.task_profile import profile_of

from .served_task import has_trained

MAX_NAMED_SITES = 6
"""A sentence names at most this many sites of one group, and counts the others."""

JOINT_ROUNDS = 3
"""The groups' mean is already trained, so a few rounds adapt it to all sites."""


def result_groups(
    state: StateReader | None, task: Task, settled: SettledRound, names: Mapping[str, str]
) -> list[Group]:
    """The models that a round's sites hold after it; empty if all of them hold the result.

    A group has its cluster's number. The next number has always meant the result, so groups that missed the whole
    round are numbered after it. Without `state`, as in a proof, only the aggregated sites are known.
    `names` maps names to accounts.
    """
    aggregation = settled.aggregation
    if aggregation is None or optimiser_of(task.terms) or not profile_of(task).has_clusters:
        return []
    number, result = settled.slot.number, NO_BLOB if task.terms is None else aggregation.outputs[-1]
    models = aggregation.outputs[: len(aggregation.centroids)]
    groups = [_group(label, model, number, result) for label, model in enumerate(models)]
    for position, label in zip(settled.included, aggregation.labels, strict=True):
        groups[label]["sites"].append(account_text(settled.clients[position].account))
    if state is not None and task.keeps_bases:
        _add_absent_sites(state, settled, groups, result)
    for group in groups:
        group["names"] = [account_label(site, names) for site in group["sites"]]
    return groups if len(groups) > len(models) or has_cluster_models(settled) else []


def final_groups(state: StateReader, task: Task, names: Mapping[str, str]) -> list[Group]:
    """The `result_groups` of a task's last round with a result."""
    settled = SETTLED.get(state, settled_key(task.id, last_successful_round(state, task)))
    return [] if settled is None else result_groups(state, task, settled, names)


def own_group(state: StateReader, task: Task, groups: Sequence[Group], account: AccountId) -> Group | None:
    """The group whose model is an account's global model; None if the site has never trained, or is alone.

    The model of a site that is alone in its cluster is its own update, which must not pass for a model to share.
    """
    if not (groups and has_trained(state, task, keys := lineage(state, account))):
        return None
    own = {account_text(key) for key in keys}
    return next((one for one in shared_groups(groups) if not own.isdisjoint(one["sites"])), None)


def shared_groups(groups: Sequence[Group]) -> list[Group]:
    """The groups of several sites."""
    return [one for one in groups if len(one["sites"]) > 1]


def group_origin(group: Group) -> str:
    """Such as `model of cluster 1 (a, b) of round 7`."""
    return f"model of {clusters_text([group])} of round {group['round']}"


def choice_refusal(task: Task, groups: Sequence[Group], number: int = 0) -> str:
    """Why a site outside these groups has to choose among them, and how; `number` names an earlier round."""
    chosen = f"--task {task.number}{f' --round {number}' * bool(number)} --cluster"
    offered = shared_groups(groups) or groups
    scoring = listed([f"`bflnode model eval {chosen} {one['cluster']}`" for one in offered])
    wanted = "a later task" if has_stopped_training(task) else "the task"
    return (
        f"the sites of task {task.number} have a model per group, and this site is in none of them: "
        f"{clusters_text(offered)}. All of these models can be useless here, so wait until this site has trained in "
        f"{wanted}, or score them on your data with {scoring}. Only if one scores well enough, write it with "
        f"`bflnode model get {chosen} N -o FILE`"
    )


def outsider_refusal(task: Task, groups: Sequence[Group], model: str, number: int) -> str:
    """As `choice_refusal`, for a site that can get only one model: the others are withheld, or are a single site's."""
    after_clusters = sum(one["cluster"] == index for index, one in enumerate(groups))  # selects the task's result
    cluster = next((one["cluster"] for one in groups if one["model"] == model), after_clusters)
    chosen = f"--task {task.number}{f' --round {number}' if number else ''} --cluster {cluster}"
    return (
        f"the sites of task {task.number} have different models, and this site is in none of their groups: "
        f"{clusters_text(groups)}. The model that this site can get may be useless here, so wait until the site has "
        f"trained in a task, or score it on your data with `bflnode model eval {chosen}`. Only if it scores well "
        f"enough, write it with `bflnode model get {chosen} -o FILE`. `model predict` and `task result` also take "
        "--cluster"
    )


def _group(cluster: int, model: BlobId, number: int, result: BlobId) -> Group:
    is_result = model == result
    return {
        "cluster": cluster,
        "model": model.hex(),
        "round": number,
        "sites": [],
        "names": [],
        "absent": [],
        "uncounted": [],
        "left_out": [],
        "is_result": is_result,
    }


def _add_absent_sites(state: StateReader, settled: SettledRound, groups: list[Group], result: BlobId) -> None:
    for account in _absent_sites(state, settled):
        if (model := received_model(state, settled, account)) == NO_BLOB:
            continue
        group = next((one for one in groups if one["model"] == model.hex()), None)
        if group is None:
            if not (made_in := cluster_round(state, settled, model)):
                continue
            groups.append(group := _group(len(groups) + 1, model, made_in, result))
        group["sites"].append(account_text(account))
        group["absent"].append(account_text(account))
        if not _counts(state, settled, account):
            group["uncounted"].append(account_text(account))
        if any(one.account == account and one.exclusion in LEFT_OUT for one in settled.clients):
            group["left_out"].append(account_text(account))


def _counts(state: StateReader, settled: SettledRound, account: AccountId) -> bool:
    """Whether an absent site is a member of its group: a client of the round, or dropped and expected back."""
    if any(account in (one.account, current_key(state, one.account)) for one in settled.clients):
        return True
    site = PARTICIPANTS.get(state, participant_key(settled.slot.task, account))
    if site is None or site.is_newcomer or is_expelled(site) or is_removed(state, account):
        return False
    return not site.is_leaving or is_dropped(site.misses, is_leaving=site.is_leaving)


def _absent_sites(state: StateReader, settled: SettledRound) -> list[AccountId]:
    """A round's clients that it did not aggregate, and after the last round the sites that have left the task."""
    absent = [one.account for position, one in enumerate(settled.clients) if position not in settled.included]
    task, number = settled.slot.task, settled.slot.number
    if SETTLED.get(state, settled_key(task, number + 1)) is not None:
        return absent
    clients = {current_key(state, one.account) for one in settled.clients}
    former = (current_key(state, one.account) for _, one in PARTICIPANTS.scan(state, task) if one.included)
    return absent + sorted(set(former) - clients)


def cluster_round(state: StateReader, settled: SettledRound, model: BlobId) -> int:
    """The last earlier round in which a model was a cluster's; 0 if there is none."""
    for number in range(settled.slot.number - 1, 0, -1):
        earlier = SETTLED.get(state, settled_key(settled.slot.task, number))
        if earlier and (found := earlier.aggregation) and model in found.outputs[: len(found.centroids)]:
            return number
    return 0


def kept_result_cautions(state: StateReader | None, settled: SettledRound) -> list[str]:
    """A sentence if a round's result is an earlier round's model. Without `state`, that round is unknown."""
    if settled.aggregation is None or not settled.aggregation.keeps_result:
        return []
    made_in = 0 if state is None else _computing_round(state, settled, settled.aggregation.outputs[-1])
    origin = f"round {made_in}" if made_in else "an earlier round"
    return [f"The result dates from {origin}, because a whole group has no update in round {settled.slot.number}."]


def _computing_round(state: StateReader, settled: SettledRound, model: BlobId) -> int:
    for number in range(settled.slot.number - 1, 0, -1):
        earlier = SETTLED.get(state, settled_key(settled.slot.task, number))
        if earlier and (found := earlier.aggregation) and model in found.outputs[: -1 if found.keeps_result else None]:
            return number
    return 0


def joint_rounds_command(task: Task) -> str:
    """Trains one model for all groups from a finished task's result. The label check would exclude a minority."""
    settings = f"--set initial={task.number} --set clusters=1 --set rounds={JOINT_ROUNDS} --set label_check=false"
    return f"bflnode task publish --name joint-{task.number} {settings}"


def group_cautions(task: Task, number: int, groups: Sequence[Group], *, is_last: bool) -> list[str]:
    """For those who get a round's result and not a group's model: the groups, and how to get their models.

    Clusters are numbered anew in every round, so the advice selects the round unless it `is_last`.
    """
    if not groups or not has_group_models(task.terms):
        return []
    fitted = next((one for one in groups if one["is_result"]), None)
    if fitted is None:
        fit = "The result is a mean that fits none of them in particular, and can be much worse than their own models"
    else:
        fit = f"The result is cluster {fitted['cluster']}'s model, and can be much worse at the other sites"
    return [
        f"After round {number}, {_groups_text(groups)}. {fit}. Get a cluster's model with "
        f"{_advice(task, number, is_last)}. For a single model, continue the finished task with `clusters = 1`: "
        f"`{joint_rounds_command(task)}`."
    ]


def _advice(task: Task, number: int, is_last: bool) -> str:
    if is_last:
        return f"`bflnode task result {task.number} --cluster N`, or in Python with `results.model(cluster=N)`"
    if task.best is not None and task.best.round == number:
        command = f"bflnode task result {task.number} --best --cluster N"
        return f"`{command}`, or in Python with `results.model(best=True, cluster=N)`"
    return f"`bflnode model get --task {task.number} --round {number} --cluster N -o FILE`"


def group_remarks(state: StateReader, task: Task, names: Mapping[str, str]) -> list[str]:
    """The groups of a task's latest round, if it has group models or clusters a table."""
    has_clustered_table = task.terms is not None and task.terms.schema != NO_BLOB and task.specification.clusters > 1
    number = last_successful_round(state, task) if has_group_models(task.terms) or has_clustered_table else 0
    if not number or (settled := SETTLED.get(state, settled_key(task.id, number))) is None:
        return []
    groups = result_groups(state, task, settled, names)
    return [f"After round {number}, {_groups_text(groups)}."] * bool(groups) + kept_result_cautions(state, settled)


def _groups_text(groups: Sequence[Group]) -> str:
    """A site that is alone in its cluster is no group."""
    larger = [one for one in groups if _size(one) > 1]
    single = [one for one in groups if _size(one) == 1]
    unused = [one for one in groups if _size(one) == 0]
    parts = []
    if len(larger) > 1:
        parts.append(f"{len(larger)} groups of sites have their own models: {clusters_text(larger)}")
    elif larger:
        parts.append(f"{_size(larger[0])} sites share a model: {clusters_text(larger)}")
    if len(single) > 1:
        parts.append(f"{len(single)} sites are set apart, each with its own model: {clusters_text(single)}")
    elif single:
        parts.append(f"1 site is set apart with its own model: {clusters_text(single)}")
    if unused:
        parts.append(f"{'a model remains' if len(unused) == 1 else 'models remain'} for {clusters_text(unused)}")
    return "; ".join(parts)


def clusters_text(groups: Sequence[Group]) -> str:
    """Each group's number and sites."""
    return listed([f"cluster {one['cluster']} ({names_text(one, MAX_NAMED_SITES)})" for one in groups])


def _size(group: Group) -> int:
    return len(split_names(group)[0])


def split_names(group: Group) -> tuple[list[str], list[str], list[str]]:
    """The sorted names of the members, of the sites that no longer count, and of others whose update was left out."""
    named = sorted(zip(group["names"], group["sites"], strict=True), key=lambda pair: natural_order(pair[0]))
    uncounted, left_out = group["uncounted"], group["left_out"]
    return (
        [name for name, site in named if site not in uncounted and site not in left_out],
        [name for name, site in named if site in uncounted],
        [name for name, site in named if site not in uncounted and site in left_out],
    )


def names_text(group: Group, limit: int | None = None) -> str:
    """A group's site names, marking those that were absent, were left out or no longer count.

    For example "a, b; no longer counted: c". Each part names at most `limit` sites, and counts the others.
    """
    members, uncounted, left_out = split_names(group)
    present = {name for name, site in zip(group["names"], group["sites"], strict=True) if site not in group["absent"]}
    absent = [name for name in members if present and name not in present]  # else the model is an earlier round's
    parts = {
        "": [name for name in members if name not in absent],
        "absent from that round: ": absent,
        "update left out: ": left_out,
        "no longer counted: ": uncounted,
    }
    return "; ".join(mark + _listed(names, limit or len(names)) for mark, names in parts.items() if names)


def _listed(names: list[str], limit: int) -> str:
    return ", ".join(names[:limit]) + (f" and {len(names) - limit} more" if len(names) > limit else "")
