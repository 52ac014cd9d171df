"""The sentences that both the commands and the dashboard show. Light to import, as `--help` loads it."""

from typing import TYPE_CHECKING, Any

from bflnode.node.support.formatting import short, task_label

if TYPE_CHECKING:
    from bflnode.node.api import learning_types
    from bflnode.node.config.home import Home
    from bflnode.node.privacy.context import TaskView

MAX_REASON = 500
"""Characters of a rejection's reason, which stays in the privacy ledger for good."""

NEXT_ROUND = "the node takes part from the next round"

AT_START = "the node takes part once the task starts"

ENDED = "the task has ended meanwhile, so the node does not register"

FEW_ROUNDS = 3
"""With at most so many rounds left, a late site is warned: fast rounds can end before its registration applies."""

ABSTAINED = "The chain has your consent that the other sites run it without yours."

ON_HOLD = "this home was restored or copied, so nothing leaves until `bflnode data withdraw --confirm-list`"


def next_step(found: "learning_types.Task", task: "TaskView", *, has_account: bool) -> str:
    """When a running node takes part after an approval, and what may still prevent that."""
    from bflnode.node.chain.participation import TOO_LATE

    if not has_account:
        return "the node cannot register until its account is open: see `bflnode health`"
    if found["status"] == "proposed":
        return "the node registers once the validators have accepted the task"
    if found["status"] not in ("registration", "running"):
        return ENDED
    if is_too_late(found, task):
        return TOO_LATE
    if found["status"] == "running" and not task.takes_part:
        unless = "so the node takes part only if that round has to be repeated"
        if found["round"] >= found["rounds"] or found["is_cancelled"]:
            return f"the task's last round has begun without this node, {unless}"
        if task.profile.pins_cohort and not found.get("cohort"):
            return f"the first round, which pins the cohort, has begun without this node, {unless}"
    warning = few_rounds_warning(found, task)
    when = AT_START if found["status"] == "registration" and found["round"] <= 1 else NEXT_ROUND
    return f"{when}, but {warning}" if warning else when


def is_too_late(found: "learning_types.Task", task: "TaskView") -> bool:
    """Whether a first registration would release a row count for no round. `TaskPolicy` decides the same."""
    is_last = found["status"] == "running" and (found["round"] >= found["rounds"] or found["is_cancelled"])
    return is_last and task.participant is None and task.terms is not None and task.profile.publishes_count


def few_rounds_warning(found: "learning_types.Task", task: "TaskView") -> str:
    """The risk of joining a task shortly before its end; otherwise empty."""
    left = found["rounds"] - found["round"] + (found["status"] != "running")
    if task.participant is not None or left == found["rounds"] or not 0 < left <= FEW_ROUNDS:
        return ""
    text = f"only {left} of {found['rounds']} rounds {'remains' if left == 1 else 'remain'}"
    if task.is_private and task.profile.publishes_count:
        text += ", and registering spends privacy budget on a row count even if the task ends first"
    return text


def outdated_notes(tasks: "list[learning_types.TaskLine]") -> list[str]:
    """A sentence for each open task that no node trains, for lists that have no room for the remedy."""
    return [
        f"task {task['number']} is outdated, so no node trains it: see `bflnode task show {task['number']}`"
        for task in tasks
        if task.get("is_outdated")
    ]


def policy_facts(home: "Home", policy: dict[str, Any]) -> list[tuple[str, object]]:
    """A policy as lines, with its budget if the answer has it."""
    from bflnode.node.config.account_labels import with_names
    from bflnode.node.config.account_names import known_names
    from bflnode.node.privacy.budget_text import budget_text

    rule = {
        True: "differential privacy is required",
        False: "tasks may train without noise",
        None: "the dataset is removed or unreadable",
    }[policy["requires_privacy"]]
    exception = ", except for exact analyses" if policy["requires_privacy"] and not _forbids_exact(policy) else ""
    rule += " (default)" if policy["is_default"] and policy["requires_privacy"] is not None else ""
    names = known_names(home)
    requesters, peers = (
        with_names(", ".join(map(short, policy.get(key, ()))), names) for key in ("requesters", "peers")
    )
    threshold = f"collusion threshold at least {policy.get('min_colluders', 1)}"
    budget = f"separate ({policy['budget']})" if policy["budget"] else "shared by the home's datasets"
    notes = {"on_hold": ON_HOLD} if policy["unit"] and not home.has_confirmed_withdrawals() else {}
    notes |= policy.get("rebuilt", {})
    notes |= {"on_hold": policy["hold"]} if "hold" in policy else {}
    return [
        ("may leave", ("Nothing while on hold. Afterwards: " if "on_hold" in notes else "") + policy_sentence(policy)),
        *((topic.replace("_", " "), text) for topic, text in notes.items()),
        ("policy", rule + exception),
        ("requesters", requesters or "any member"),
        ("exact sums", _exact_text(policy)),
        ("peers", f"{peers or 'none, so this site adds all noise itself'}; {threshold}"),
        ("privacy unit", f"one person, by {policy['unit']}" if policy["unit"] else "one row"),
        ("budget", f"{budget}: {budget_text(policy['privacy'])}" if "privacy" in policy else budget),
    ]


