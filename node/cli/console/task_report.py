"""What a task is, and what a new one would cost, as lines for people."""

import re
from collections.abc import Mapping, Sequence
from typing import Any

import click

from bflnode.node.actions.publishing.quote import PARTS, PublicationReview, division_text, plan_text
from bflnode.node.api import learning_types
from bflnode.node.api.attendance_types import BARRED, absence_groups
from bflnode.node.api.bars import bars_text
from bflnode.node.api.private_findings import PRIVATE_TOPIC, private_finding_texts
from bflnode.node.api.selection_types import selection_facts
from bflnode.node.api.statement import (
    NOISY_COUNTS,
    Statement,
    deposit_text,
    participant_status,
    sorted_sites,
    statement_table,
)
from bflnode.node.config.account_labels import named_account
from bflnode.node.reports.record_text import chain_facts, setting_facts
from bflnode.node.support.formatting import class_list, duration, moment, natural_order, plain_tokens, short, task_title

from .members import Labels
from .output import facts, paragraph, size_text, table
from .selection_text import print_pooled_rounds
from .waiting_text import sooner_text

NO_FILE = "0" * 64
"""In the place of a sample file's id where a task has none."""

MAX_SHOWN_PARTICIPANTS = 6
"""Rows of the summary's table, which leave room on one screen for the other lines."""

ELECTIONS = {
    "cacc": "clients take turns to aggregate (the packing queue)",
    "race": "all validators may aggregate, in an order drawn by stake and reputation",
    "stake": "validators drawn by stake aggregate",
}

_ELECTION_LIMITS = {
    "cacc": ", but only if they are validators; if no validator trains, this is a draw by stake",
    "race": "; only training earns reputation, so if no validator trains, this is a draw by stake",
}

_ILLUSTRATION = re.compile(r"\. Membership inference between [^.]*\(guessing: 50\)")
"""The sentence that illustrates epsilon. The summary has room for it only while a site may still decide."""

STATUSES = {
    "proposed": "proposed: validators have not accepted it yet",
    "valuing": "trained: contributions are being evaluated",
}
"""What a status means, where the word alone doesn't say it."""

CAUTIONS = (
    "Sybil attack: several accounts of one owner count as several participants; admission must prevent that",
    "validators may approve results without verifying them, which is harmless below a third of the stake",
    "the requester chooses the validation set: participants that know it are paid more than others",
)
"""What no rule prevents. The last holds where models are valued."""


def render_plan(plan: PublicationReview) -> None:
    """Print the cost and conditions of a new task."""
    click.echo(plan_text(plan))


def render_task(
    answer: learning_types.Task,
    names: Mapping[str, str] | None = None,
    query: Sequence[tuple[str, object]] = (),
    *,
    is_full: bool = True,
    statement: Statement | None = None,
    own: str = "",
) -> None:
    """A task with its participants; `names` has the owner's names of accounts, and `query` the lines of its query.

    Without `is_full`, the settings are left out. Warnings are always printed, and so are the facts that consent
    depends on, until the account `own` has had an update included.
    """
    awaited = ", ".join(named_account(account, names or {}) for account in answer["waiting_for"])
    label = Labels(names or {})
    expelled = [entry["account"] for entry in answer["participants"] if entry["is_expelled"]]
    paid = statement if statement and statement["rounds"] else None
    has_trained = any(one["account"] == own and one.get("included") for one in answer["participants"])
    may_decide = _needs_consent(answer) and not has_trained
    facts(
        [
            ("task", f"{task_title(answer['number'], answer['name'])}, id {short(answer['id'])}"),
            ("status", _status_text(answer)),
            *([("reason", answer["status_reason"])] if answer["status_reason"] else []),
            *(("note", label.in_text(remark)) for remark in (*answer["remarks"], *answer["earlier_remarks"])),
            *((PRIVATE_TOPIC, label.in_text(text)) for text in private_finding_texts(answer)),
            *expulsion_facts(expelled, label),
            *([("waiting for", awaited)] if awaited else []),
            *_attendance_facts(answer, label, has_statement=paid is not None and not is_full),
            *([("model", answer["model_label"])] if answer["has_model"] else []),
            *(selection_facts(answer["selection"]) if "selection" in answer else ()),
            *query,
            *(_detailed_facts(answer, label) if is_full else _summary_facts(answer, label, may_decide=may_decide)),
        ]
    )
    participants = sorted(answer["participants"], key=lambda entry: natural_order(label(entry["account"])))
    shown = participants if is_full else participants[:MAX_SHOWN_PARTICIPANTS]
    if is_full or paid is None:
        _print_participants(answer, shown, label)
    hidden = len(participants) - len(shown)
    if paid:
        hidden = _print_statement(answer, paid, label, is_full=is_full)
    elif statement and statement["refund"]:
        paragraph(deposit_text(statement, label))
    print_pooled_rounds(answer.get("selection"), answer["clients"], has_table=is_full)
    if not is_full:
        more = f"{hidden} more participant{'s' * (hidden > 1)}, " if hidden else ""
        is_noisy = paid is None and answer["publishes_count"] and epsilon_heading(shown)
        counts = f"{NOISY_COUNTS} Publishing a count spends a part of epsilon before training. " if is_noisy else ""
        paragraph(
            f"{counts}--full adds {more}all settings and cautions."
            + f" `bflnode reward --task {answer['number']}` has the pay." * (statement is None)
            + f" Next: `bflnode round latest --task {answer['number']}`." * bool(paid and paid["pay"] == "shapley")
        )


