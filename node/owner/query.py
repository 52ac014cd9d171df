"""What a task on tables asks for, and what that does to this site's rows: the facts behind an owner's consent.

The result has exact counts from the site's data. Show it only to the owner, and never put it into an RPC response that
other machines can get.
"""

from collections.abc import Sequence
from contextlib import suppress

from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.terms import plan_id
from bflnode.consensus.codec.keys import account_text
from bflnode.fl.analyses.site_counts.rows import analysis_rows, people_text, training_rows
from bflnode.fl.data.samples import DatasetError, load_shard
from bflnode.fl.formulas.terms import number_text, quoted
from bflnode.fl.formulas.text import formula_text, request_text, subset_text
from bflnode.fl.models.architectures import UnknownArchitecture, architecture
from bflnode.fl.tables.schemas.columns import TargetClass, text_of
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.api.query_types import Query, QueryPart, QueryRisk
from bflnode.node.privacy.context import NO_TASK, GateContext, TaskView
from bflnode.node.privacy.datasets.new_splits import split_warning
from bflnode.node.privacy.disclosure.cohort_rules import newcomer_warning
from bflnode.node.privacy.disclosure.cohorts import member_names
from bflnode.node.privacy.disclosure.consent import NAMED_CONSENTS, needed_consents
from bflnode.node.privacy.disclosure.differencing import warnings as row_set_warnings
from bflnode.node.privacy.disclosure.exact import other_analyses
from bflnode.node.privacy.disclosure.filters import filter_effects, filter_objections, objection_warning
from bflnode.node.privacy.disclosure.requests import Request, RequestedAnalysis, request_for, request_of
from bflnode.node.privacy.disclosure.risks import OVERLAPPING_GROUPS, is_accepted
from bflnode.node.privacy.disclosure.site_intercepts import site_intercept_warnings
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.guarantee import is_of_table, site_sums_text
from bflnode.node.privacy.ledger import LedgerEntry
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.workers.aggregation.sum_planning import sum_task

from .binding import choose_dataset
from .enrolment import Consent, approval_entry, candidates
from .risk_list import EXACT, Risk, task_risks


def task_query(
    gate: Gate,
    context: GateContext,
    task: TaskView,
    dataset: str = "",
    consent: Consent = Consent.NONE,
    *,
    named: Sequence[str] = (),
) -> Query | None:
    """The query of an analysis or of a training task on tables; None for other tasks. Records nothing.

    Args:
        gate: of the home.
        context: the chain and the settings.
        task: open or over; only an open task gets figures about this site's rows.
        dataset: by default the dataset that the task is bound to, or else the first that it could use.
        consent: of an approval that is being prepared; by default the warnings assume the recorded approval.
        named: the further risks that this approval accepts.
    """
    if task.profile.has_model and not is_of_table(task.terms):
        return None
    specification = task.specification
    query: Query = {
        "dataset": "",
        "parts": [],
        "classes": {},
        "cohort": {
            "minimum": specification.clients_min,
            "maximum": specification.clients_max,
            "colluders": task.profile.colluders,
            "members": member_names(
                gate.store.home, map(account_text, task.pinned or task.members * task.profile.hides_updates)
            ),
        },
        "filters": [],
        "consents": {},
        "risks": [],
        "warnings": [],
        "refusal": "",
    }
    if visibility := site_sums_text(task.terms):
        query["visibility"] = visibility
    if origin := context.model_origins.get(task.key):
        query["model_origin"] = origin
    try:
        request = request_of(gate.store, task)
        query["parts"] = [_analysis_part(one) for one in request.analyses] or _model_parts(task, request.schema)
        query["classes"] = {one.name: _class_text(one) for one in (request.schema.classes if request.schema else ())}
        query["consents"] = {name: NAMED_CONSENTS[name].risk for name in needed_consents(gate.store, task)}
        if task.is_open:
            query["dataset"] = dataset or _likely_dataset(gate, context, task, list(query["consents"]))
        if warning := split_warning(gate.store, task, context.split_sources.get(task.key, ()), query["dataset"]):
            query["warnings"].append(warning)
        if query["dataset"]:
            _add_site_figures(query, gate, task, request)
            _add_verdict(query, gate, context, task, consent, named)
    except (PolicyError, DatasetError, UnknownArchitecture) as error:
        query["refusal"] = str(error)
    return query


def founding_parts(genesis: Genesis, schema: bytes, plan: bytes) -> list[QueryPart]:
    """The public part of the founding task's query, before its files are in a home; empty unless it is on tables."""
    first = genesis.tasks[0]
    task = TaskView(NO_TASK, first.specification, first.terms, is_founding=True)
    if not schema or first.terms is None:
        return []
    if task.profile.has_model:
        return _model_parts(task, Schema.from_bytes(schema))
    files = {first.terms.schema: schema, plan_id(first.terms): plan}
    request = request_for(sum_task(first.specification, first.terms, lambda blob: files.get(blob, b"")))
    return [_analysis_part(one) for one in request.analyses]


def _likely_dataset(gate: Gate, context: GateContext, task: TaskView, named: list[str]) -> str:
    found = candidates(gate, context, task, Consent.EXACT, named=named)
    name = choose_dataset(gate, context, task, found=found).dataset
    return name if name in gate.store.names() else ""