def policy_sentence(policy: dict[str, Any]) -> str:
    """The most that may leave the node under a policy, in one sentence."""
    if policy["requires_privacy"] is None:
        return "Nothing."
    if _forbids_exact(policy):
        return "Only results with privacy noise."
    consent = "(plain analyses need no further consent)" if policy.get("exact") else "if you consent to the task"
    pooled = f"checked exact sums over several sites {consent}"
    if policy["requires_privacy"]:
        return f"Results with privacy noise, and {pooled}."
    return f"Models without noise, which can show a person's record; results with privacy noise; and {pooled}."


def policy_badge(policy: dict[str, Any]) -> str:
    """A policy in a few words, with its exception for exact sums."""
    if not policy["requires_privacy"]:
        return "unreadable" if policy["requires_privacy"] is None else "noise is optional"
    if _forbids_exact(policy):
        return "differential privacy required"
    return f"differential privacy, or exact sums{'' if policy.get('exact') else ' with your consent'}"


def _forbids_exact(policy: dict[str, Any]) -> bool:
    is_strict = policy["requires_privacy"] and not policy["is_default"]
    return bool(is_strict and not policy.get("exact") and not policy.get("asks_exact"))


def _exact_text(policy: dict[str, Any]) -> str:
    if policy.get("exact"):
        rule = (
            "allowed, without differential privacy, so members may compute this site's size, means and counts; "
            "a logistic regression also counts the sites that contradict it; "
            "filters, formulas and people set apart by empty cells only with your consent"
        )
    elif _forbids_exact(policy):
        rule = "not allowed; --ask-exact lets you consent to single tasks"
    else:
        rule = "only with your consent"
    if "min_cell" not in policy:  # a report of an earlier version
        return rule
    return f"{rule} (minimum cell size {policy['min_cell']}, maximum leverage {policy['max_leverage']:g})"


def withdrawal_consequences(answer: dict[str, Any]) -> list[str]:
    """The result of `withdrawing.plan_json` as sentences."""
    from bflnode.fl.tables.schemas.findings import rows_text

    lines = [f"Withdrawing {people_text(answer['people'])}."] if answer["people"] else []
    if answer["already_withdrawn"]:
        lines.append(f"Already on the withdrawal list: {people_text(answer['already_withdrawn'])}.")
    if answer["unknown"]:
        lines.append(
            f"In no dataset under these identifiers: {people_text(answer['unknown'])}. Later imports that use the same "
            "identifiers leave them out. The node cannot tell whether a dataset holds them under other identifiers, "
            "such as new study numbers: if one does, withdraw those too."
        )
    for one in answer["datasets"]:
        evidence = one["unit"] if one["found_by"] == "identifier" else "equal records"
        lines.append(f"Dataset {one['name']}{_at(one)} loses {rows_text(one['rows'])}, found by {evidence}.")
    if answer["datasets"]:
        lines.append("Their cached views, unsent updates, local-only baselines and own masked models are deleted.")
    lines += [
        f"The personalised and local-only models of task {one['name']!r} ({short(one['task'])}) are deleted, so "
        f"its predictions at {one.get('home', 'this site')} can change."
        for one in answer.get("deleted_models", ())
    ]
    if answer["clears_embedding_cache"]:
        lines.append("The embedding cache is deleted, so the next import encodes all records again.")
    lines += [f"Task {one['name']!r} ({short(one['task'])}){_at(one)} {one['text']}." for one in answer["tasks"]]
    if files := answer.get("cleared_files"):
        lines.append(f"The warnings about the data can quote cells, and are deleted from {', '.join(files)}.")
    for one in answer.get("mappings", ()):
        mapping = f"stored column mapping of dataset {one['dataset']}{_at(one)}"
        if one["deleted"]:
            lines.append(f"The {mapping} loses the cells that only they have, in {', '.join(one['deleted'])}.")
        if one["untraced"]:
            lines.append(
                f"NOT REACHED: the {mapping} may quote them in {', '.join(one['untraced'])}; if so, delete that from "
                "your column mapping file and their rows from the table, and repeat `data add` with `--force`."
                + " For a trial, delete its folder instead."
                * ("home" in one)
            )
    for one in answer["unreached"]:
        state = "still holds them, and no task can use it" if one["is_blocked"] else "may still hold them"
        lines.append(f"NOT REACHED: dataset {one['dataset']}{_at(one)} {state}; {one['reason']}.")
    lines += [f"NOT REACHED: {one['text']}." for one in answer.get("samples", ())]
    if answer["people"]:
        lines += [f"Out of reach: {text}." for text in answer["out_of_reach"]]
    return [*lines, *(f"Warning: {text}." for text in answer["warnings"])]


