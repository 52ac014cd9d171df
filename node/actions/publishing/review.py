"""Works out the cost, the warnings and the obstacles of publishing a drafted task."""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import Any

from bflnode.consensus.chain.edition import LATEST_EDITION, rules_of
from bflnode.consensus.chain.terms import INITIAL_MODEL, NO_BLOB, WHOLE, task_files, terms_in_force
from bflnode.consensus.chain.transaction import TaskPublish, Transaction
from bflnode.consensus.codec.record_json import record_to_json
from bflnode.consensus.rounds.publication import price_factor
from bflnode.fl.dp.accounting import DELTA, cost_at
from bflnode.fl.formulas.analysis_registry import ANALYSIS_KINDS
from bflnode.fl.formulas.plan import Plan as AnalysisPlan
from bflnode.fl.formulas.text import plan_lines
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.api.attendance_types import start_text
from bflnode.node.api.learning_types import OPEN, Task
from bflnode.node.api.task_names import name_in_use_warning
from bflnode.node.chain.decision_file import MORE_TOKENS
from bflnode.node.chain.unconfirmed import IsAttempt, unconfirmed_payments
from bflnode.node.config.account_names import known_names
from bflnode.node.config.home import Home
from bflnode.node.config.settings import Storage, load_configuration
from bflnode.node.config.settings import Training as TrainingSettings
from bflnode.node.config.testnet_file import has_seeded_division
from bflnode.node.duties.auto_cancel import comparison_text, publishing_obstacle
from bflnode.node.privacy.accounting.budget import TOLERANCE
from bflnode.node.privacy.disclosure.cohorts import names_text
from bflnode.node.privacy.disclosure.on_chain import kept_on_chain
from bflnode.node.privacy.guarantee import epsilon_asked, is_of_table, privacy_text
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.queries.reader import Reader
from bflnode.node.queries.sum_tasks import screen_text
from bflnode.node.support.formatting import printable, short, tokens_text
from bflnode.node.task_profile import profile_of, training_text
from bflnode.node.tasks.input_records import missing_record_notes
from bflnode.node.tasks.notes import participation_notes, publishing_notes, selection_notes, task_notes, visibility_text
from bflnode.node.tasks.outdated import chain_obstacle
from bflnode.node.tasks.publish import Draft, waiting_text
from bflnode.node.tasks.sizing import footprint

from .named_sites import consent_notes, masked_site_notes, site_lists, sites_text
from .pacing import min_cancelling_epsilon, paced_epsilons
from .quote import PublicationReview
from .site_files import FileReview, review_files
from .training_review import training_notes

SEEDED_DIVISION_WARNING = (
    "Warning: a seed divided your data among this testnet's nodes, so this epsilon does not hold for it against "
    "guests. For that, create a new testnet whose first task has an epsilon."
)


def review_draft(reader: Reader, home: Home, order: Draft, is_attempt: IsAttempt | None = None) -> PublicationReview:
    """The cost, conditions and warnings of publishing a task from this home now."""
    plan = plan_for(reader, order, load_configuration(home).storage.keep_rounds)
    candidates = {one["account"] for one in plan["candidates"]}
    plan["candidate_names"] = {account: name for name, account in known_names(home).items() if account in candidates}
    named, left_out = site_lists(reader, order)
    if named:
        plan["named_sites"], plan["left_out"] = named, left_out
        plan["start"] += f" {sites_text(home, named, left_out)}"
        plan["notes"] += consent_notes(reader, home, order, left_out)
    plan["notes"] += masked_site_notes(reader, home, order)
    _add_budgets(plan, reader, home, order, named)
    _add_comparison(plan, home, order)
    files = review_files(reader, home, order)
    files.amend(plan)
    if order.body.terms.epsilon_milli and has_seeded_division(home):
        plan["notes"].append(SEEDED_DIVISION_WARNING)
    if is_resumed(reader, home, order, is_attempt):
        if earlier := file_refusal(files) and earlier_attempt_text(reader, home, order, is_attempt):
            plan["obstacle"] += f". {earlier}"
        return plan
    if warning := name_in_use_warning(reader, plan["name"]):
        plan["notes"].append(warning)
    if equal := equal_open_task(reader, order.body):
        plan["notes"].append(duplicate_warning(equal))
    return plan