def _print_statement(answer: learning_types.Task, statement: Statement, label: Labels, *, is_full: bool) -> int:
    """Print the brief statement with each site's privacy loss, and return the number of rows left out."""
    found = statement_table(statement, label, is_brief=True)
    heading = [] if is_full else epsilon_heading(answer["participants"])
    spent = {entry["account"]: f"{entry['epsilon']:.2f}" for entry in answer["participants"] if heading}
    rows = []
    for row, site in zip(found.rows, sorted_sites(statement, label), strict=True):
        keys = [site["account"], *reversed(site["former_accounts"])]
        rows.append([*row, *(next(filter(None, map(spent.get, keys)), "-") for _ in heading)])
    shown = rows if is_full else rows[:MAX_SHOWN_PARTICIPANTS]
    table([*found.headings, *heading], shown)
    paragraph(" ".join(found.notes))
    return len(rows) - len(shown)


def _summary_facts(answer: learning_types.Task, label: Labels, *, may_decide: bool) -> list[tuple[str, object]]:
    found: list[tuple[str, object]] = [
        ("method", _method_text(answer) + _bounds_text(answer)),
        *_masking_facts(answer, label),
        ("requester", _requester_text(answer, label)),
        *_acceptance_facts(answer, label),
    ]
    pay = f"{plain_tokens(answer['reward']).rstrip('0').rstrip('.')} tokens per round"
    if (terms := answer["terms"]) is None:
        found.append(("pay", pay))
    else:
        split = "by cluster size" if answer["has_clusters"] else "in equal shares"
        known = {"bfln": split, "shapley": "by contribution"}
        found.append(("pay", f"{pay}, {known.get(terms['pay'], 'by the pay rule ' + terms['pay'])}"))
        found += _prospect_facts(answer)
    if answer["privacy"]:
        guarantee = answer["privacy"] if may_decide else _ILLUSTRATION.sub("", answer["privacy"])
        found.append(("privacy", guarantee))
    kept = answer["on_chain"]
    return [*found, *chain_facts(kept)] if kept["warning"] or may_decide else found


def _requester_text(answer: learning_types.Task, label: Labels) -> str:
    return label.with_id(answer["requester"]) + ", for the founders" * answer["is_founding"]


def _needs_consent(answer: learning_types.Task) -> bool:
    """Whether a site may still decide on this task. Sites accept the network's own tasks when they join it.

    Those are the tasks of the genesis and their repetitions, which start without the validators' acceptance.
    """
    acceptance = answer["acceptance"]
    is_published = answer["status"] == "proposed" or bool(acceptance and acceptance["accepted"])
    return is_published and answer["status"] in learning_types.OPEN


