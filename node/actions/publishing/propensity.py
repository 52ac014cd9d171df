"""Resolves propensity weights that name a finished task.

The task's logistic regression joins the new plan, and is fitted again. So the owners approve it, and no site has to
trust coefficients that the requester states: those could put all weight on one person.
"""

from collections.abc import Mapping
from typing import Any

from bflnode.fl.analyses.results import Findings
from bflnode.fl.formulas.analysis_registry import ANALYSIS_KINDS
from bflnode.fl.formulas.plans.building import analysis_names
from bflnode.node.actions.errors import OperationError
from bflnode.node.actions.prediction.results import fetch_analysis
from bflnode.node.actions.waiting import ignore
from bflnode.node.api.errors import InspectionError, RpcError
from bflnode.node.api.task_names import shared_name
from bflnode.node.queries.reader import Reader
from bflnode.node.support.formatting import printable
from bflnode.node.support.wait_notices import Notify
from bflnode.node.tasks.task_file import TaskSettings

_BINARY = [name for name, kind in ANALYSIS_KINDS.items() if kind.target == "classes"]


def with_propensity_models(reader: Reader, settings: TaskSettings, notify: Notify = ignore) -> TaskSettings:
    """The settings with the model of each task that `propensity` names as "TASK" or "TASK/ANALYSIS".

    Raises:
        OperationError: the name is neither an analysis of the plan nor a finished logistic regression.
    """
    tables = [{"analysis": settings.analysis, **table} for table in settings.analyses]
    names = analysis_names(tables)

    def resolved(weights: object) -> object:
        reference = weights.get("propensity") if isinstance(weights, Mapping) and len(weights) == 1 else None
        if not isinstance(reference, str) or reference in names:
            return weights
        return {"propensity": _settings_of(_model(reader, reference, notify))}

    if isinstance(settings.weights, Mapping):
        return settings.model_copy(update={"weights": resolved(settings.weights)})
    if not any("weights" in table for table in tables):
        return settings
    analyses = (one | {"weights": resolved(one["weights"])} if "weights" in one else one for one in settings.analyses)
    return settings.model_copy(update={"analyses": tuple(analyses)})


def _model(reader: Reader, reference: str, notify: Notify) -> Findings:
    task, _, name = reference.partition("/")
    if shared := shared_name(reader, task):
        notify(shared.note())
    try:
        found = fetch_analysis(reader, task, notify)
    except (InspectionError, RpcError) as error:
        raise OperationError(
            f"weights: {printable(reference)} is neither an analysis of this plan nor a finished analysis: {error}"
        ) from error
    models = {
        one["name"]: one
        for one in found.get("analyses") or [found]
        if one["status"] == "finished" and one["analysis"] in _BINARY and name in ("", one.get("name"))
    }
    if len(models) == 1 and (model := next(iter(models.values()))).get("options"):
        return model
    choices = " or ".join(f'"{task}/{other}"' for other in models)
    advice = f"write {choices}" if len(models) > 1 else "name another, or add the model to `analyses`"
    problem = "several logistic regressions" if len(models) > 1 else "no such finished logistic regression"
    raise OperationError(printable(f"weights: the task {task} has {problem}: {advice}"))


def _settings_of(model: Findings) -> dict[str, Any]:
    options: Mapping[str, Any] = model["options"] or {}
    if options["weights"] or options["propensity"]:
        raise OperationError(printable(f"weights: the propensity model {model['name']} has weights: name another"))
    keys = ("formula", "subset", "offset", "site_effects", "errors", "complete_rows")
    return {"analysis": model["analysis"], "by": model["by"], **{key: options.get(key) for key in keys}}