def cancellation_obstacle(home: Home, order: Draft) -> str:
    """Why this home's node would not cancel the task for a site that disagrees; empty if it would."""
    is_wanted = _auto_cancel(order) is not False
    return publishing_obstacle(home, order.body.specification, order.terms_in_force, is_wanted=is_wanted)


def _auto_cancel(order: Draft) -> bool | None:
    return None if order.settings is None else order.settings.auto_cancel


def _add_comparison(plan: PublicationReview, home: Home, order: Draft) -> None:
    profile = profile_of(order.body)
    if profile.has_model and not profile.trains_locally:
        is_wanted = _auto_cancel(order) is not False
        plan["comparison"] = comparison_text(home, order.body.specification, order.terms_in_force, is_wanted=is_wanted)
    if _auto_cancel(order) and not plan["obstacle"] and (reason := cancellation_obstacle(home, order)):
        plan["obstacle"] = f"this node could not cancel the task, because {reason}: leave out auto_cancel"


def _add_budgets(plan: PublicationReview, reader: Reader, home: Home, order: Draft, named: list[str]) -> None:
    """Add the consequences of the sites' tasks on the chain, if each site has the default privacy budget."""
    terms = order.terms_in_force
    if not terms.epsilon_milli:
        return
    limit, own, short_of = TrainingSettings().epsilon, reader.account()["account"], list[str]()
    left = cost_at(limit, DELTA)
    for account in named or _member_accounts(reader):
        spent = reader.account(reference=account).get("privacy")
        delta = DELTA if spent is None else spent.get("delta", DELTA)
        before = 0.0 if spent is None else cost_at(spent["agreed_epsilon"], delta)
        left = min(left, cost_at(limit, delta) - before)
        if account != own and before + cost_at(epsilon_asked(terms), delta) > TOLERANCE * cost_at(limit, delta):
            short_of.append(account)
    plan["notes"] += _budget_notes(home, short_of, limit)
    if is_of_table(terms) and profile_of(order.body).has_model:
        is_cancelling = not cancellation_obstacle(home, order)
        least = min_cancelling_epsilon(order.body.specification, terms) if is_cancelling else None
        plan["pacing"] = {"dataset": "", "epsilons": paced_epsilons(terms, left), "min_cancelling_epsilon": least}


def _budget_notes(home: Home, short_of: list[str], limit: float) -> list[str]:
    """The warning that these other sites have too little left of the default privacy budget."""
    if not short_of:
        return []
    return [
        printable(
            f"Warning: with the tasks that the chain shows, this one would exceed the default privacy budget (epsilon "
            f"{limit:g}) at {names_text(home, short_of)}. A site cannot take part then, unless it has a higher limit "
            "or a dataset with its own budget. Ask those sites first, or lower epsilon: a site that registers spends "
            "budget even if the task never starts."
        )
    ]


def file_refusal(files: FileReview) -> str:
    """Why the gate would refuse a supplied file; empty if it would not."""
    try:
        files.check()
    except PolicyError as error:
        return str(error)
    return ""


def is_resumed(reader: Reader, home: Home, order: Draft, is_attempt: IsAttempt | None = None) -> bool:
    """Whether publishing would resume an unconfirmed payment for this task; `is_attempt` is as in `publish_draft`."""
    sent = unconfirmed_payments(home, reader.status()["chain_id"])
    return any(map(is_attempt or partial(publishes_draft, order), sent))