def _detailed_facts(answer: learning_types.Task, label: Labels) -> list[tuple[str, object]]:
    return [
        *_method_facts(answer),
        *_masking_facts(answer, label),
        ("requester", _requester_text(answer, label)),
        ("escrow", f"{plain_tokens(answer['escrow'])} tokens"),
        *_acceptance_facts(answer, label),
        *_terms_facts(answer),
        *chain_facts(answer["on_chain"]),
        *setting_facts(_shown_specification(answer), trains_locally=answer["trains_locally"]),
    ]


def _print_participants(
    answer: learning_types.Task, shown: Sequence[learning_types.TaskParticipant], label: Labels
) -> None:
    rating = [] if answer["terms"] is None else ["reputation"]
    heading = epsilon_heading(answer["participants"])
    table(
        ["participant", "samples", "round points", *rating, "misses", "status", *heading],
        [
            (
                label(entry["account"]),
                entry["samples"] if answer["publishes_count"] else None,
                entry["reputation"],
                *(entry["standing"] for _ in rating),
                entry["misses"],
                participant_status(entry["misses"], is_leaving=entry["is_leaving"], is_expelled=entry["is_expelled"]),
                *(f"{entry['epsilon']:.2f}" for _ in heading),
            )
            for entry in shown
        ],
        empty="no participant has registered yet",
    )


def _shown_specification(answer: learning_types.Task) -> dict[str, Any]:
    specification = dict(answer["specification"])
    if (answer["terms"] or {}).get("adapts_clusters"):
        specification["clusters"] = f"chosen by the data, at most {specification['clusters']}"
    return specification


def _attendance_facts(answer: learning_types.Task, label: Labels, *, has_statement: bool) -> list[tuple[str, object]]:
    found = answer["attendance"]
    if has_statement and len(answer["participants"]) <= MAX_SHOWN_PARTICIPANTS:  # its rows show these sites
        absent = [account for account in found["absent"] if account not in found["unaccepted"]]
        found = {**found, "absent": absent, "unaccepted": []}
    lines = {
        "sites": ", ".join(sorted(map(label, found.get("named", ())))),
        "leaves out": ", ".join(sorted(map(label, found.get("left_out", ())))),
        "start": found["start"],
        "not registered yet": ", ".join(sorted(map(label, found["awaited"]))),
        "declined": ", ".join(sorted(map(label, found["declined"]))),
        "to start sooner": sooner_text(answer),
        **{phrase: ", ".join(sorted(map(label, accounts))) for phrase, accounts in absence_groups(found).items()},
        "barred": bars_text(found.get("barred", ()), label),
    }
    return [(name, text) for name, text in lines.items() if text and name != BARRED]


def expulsion_facts(accounts: Sequence[str], label: Labels) -> list[tuple[str, object]]:
    """A line on the sites that a task has expelled so far, if any."""
    cause = "for updates that were rejected as oversized, copied or not delivered"
    return [("expelled", f"{label.listed(accounts)}, {cause} (as of now)")] if accounts else []


def _status_text(answer: learning_types.Task) -> str:
    status = STATUSES.get(answer["status"], answer["status"]) + " (converged)" * answer["is_converged"]
    if answer["status"] == "valuing" and answer["valuing"] == "unseal":
        status = "trained: waits for the key of the validation set"
    if answer["has_model"]:
        return f"{status}, round {answer['round']} of {answer['rounds']}"
    if answer["status"] == "done":
        return f"{status} after round {answer['round']}"
    return f"{status}, round {answer['round']} of at most {answer['rounds']}"


def _method_text(answer: learning_types.Task) -> str:
    if not answer["trains_locally"]:
        return answer["rule"]
    return f"gradient steps, aggregated by {answer['specification']['rule'].replace('_', '-')}"


def _bounds_text(answer: learning_types.Task) -> str:
    if answer["trains_locally"] or not answer["has_model"]:
        return ""
    return f"; sums are {'not ' * (answer['screen'] == 'off')}bounded"


def _method_facts(answer: learning_types.Task) -> list[tuple[str, object]]:
    from bflnode.node.actions.publishing.training_review import training_facts

    found: list[tuple[str, object]] = [("method", "gradient steps" if answer["trains_locally"] else answer["rule"])]
    found += training_facts(answer)
    if (compression := (answer["terms"] or {}).get("compression", "none")) != "none" and answer["terms"]:
        found.append(("compression", f"{compression}, {size_text(answer['terms']['compressed_bytes'])} per update"))
    return [*found, ("update screening", answer["screen_text"])]