def _at(entry: dict[str, Any]) -> str:
    return f" at {entry['home']}" if "home" in entry else ""


def people_text(count: int) -> str:
    """A number of people."""
    return "1 person" if count == 1 else f"{count} people"


_REGISTRATION_TEXTS = {
    "nothing": "registered; no sums sent",
    "row_count": "WITHOUT NOISE, only the row count",
    "possibly_updates": "WITHOUT NOISE, registered; updates may have left",
}


def loss_text(use: dict[str, Any]) -> str:
    """The privacy loss of one use in the audit report."""
    if files := use.get("published_files"):
        return f"WITHOUT NOISE, published a {' and a '.join(dict.fromkeys(files))}"
    sent = use.get("sent_without_noise")  # reports of earlier versions lack it
    if use["without_noise"] and sent in _REGISTRATION_TEXTS:
        return _REGISTRATION_TEXTS[sent]
    if use["without_noise"] and use.get("is_exact"):
        if not (sent or use["models"] or use.get("cohort")):
            return "registered; no sums sent"
        return "EXACT SUMS" + (", differencing accepted" if use["differencing_accepted"] else "")
    if shared := use.get("shared_noise"):
        worst = f"{shared['unconditional_epsilon']:.3g} if all peers collude"
        return f"epsilon {use['epsilon']:.3g} ({worst}), delta {use['delta'] or 0:.2g}"
    if use["without_noise"]:
        return "WITHOUT NOISE" + (f", {use['probes']} probes of raw samples" if use["probes"] else "")
    return f"epsilon {use['epsilon']:.3g}, delta {use['delta']:.2g}" if use["delta"] else "none"


def action_text(action: dict[str, Any], title: str = "") -> str:
    """One of the audit report's `actions`, without its time and actor. `title` is its task's, if that is known."""
    if "people" in action:
        verb = "confirmed the withdrawal list with" if action["action"] == "confirmed" else action["action"]
        return f"{verb.replace('withdrawn', 'withdrew')} {people_text(action['people'])}"
    task = f"task {title or task_label(action['task_name'], action['task'])}"
    dataset, note = action["dataset"], action["note"]
    consents = f", with consent to: {', '.join(action['consents'])}" if action["consents"] else ""
    return {
        "added": f"added dataset {dataset}",
        "removed": f"removed dataset {dataset}",
        "policy": f"set the policy of dataset {dataset}{f' to: {note}' if note else ''}",
        "labels_confirmed": f"confirmed the labels of dataset {dataset}",
        "labels_unconfirmed": f"took back the confirmation of the labels of dataset {dataset}",
        "mode": f"chose {note} approval",
        "approved": f"approved {task} for dataset {dataset}{consents}",
        "registration": f"registered dataset {dataset} for {task}",
        "rejected": f"rejected {task}{f': {note}' if note else ''}",
        "published": f"published a {note} from dataset {dataset} with {task}",
        "signed": f"signed {note}",
        "uploaded": f"uploaded a file of {note}",
        "submitted": f"submitted {note} to be applied",
        "discarded": f"discarded {note}",
    }.get(action["action"], str(action["action"]))
