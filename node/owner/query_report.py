"""A task's query in `task pending`, `task show` and `task approve`. It is computed from the home's own files."""

from collections.abc import Collection, Iterator, Mapping
from typing import TYPE_CHECKING

from bflnode.fl.formulas.analysis_registry import ANALYSIS_KINDS
from bflnode.node.api.chain_types import PendingTask
from bflnode.node.api.query_types import Query, QueryPart, QueryRisk

if TYPE_CHECKING:
    from bflnode.node.privacy.context import GateContext
    from bflnode.node.privacy.gate import Gate

MAX_LINE = 4000
"""Characters of one analysis: several hundred columns."""


def queries_of(gate: "Gate", context: "GateContext", datasets: Mapping[str, str]) -> dict[str, Query]:
    """The queries of the tasks on tables among `datasets`, which maps task ids to dataset names or empty texts."""
    from .approvals import dataset_findings
    from .query import task_query

    queries = {}
    for task in filter(None, map(context.task, datasets)):
        if query := task_query(gate, context, task, datasets[task.key]):
            query["warnings"] += dataset_findings(gate, task, query["dataset"])
            queries[task.key] = query
    return queries


def query_facts(query: Query, indent: str = "") -> list[tuple[str, object]]:
    """A query as names and values."""
    return [(indent + name, value) for name, value in _facts(query)]


def offer_facts(offer: PendingTask) -> list[tuple[str, object]]:
    """The lines about a task in an approval, at a terminal and on a page. Its risks and warnings are shown apart."""
    query = offer.get("query")
    lines = query_facts({**query, "risks": [], "consents": {}, "warnings": []}) if query else []
    return [*lines, *named_site_facts(offer)]


def named_site_facts(offer: PendingTask, indent: str = "") -> list[tuple[str, object]]:
    """The line with the only members that may take part, if the task names them."""
    return [(f"{indent}named sites", ", ".join(offer["sites"]))] if "sites" in offer else []


def part_facts(parts: list[QueryPart]) -> list[tuple[str, str]]:
    """One line for each analysis of a task, or for its model."""
    texts = (part["text"] if len(parts) == 1 else f"{part['name']}: {part['text']}" for part in parts)
    return [("query", _shortened(text)) for text in texts]


def risk_facts(risks: list[QueryRisk], accepted: Collection[str] | None = None) -> Iterator[tuple[str, str]]:
    """One line for each risk: before an approval, or with the names that an approval has accepted."""
    for risk in risks:
        label = "risk" if risk["is_required"] else "optional risk"
        details = "".join(f". {one[0].upper()}{one[1:]}" for one in risk["details"])
        if accepted is not None:
            label, details = "accepted" if risk["is_required"] or risk["name"] in accepted else "not accepted", ""
        if label == "not accepted":
            yield label, f"{risk['option']}, so that protection stays on"
        else:
            yield label, f"{risk['text']} ({risk['option']}){details}"


def _facts(query: Query) -> Iterator[tuple[str, str]]:
    for part, line in zip(query["parts"], part_facts(query["parts"]), strict=True):
        yield line
        if part["rows"] is not None:
            yield "  rows here", _rows_text(part, query["dataset"])
    if "model_origin" in query:
        yield "scored model", query["model_origin"]
    if query["classes"]:
        classes = (name if values == name else f"{name}: {values}" for name, values in query["classes"].items())
        yield "classes", _shortened("; ".join(classes))
    for one in query["filters"]:
        text = f"{one['text']}: keeps {one['kept']:,} and excludes {one['excluded']:,} of this site's people"
        yield "filter", f"{text}; {one['both']:,} have rows on both sides" if "both" in one else text
    if "visibility" in query:
        yield "visibility", query["visibility"]
    cohort = query["cohort"]
    if cohort["colluders"] is not None:
        size = " to ".join(map(str, dict.fromkeys((cohort["minimum"], cohort["maximum"]))))
        members = ", ".join(cohort["members"]) or "nobody"
        yield "sites", f"{size}, collusion threshold {cohort['colluders']}; registered: {members}"
    from bflnode.node.privacy.disclosure.risks import with_consents

    risks = query.get("risks", [])
    yield from risk_facts(risks)
    for name, risk in () if risks else query["consents"].items():
        yield "own consent", f"{risk} ({with_consents('', [name]).strip()})"
    for warning in query["warnings"]:
        yield "warning", warning
    if query["refusal"] and not risks:
        yield "not possible", query["refusal"]


def _rows_text(part: QueryPart, dataset: str) -> str:
    rows = part["rows"]
    assert rows is not None, "the caller has checked"
    if rows["are_test_rows"]:
        return f"the {rows['kept']:,} test rows of dataset {dataset}"
    lack = "incomplete" if part["kind"] in ANALYSIS_KINDS else "without the outcome"
    reasons = {"outside the subset": rows["outside_subset"], lack: rows["dropped"] - rows["outside_subset"]}
    why = ", ".join(f"{count:,} {reason}" for reason, count in reasons.items() if count)
    return f"{rows['kept']:,} kept and {rows['dropped']:,} dropped{f' ({why})' if why else ''} in dataset {dataset}"


def _shortened(text: str) -> str:
    """Keeps the end, which has the subset and the options."""
    half = MAX_LINE // 2
    return text if len(text) <= MAX_LINE else f"{text[:half]} [shortened: --json has all of it] {text[-half:]}"
