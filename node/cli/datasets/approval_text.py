"""The question and the refusal of an approval, which `task approve` and `task publish --approve` share."""

from collections.abc import Iterator

import click

from bflnode.node.cli.console.options import FAILURE, CommandError
from bflnode.node.cli.console.output import printable
from bflnode.node.owner.approval_plan import ApprovalPlan
from bflnode.node.owner.approvals import refusal_text
from bflnode.node.owner.query import risk_json
from bflnode.node.owner.query_report import offer_facts, risk_facts
from bflnode.node.owner.risk_list import EXACT


def plan_facts(plan: ApprovalPlan) -> Iterator[tuple[str, object]]:
    """The query, the warnings, and one named line for each consent that a yes gives or withholds."""
    yield from offer_facts(plan.prepared.offer)
    yield from (("warning", one) for one in plan.warnings)
    accepted = plan.request.choices.accepted
    for risk in plan.risks:
        if risk.is_required or risk.name in accepted:
            yield risk.name, ". ".join((risk.text, *(one[0].upper() + one[1:] for one in risk.details)))
        else:
            yield from risk_facts([risk_json(risk)])


def consent_clause(plan: ApprovalPlan) -> str:
    """The end of the question, which names an open finding and each consent; empty if there is none."""
    names = [risk.name for risk in plan.risks if risk.is_required or risk.name in plan.request.choices.accepted]
    finding = " despite the open finding" * plan.has_finding
    return finding + f", with consent to {', '.join(names)}" * bool(names)


def refusal(plan: ApprovalPlan, action: str, command: str, *, is_exact_usage: bool) -> CommandError:
    """The error for missing consents. With `is_exact_usage`, a missing `--exact` is a usage error."""
    text = printable(f"{action}: {refusal_text(plan.lacking, command, plan.other_datasets)}")
    is_usage = is_exact_usage and any(risk.name == EXACT for risk in plan.lacking)
    return CommandError(text, click.UsageError.exit_code if is_usage else FAILURE)