def _add_site_figures(query: Query, gate: Gate, task: TaskView, request: Request) -> None:
    store, name = gate.store, query["dataset"]
    shard, min_cell = load_shard(store.view(name, task.terms)), store.policy(name).min_cell
    warnings = []
    for part, analysis in zip(query["parts"], request.analyses, strict=False):
        with suppress(DatasetError, ValueError):  # the gate gives the reason
            part["rows"], clauses = analysis_rows(analysis.task, shard, min_cell)
            warnings += [f"at this site the analysis {part['name']} {clause}" for clause in clauses]
    if task.profile.has_model:
        query["parts"][0]["rows"] = training_rows(shard)
    for effect in filter_effects(store, task, name):
        if effect.is_stated:
            query["filters"].append({"text": effect.text, "kept": effect.kept, "excluded": effect.excluded})
        if effect.is_stated and effect.both:
            query["filters"][-1]["both"] = effect.both
        if effect.is_stated and effect.singles_out(min_cell):
            few = people_text(min(filter(None, (effect.kept, effect.excluded))))
            warnings.append(f"at this site the filter {effect.text} singles out {few}")
    query["warnings"] += () if task.is_private else warnings  # noise protects small groups too


def risk_json(risk: Risk) -> QueryRisk:
    """A risk in a command's answer."""
    return {
        "name": risk.name,
        "text": risk.text,
        "is_required": risk.is_required,
        "details": list(risk.details),
        "option": risk.option,
    }


def _add_verdict(
    query: Query, gate: Gate, context: GateContext, task: TaskView, consent: Consent, named: Sequence[str]
) -> None:
    """Add the risks and the warnings that involve other tasks, and raise the gate's refusal of a plain approval."""
    name, risks = query["dataset"], list[Risk]()
    with suppress(PolicyError):  # the check below gives the reason
        risks = task_risks(gate, context, task, name, asks_owner=True)
    query["risks"] = list(map(risk_json, risks))
    is_bound = gate.ledger.binding(task.key) is not None
    if is_bound and not consent:
        assumed = approval_entry(gate, context, task, name)
    else:
        required = [risk.name for risk in risks if risk.is_required and risk.name != EXACT]
        assumed = approval_entry(gate, context, task, name, consent or Consent.EXACT, named=[*required, *named])
    if task.profile.counts_in_pins:
        query["warnings"] += _analysis_warnings(gate, context, task, assumed)
    if not is_bound:  # otherwise the node reports its obstacle, given the owner's overrides
        gate.check(context, task, approval_entry(gate, context, task, name, Consent.EXACT, named=[*query["consents"]]))


def _analysis_warnings(gate: Gate, context: GateContext, task: TaskView, approval: LedgerEntry) -> list[str]:
    store = gate.store
    found = [objection_warning(*one) for one in filter_objections(store, task, approval).items()]
    found += filter(None, [newcomer_warning(store, context, task)])
    found += site_intercept_warnings(store, task, list(other_analyses(store, context, task, approval.budget)))
    with suppress(PolicyError):  # the gate gives the reason
        has_override = is_accepted(store, task, approval, OVERLAPPING_GROUPS)
        found += row_set_warnings(store, context, task, approval, has_override=has_override)
    return found


def _analysis_part(analysis: RequestedAnalysis) -> QueryPart:
    task, planned = analysis.task, analysis.task.planned
    roles = {"outcome": analysis.outcome, "time": analysis.time}
    if planned is not None:
        formula, subset, text = formula_text(planned), subset_text(planned), request_text(planned)
        roles |= {"entry": planned.entry, "strata": ", ".join(planned.strata), "weights": planned.weights}
        roles |= {"offset": planned.offset.column if planned.offset else "", "by": planned.by}
    else:
        formula, subset = _formula(analysis.outcome, analysis.time, analysis.columns), ""
        text = f"{task.method}, {formula}" if formula else task.analysis.label
        text += "; no site effects" * (task.analysis.is_regression and not task.has_site_effects)
        text += f"; survival at {', '.join(map(number_text, task.report_times))}" * bool(task.report_times)
    return {
        "name": task.name,
        "kind": task.method,
        "formula": formula,
        "columns": list(analysis.columns),
        "roles": {role: column for role, column in roles.items() if column},
        "subset": subset,
        "text": text,
        "rows": None,
    }


def _model_parts(task: TaskView, schema: Schema | None) -> list[QueryPart]:
    assert schema is not None, "the task trains on a table"
    columns = tuple(column.name for column in schema.columns)
    formula, model = _formula(schema.target, "", columns), "prediction model"
    if task.profile.reveals_rows:
        with suppress(UnknownArchitecture):  # no dataset fits such a task
            network = architecture(task.specification.architecture)
            model = f"{network.trees} boosted trees of depth {network.depth}"
    return [
        {
            "name": task.specification.name,
            "kind": task.profile.method,
            "formula": formula,
            "columns": list(columns),
            "roles": {"outcome": schema.target},
            "subset": "",
            "text": f"{model}, {formula}",
            "rows": None,
        }
    ]


def _formula(outcome: str, time: str, columns: tuple[str, ...]) -> str:
    response = f"Surv({quoted(time)}, {quoted(outcome)})" if time else outcome and quoted(outcome)
    return " ~ ".join(filter(None, (response, " + ".join(map(quoted, columns)))))


def _class_text(target: TargetClass) -> str:
    ends = (("at least", target.at_least), ("below", target.below))
    return ", ".join(target.values) or " and ".join(f"{word} {text_of(end)}" for word, end in ends if end is not None)
