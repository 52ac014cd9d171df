"""What a proof proves, as JSON with the keys of the other verbs and as lines for people, and what is wrong with one.

Apart from `proof`, which finds and writes files; apart from `queries.chain_queries`, since a proof is checked without a
node.
"""

from typing import Any

from bflnode.consensus.chain.selection_terms import MILLIONTHS
from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.chain.terms import selection_of
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.record_json import record_to_json
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.lightclient.proof_file import (
    CheckedProof,
    Proven,
    ProvenAnalysis,
    ProvenBalance,
    ProvenModel,
    ProvenResult,
    ProvenTransaction,
)
from bflnode.node.chain.task_result import has_cluster_models, result_cautions
from bflnode.node.models.result_groups import group_cautions, kept_result_cautions, result_groups
from bflnode.node.queries.sum_tasks import strategy_text
from bflnode.node.support.formatting import moment, tokens_text

SHOWN_FIELD = 160
"""Characters of a field of a transaction's body in a terminal: a similarity matrix has 130,000."""

REMEDIES = {
    Reason.EXPIRED: "the trusted block's validators may have unbonded: get a newer block to trust from a source "
    "other than the proof's sender, or extend --trusting-period (a duration, or `any`)",
    Reason.MALFORMED: "get the file again, it may be damaged",
    Reason.NOT_TRUSTED: "too few of the validators that you trust signed the later block: get a newer block to trust",
    Reason.TOO_LARGE: "the file exceeds the size limit for proofs",
    Reason.UNSUPPORTED: "check it with a later version of bflnode",
    Reason.WRONG_CHAIN: "the proof is for another chain, or does not start from the genesis",
    Reason.WRONG_HASH: "the proof's blocks, validators or files differ from those that you trust",
    Reason.WRONG_HEIGHT: "ask for a proof made with --from and the height that you trust",
}


def refusal_text(rejection: Rejection) -> str:
    """The fault, with what to do where something can be done."""
    remedy = REMEDIES.get(rejection.reason)
    if rejection.reason is Reason.MALFORMED and "unknown_fields" in rejection.values:
        remedy = "a newer version of bflnode has probably made it: update this installation, and check it again"
    if "now_ms" in rejection.values and isinstance(time_ms := rejection.values.get("time_ms"), int):
        remedy = (
            f"the block is dated {moment(time_ms)}, in the future: check this machine's clock. If it is right, the "
            "validators' clocks were ahead, and the proof can be checked after that time"
        )
    return str(rejection) if remedy is None else f"{rejection}; {remedy}"


def check_json(checked: CheckedProof, now_ms: int, unbonding_ms: int | None) -> dict[str, Any]:
    """What a check found: the fact, the block it is of, and what was trusted.

    Args:
        checked: the proof.
        now_ms: the reader's time.
        unbonding_ms: how long stake stays bound on this chain, where a trusted genesis says so.
    """
    header, trusted = checked.verified.header, checked.verified.trusted
    return {
        "kind": kind_of(checked.proven),
        "proven": proven_json(checked.proven),
        "chain_id": header.chain_id.hex(),
        "height": header.height,
        "block": header.id.hex(),
        "time_ms": header.time_ms,
        "age_ms": max(0, now_ms - header.time_ms),
        "trusted_height": trusted.height,
        "trusted_block": trusted.id.hex(),
        "trusted_age_ms": max(0, now_ms - trusted.time_ms),
        "unbonding_ms": unbonding_ms,
        "steps": checked.verified.steps,
        "model_file": None,
    }


def kind_of(proven: Proven) -> str:
    """The kind, by the name of the verb that makes such a proof."""
    names: dict[type[Proven], str] = {
        ProvenBalance: "balance",
        ProvenModel: "model",
        ProvenTransaction: "tx",
        ProvenResult: "result",
        ProvenAnalysis: "analysis",
    }
    return names[type(proven)]


def proven_json(proven: Proven) -> dict[str, Any]:
    """The fact itself."""
    match proven:
        case ProvenBalance():
            return _balance_json(proven)
        case ProvenModel():
            return _model_json(proven)
        case ProvenTransaction():
            return _transaction_json(proven)
        case ProvenResult():
            return _result_json(proven)
        case ProvenAnalysis(result=result):
            from bflnode.node.queries.analysis_result import analysis_json

            return {**_result_json(result), **analysis_json(result.task, result.settled, proven.files)}


def _balance_json(proven: ProvenBalance) -> dict[str, Any]:
    record = proven.record
    return {
        "account": account_text(proven.account),
        "exists": record is not None,
        "balance": 0 if record is None else record.balance,
        "nonce": 0 if record is None else record.nonce,
    }


def _model_json(proven: ProvenModel) -> dict[str, Any]:
    client, settled, specification = proven.client, proven.settled, proven.task.specification
    return {
        "client": account_text(client.account),
        "model": proven.model.hex(),
        "output": proven.output.hex(),
        "task": settled.slot.task.hex(),
        "task_name": specification.name,
        "architecture": specification.architecture,
        "round": settled.slot.number,
        "attempt": settled.slot.attempt,
        "settled_height": settled.height,
        "settled_ms": settled.settled_header_ms,
        "cluster": client.cluster,
        "rule": strategy_text(proven.task),
        "members": proven.members,
        "weight": list(proven.weight),
        "gross": client.gross,
        "fee": client.fee,
        "net": client.gross - client.fee,
        "approvals": proven.approvals,
    }