def earlier_attempt_text(reader: Reader, home: Home, order: Draft, is_attempt: IsAttempt | None = None) -> str:
    """The fate of this request's unconfirmed attempt, for a refusal whose advice would lead to a second payment."""
    matches = is_attempt or partial(publishes_draft, order)
    sent = {one.id.hex(): one.nonce for one in unconfirmed_payments(home, reader.status()["chain_id"]) if matches(one)}
    if not sent:
        return ""
    next_nonce = reader.account()["nonce"]  # before the tasks, so that a block in between hides no attempt
    second = "A changed request pays for a second task"
    for line in reader.tasks():
        if line["id"] in sent:
            number = line["number"]
            end = f"; `bflnode task cancel {number}` ends the first" if line["status"] in OPEN else ""
            published = f"Your earlier attempt has already published task {number} ({line['name']}) with this file"
            return f"{published}. {second}{end}"
    if not (pending := [identifier for identifier, nonce in sent.items() if nonce >= next_nonce]):
        return ""
    return (
        f"Your earlier attempt with this file is in no block yet, but may still be included: check `bflnode tx "
        f"{pending[-1]}` first. {second}"
    )


def publishes_draft(order: Draft, transaction: Transaction) -> bool:
    """Whether a transaction has a draft's settings, apart from those that each draft or the chain sets anew."""
    if not isinstance(body := transaction.body, TaskPublish):
        return False
    sent, wanted = (
        _settings(record_to_json(one.specification), record_to_json(one.terms)) for one in (body, order.body)
    )
    return sent == wanted


def equal_open_task(reader: Reader, body: TaskPublish) -> str:
    """The id of this account's open task with the same settings; empty if there is none."""
    own = reader.account()["account"]
    for line in reader.tasks():
        is_open = line["requester"] == own and line["status"] in OPEN
        if is_open and has_settings_of(reader.task(reference=line["id"]), body):
            return line["id"]
    return ""


def has_settings_of(task: Task, body: TaskPublish) -> bool:
    """Whether a task on the chain has a draft's settings, apart from those that each draft or the chain sets anew."""
    stored = (terms_in_force(body.terms, rules_of(edition)) for edition in range(1, LATEST_EDITION + 1))
    wanted = [_settings(record_to_json(body.specification), record_to_json(terms)) for terms in stored if terms]
    return _settings(task["specification"], task["terms"]) in wanted


def _settings(specification: dict[str, Any], terms: dict[str, Any] | None) -> dict[str, Any]:
    """An input record does not count, since a task from before the chain's upgrade has none."""
    omitted = dict.fromkeys(("validation_set", "seal", "has_fixed_delta", "input_version", "plain_manifest"))
    settings = {**specification, **(terms or {})}
    manifest = settings.get("plain_manifest") or settings.get("manifest") or NO_BLOB.hex()
    return {**settings, **omitted, "manifest": manifest}


def duplicate_warning(task: str) -> str:
    """The warning that `equal_open_task` has found a task."""
    return (
        f"Warning: your task {short(task)} has the same settings and is still open. A second one costs the tokens and "
        "the sites' privacy budget again; `bflnode task cancel` ends either."
    )


def _notes(reader: Reader, order: Draft) -> Iterator[str]:
    specification, terms, manifest = order.body.specification, order.body.terms, order.model.manifest
    yield from order.warnings
    if order.plan:
        planned = AnalysisPlan.from_bytes(order.plan)
        yield from (f"Analysis {line}" for line in plan_lines(planned))
        if any(ANALYSIS_KINDS[one.kind].is_regression and one.site_effects == "fixed" for one in planned.analyses):
            yield "By default, a regression gives each site its own intercept or baseline hazard (`site_effects`)."
    yield from task_notes(specification, terms, manifest)
    yield from missing_record_notes(manifest)
    yield from participation_notes(manifest)
    yield from publishing_notes(specification, terms)
    yield from training_notes(order)
    yield from selection_notes(terms)
    profile = profile_of(order.body)
    if profile.offers_shared_noise:
        yield "A site adds its full noise unless `bflnode data policy NAME --peers` lists all other participants."
    if not profile.has_model:
        sites = specification.clients_start
        step = "consented with `bflnode task approve TASK --exact`" if profile.needs_exact_consent else "registered"
        yield f"The analysis starts once {sites} sites have {step}."
        if (members := len(_member_accounts(reader))) > sites and not terms.sites:
            yield f"Warning: the network has {members} members. If more than {sites} have data, raise participants."


