"""Plans the requester's approval for `task publish --approve` from the draft, before anything is paid."""

import json
import shlex
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.recipes.installation import RecipeError
from bflnode.node.actions.publishing.quote import PublicationReview
from bflnode.node.actions.publishing.requester_dataset import DRAFT_ID, draft_context
from bflnode.node.chain.unconfirmed import IsAttempt
from bflnode.node.cli.console.options import CommandError
from bflnode.node.cli.console.output import facts, printable
from bflnode.node.cli.datasets.approval import owners_choices
from bflnode.node.cli.datasets.approval_text import consent_clause, plan_facts, refusal
from bflnode.node.config.home import Home
from bflnode.node.owner.approval_plan import ApprovalPlan, ApprovalRequest, plan_approval
from bflnode.node.owner.approvals import dataset_findings
from bflnode.node.owner.enrolment import prepare_dataset
from bflnode.node.privacy.disclosure.task_consents import CODE
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.queries.reader import Reader
from bflnode.node.studies.draft_data import draft_data
from bflnode.node.support.formatting import short
from bflnode.node.tasks.publish import Draft

_CONSENT_OPTIONS = ("exact", "allow", "allow_differencing", "share_metrics")
_ACTION = "nothing is published, because this site cannot approve the task"


def recipe_samples(home: Home, recipe: Path, dataset: str) -> Path | None:
    """The samples on which a draft tries its recipe and records the model's inputs; None without a dataset."""
    try:
        return draft_data(home, dataset, str(recipe), home.drafts, is_chosen=True) if dataset else None
    except DatasetError as error:
        raise CommandError(f"{_ACTION}: {error}") from error


def plan_publisher_approval(
    reader: Reader, home: Home, order: Draft, options: dict[str, Any], recipe: Path | None, is_attempt: IsAttempt
) -> ApprovalPlan | str:
    """The approval that will follow the publication, or the reason why no consent allows it."""
    gate, context, task, _ = draft_context(reader, home, order, is_attempt)
    if options["exact"] and not task.profile.needs_exact_consent:
        raise click.UsageError("this task publishes no exact sums: omit --exact.")
    choices = owners_choices(gate, task, options["name"], {key: options[key] for key in _CONSENT_OPTIONS})
    request = ApprovalRequest(
        choices, recipe, options["sandbox"], options["python"] or "", options["node_config"] or {}
    )
    try:
        plan = plan_approval(gate, context, task, request)
        prepare_dataset(gate, task, plan.prepared.entry.dataset)
    except (PolicyError, DatasetError, RecipeError) as error:
        return _for_draft(f"{_ACTION}: {error}")
    if plan.has(CODE) and plan.request.code is None:
        return f"{_ACTION}: its recipe is given by a hash. Name the recipe's folder, or leave out --approve"
    risks = {one.name: replace(one, details=tuple(map(_for_draft, one.details))) for one in plan.risks}
    return replace(plan, risks=tuple(risks.values()), lacking=tuple(risks[one.name] for one in plan.lacking))


def amend(plan: PublicationReview, approval: ApprovalPlan | str) -> None:
    """Add the approval's obstacle, or its open finding and missing options, to the plan of a dry run."""
    if isinstance(approval, str):
        plan["obstacle"] = plan["obstacle"] or approval
        return
    prepared = approval.prepared
    plan["notes"] += [
        f"Warning: {one}." for one in dataset_findings(prepared.gate, prepared.task, prepared.entry.dataset)
    ]
    if approval.lacking:
        plan["notes"].append(f"Without a terminal, --approve needs {_options(approval)}.")


def require_approvable(approval: ApprovalPlan | str, *, may_ask: bool) -> ApprovalPlan:
    """Refuse an approval that is impossible, or that lacks consents which nobody can be asked for."""
    if isinstance(approval, str):
        raise CommandError(approval)
    if approval.lacking and not may_ask:
        context = click.get_current_context()
        words = [*_typed_words(context), *["--yes"] * (not context.params["yes"] and not sys.stdin.isatty())]
        command = f"bflnode task publish {shlex.join(words)} {_options(approval)}"
        raise refusal(approval, "nothing is published yet", command, is_exact_usage=True)
    return approval


def question(approval: ApprovalPlan) -> str:
    """Print the approval's lines, and return the one question about publishing and approving."""
    facts([("own dataset", approval.prepared.entry.dataset), *plan_facts(approval)])
    return f"Publish this task, and approve it{consent_clause(approval)}?"


def _options(approval: ApprovalPlan) -> str:
    return approval.request.choices.options(recipe="--allow code")


def _for_draft(text: str) -> str:
    return printable(text.replace(short(DRAFT_ID.hex()), "TASK"))


def _typed_words(context: click.Context) -> Iterator[str]:
    """The arguments of the running command, without its consents."""
    for parameter in context.command.params:
        name = parameter.name or ""
        if name in _CONSENT_OPTIONS or context.get_parameter_source(name) is not ParameterSource.COMMANDLINE:
            continue
        value = context.params[name]
        if not isinstance(parameter, click.Option):
            yield str(value)
        elif parameter.is_flag:
            yield parameter.opts[0] if value or not parameter.secondary_opts else parameter.secondary_opts[0]
        else:
            if isinstance(value, dict):
                value = tuple(f"{key}={json.dumps(one, ensure_ascii=False)}" for key, one in value.items())
            for one in value if isinstance(value, tuple) else (value,):
                yield from (parameter.opts[0], str(one.root if isinstance(one, Home) else one))