def _result_json(proven: ProvenResult) -> dict[str, Any]:
    settled, specification = proven.settled, proven.task.specification
    return {
        "output": proven.output.hex(),
        "requester": account_text(proven.task.requester),
        "task": settled.slot.task.hex(),
        "task_name": specification.name,
        "architecture": specification.architecture,
        "round": proven.round,
        "rounds": specification.rounds,
        "settled_height": settled.height,
        "settled_ms": settled.settled_header_ms,
        "members": proven.members,
        "reward": settled.reward,
        "approvals": proven.approvals,
        **({} if proven.cluster is None else {"cluster": proven.cluster}),
        **({"cautions": cautions} if (cautions := result_cautions(proven.task)) else {}),
        **_groups_json(proven),
        **_best_json(proven),
    }


def _groups_json(proven: ProvenResult) -> dict[str, Any]:
    """A proof has one round's record, so it knows the groups of the aggregated sites only."""
    groups = [] if proven.is_initial else result_groups(None, proven.task, proven.settled, {})
    if not groups:
        return {}
    is_last = proven.round == proven.task.specification.rounds
    cautions = group_cautions(proven.task, proven.round, groups, is_last=is_last)
    # The absent group is not among `groups`, so their caution could call its model a mean.
    cautions = kept_result_cautions(None, proven.settled) or cautions
    return {"groups": groups, "group_cautions": cautions if proven.cluster is None else []}


def _best_json(proven: ProvenResult) -> dict[str, Any]:
    """The task's record is part of the proof, and names the best model as of the proof's block."""
    best, selection = proven.task.best, selection_of(proven.task.terms)
    if best is None or selection is None:
        return {}
    is_scored_cluster = selection.compares_same_sites and proven.round == best.round
    if best.model != proven.output and not is_scored_cluster:
        return {}
    is_final = proven.task.status in (TaskStatus.DONE, TaskStatus.CANCELLED, TaskStatus.VALUING)
    is_of_clusters = selection.compares_same_sites and not proven.is_initial and has_cluster_models(proven.settled)
    figures = {"value": best.value / MILLIONTHS, "samples": best.samples, "sites": best.sites}
    return {"best": {"metric": selection.metric, **figures, "is_final": is_final, "is_of_clusters": is_of_clusters}}


def _transaction_json(proven: ProvenTransaction) -> dict[str, Any]:
    transaction = proven.transaction
    return {
        "id": transaction.id.hex(),
        "kind": transaction.kind.name,
        "sender": account_text(transaction.sender),
        "nonce": transaction.nonce,
        "fee": transaction.fee,
        "body": record_to_json(transaction.body),
    }


def proven_facts(kind: str, proven: dict[str, Any]) -> list[tuple[str, object]]:
    """The fact in lines of name and value."""
    match kind:
        case "balance":
            said = f"balance {tokens_text(proven['balance'])}" if proven["exists"] else "there is no such account"
            return [("proven", said), ("account", proven["account"]), ("nonce", proven["nonce"])]
        case "model":
            return _model_facts(proven)
        case "result":
            return _result_facts(proven)
        case "analysis":
            return _analysis_facts(proven)
        case _:
            return [
                ("proven", f"transaction {proven['id']} is in the block"),
                ("kind", proven["kind"]),
                ("sender", proven["sender"]),
                *((f"  {name}", str(value)[:SHOWN_FIELD]) for name, value in proven["body"].items()),
            ]


def _model_facts(proven: dict[str, Any]) -> list[tuple[str, object]]:
    part, whole = proven["weight"]
    approvals = f"{proven['approvals']} of the committee approved the aggregation"
    return [
        ("proven", f"the client's model is in the global model of cluster {proven['cluster']}"),
        ("client", proven["client"]),
        ("client model", proven["model"]),
        ("global model", f"{proven['output']}, aggregated from {proven['members']} models by {proven['rule']}"),
        ("weight", f"{part} of {whole}"),
        ("payout", tokens_text(proven["net"])),
        ("learning round", f"{proven['round']} of task {proven['task_name']} ({proven['architecture']})"),
        ("settled", f"in block {proven['settled_height']}; {approvals}"),
    ]


def _analysis_facts(proven: dict[str, Any]) -> list[tuple[str, object]]:
    approvals = f"{proven['approvals']} of the committee approved the aggregation"
    return [
        ("proven", f"the above is the chain's result of this analysis after round {proven['round']}"),
        ("task", f"{proven['task_name']}, {proven['task']}"),
        ("requester", proven["requester"]),
        *(("site", account) for account in proven["cohort"]),
        ("settled", f"in block {proven['settled_height']}; {approvals}"),
    ]


def _result_facts(proven: dict[str, Any]) -> list[tuple[str, object]]:
    approvals = f"{proven['approvals']} of the committee approved the aggregation"
    selected = []
    if best := proven.get("best"):
        figure = f"{best['metric']} {best['value']:g} on {best['samples']} samples, as {best['sites']} sites report"
        claim = "its round has the best cluster models" if best.get("is_of_clusters") else "it is the task's best model"
        selected = [("best", f"{claim}{'' if best['is_final'] else ' so far'}: {figure}")]
    selected += [("caution", text) for text in (*proven.get("cautions", ()), *proven.get("group_cautions", ()))]
    task = [
        ("task", f"{proven['task_name']} ({proven['architecture']}), {proven['task']}"),
        ("requester", proven["requester"]),
    ]
    if proven["round"] == 0:
        return [("proven", "this is the task's initial model"), *selected, ("model", proven["output"]), *task]
    model = f"model of cluster {proven['cluster']}" if "cluster" in proven else "global model"
    origin = f"aggregated from {proven['members']} clients" if proven["members"] else "kept from an earlier round"
    return [
        ("proven", f"this is the {model} of learning round {proven['round']} of {proven['rounds']}"),
        *selected,
        ("model", f"{proven['output']}, {origin}"),
        *task,
        ("paid", f"{tokens_text(proven['reward'])} for this learning round"),
        ("settled", f"in block {proven['settled_height']}; {approvals}"),
    ]