def _masking_facts(answer: learning_types.Task, label: Labels) -> list[tuple[str, object]]:
    if answer["colluders"] is None or answer["terms"] is None:
        return [("secure aggregation", "no: validators and participants can read each client's update")]
    noise = "; sites may share the noise" if answer["terms"]["sums"].get("shares_noise") else ""
    unpinned = "the clients of each round" if answer["terms"].get("epsilon_milli") else "pinned by the first round"
    return [
        (
            "secure aggregation",
            f"yes: each site's part of a sum is masked; collusion threshold {answer['colluders']}{noise}",
        ),
        ("cohort", label.listed(answer["cohort"]) or unpinned),
    ]


def epsilon_heading(clients: Sequence[learning_types.TaskParticipant | learning_types.RoundClient]) -> list[str]:
    """That of a column with what clients' models have told, where a task is private."""
    return ["epsilon spent"] if any(client["epsilon"] is not None for client in clients) else []


def _acceptance_facts(answer: learning_types.Task, label: Labels) -> list[tuple[str, object]]:
    """The obstacles to starting or continuing a task."""
    terms, acceptance = answer["terms"], answer["acceptance"]
    found: list[tuple[str, object]] = []
    if answer["obstacle"]:
        found.append(("obstacle at this node", answer["obstacle"]))
    if terms is None or acceptance is None:
        return found
    if answer["status"] == "proposed":
        share = 100 * acceptance["stake"] // acceptance["total_stake"]
        waiting = ", ".join(label(entry["account"]) for entry in acceptance["awaited"])
        found.append(("accepted", f"by {share} % of the stake; more than two thirds are required"))
        found.append(("not accepted by", waiting))
    if answer["closes_ms"] is not None:
        lacking = (
            "validators have not accepted it" if answer["status"] == "proposed" else "too few sites have registered"
        )
        found.append(("expires", f"{moment(answer['closes_ms'])}, if {lacking} by then"))
    if answer["is_cancelled"] and answer["status"] != "cancelled":
        found.append(("cancelled", "the current learning round is the last"))
    return found


def _terms_facts(answer: learning_types.Task) -> list[tuple[str, object]]:
    """A task's terms, and the risks that no rule prevents."""
    if (terms := answer["terms"]) is None:
        return []
    is_valued, classes = terms["pay"] == "shapley", answer["class_names"] or terms.get("class_names", ())
    return [
        ("pay", "by contribution (approximate Shapley value)" if is_valued else division_text(terms["pay"])),
        *((f"  {terms[name] / 100:g} %", who) for name, who in PARTS.items() if terms[name]),
        *([("contribution evaluation", _valuation_deadlines(terms))] if is_valued else []),
        *_prospect_facts(answer),
        ("election", ELECTIONS[terms["election"]] + _ELECTION_LIMITS.get(terms["election"], "")),
        *([] if not answer["has_model"] and len(classes) == 1 else [("class names", class_list(classes) or "-")]),
        *([("privacy", answer["privacy"])] if answer["privacy"] else []),
        *(("caution", text) for text in CAUTIONS[: 2 + is_valued] if answer["status"] in learning_types.OPEN),
    ]


def _valuation_deadlines(terms: dict[str, Any]) -> str:
    computing, checking = duration(terms["value_ms"]), duration(terms["judge_ms"])
    return f"up to {computing} for each computing centre, and {checking} for validators to check its result"


def _prospect_facts(answer: learning_types.Task) -> list[tuple[str, object]]:
    """What this node's account would be paid for reputation, while people decide whether to take part."""
    prospect = answer["prospect"]
    if prospect is None or answer["status"] not in learning_types.OPEN:
        return []
    if prospect["is_barred"]:
        return [
            ("your reputation", "barred: `bflnode reputation history` shows which of the requester's tasks caused this")
        ]
    part, amount = f"{100 * prospect['part']:.0f} %", plain_tokens(prospect["amount"])
    return [
        (
            "your reputation",
            f"{prospect['standing']:.3f} points: {part} of the reputation reward, {amount} per learning round",
        )
    ]