def _member_accounts(reader: Reader) -> list[str]:
    """The accounts include the founding task's treasury, which is no member."""
    return [one["account"] for one in reader.decisions()["members"]]


def plan_for(reader: Reader, order: Draft, keep_rounds: int = Storage().keep_rounds) -> PublicationReview:
    """The cost, conditions and warnings of publishing a task now; disk use is predicted for `keep_rounds`."""
    specification, terms = order.body.specification, order.body.terms
    found = reader.publishing(architecture=specification.architecture, class_names=",".join(terms.class_names))
    escrow = specification.rounds * specification.reward
    points = {name: getattr(terms, name) for name in ("value", "reputation", "aggregator", "centre")}
    edition = reader.edition()["edition"]
    found["price"] *= price_factor(rules_of(LATEST_EDITION), specification.rounds)
    accounts = [one["account"] for one in found["candidates"]] if terms.epsilon_milli else []
    manifest, profile = order.model.manifest, profile_of(order.body)
    files = task_files(specification, terms)
    needs = footprint(specification, terms, specification.clients_start, keep_rounds)
    members, wait_ms = found["counts"]["members"], specification.deadlines.registration_ms
    in_force = order.terms_in_force
    plan: PublicationReview = {
        "name": specification.name,
        "architecture": specification.architecture,
        "class_names": list(manifest.class_names or terms.class_names),
        "has_schema": any(terms.schema),
        "outcome": Schema.from_bytes(order.schema).target if order.schema and not order.plan else "",
        "model_label": order.model.label,
        "notes": list(_notes(reader, order)),
        "method": profile.label,
        "training": training_text(specification, in_force),
        "screening": screen_text(specification, in_force) if profile.has_model and not profile.has_clusters else "",
        "defines_inputs": profile.defines_inputs,
        "has_clusters": profile.has_clusters,
        "visibility": visibility_text(terms),
        "rounds": specification.rounds,
        "reward": specification.reward,
        "pay": terms.pay.name.lower(),
        "parts": {name: escrow * part // WHOLE for name, part in points.items()},
        "escrow": escrow,
        "cost": escrow + found["price"],
        "balance": reader.account()["balance"],
        "participants": [specification.clients_min, specification.clients_start, specification.clients_max],
        "files_bytes": sum(map(len, order.files)),
        "download_bytes": needs.download_bytes,
        "disk_bytes": needs.disk_bytes + sum(map(len, order.files[1:])),
        "kept_rounds": needs.kept_rounds,
        "edition": edition,
        "privacy": privacy_text(in_force, specification.clients_max, expected=specification.clients_start),
        "on_chain": kept_on_chain(replace(order.body, terms=in_force)),
        "start": start_text(specification.clients_start, specification.clients_min, members, wait_ms),
        "waiting": waiting_text(order.body),
        "spent": {one: spent for one in accounts if (spent := reader.account(reference=one).get("privacy"))},
        "unprotected_files": [name for name in files if name not in (INITIAL_MODEL, "manifest", "plan")],
        "obstacle": "",
        "candidate_names": {},
        **found,  # type: ignore[typeddict-item]  # `RequesterDataset.amend` adds the optional `dataset_choice`
    }
    plan["obstacle"] = chain_obstacle(edition) or _account_obstacle(plan)
    return plan


def _account_obstacle(plan: PublicationReview) -> str:
    """Why the requester cannot publish now; empty if it can."""
    if plan["balance"] < plan["cost"]:
        free, wanted = tokens_text(plan["balance"]), tokens_text(plan["cost"])
        shortfall = f"{free} are available, the task costs {wanted}"
        return f"insufficient-funds: {shortfall}: lower rounds or reward. {MORE_TOKENS}"
    if not plan["places"]:
        return "too many published tasks are open, on the chain or from your account: wait until one has ended"
    return ""
