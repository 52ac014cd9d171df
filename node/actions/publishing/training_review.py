"""A task's resolved training settings, and the warnings about them, for `task publish` and `task show`."""

import json
from collections.abc import Iterator

from bflnode.consensus.chain.specification import AggregationFunctionId, TaskSpecification
from bflnode.consensus.chain.terms import Terms
from bflnode.consensus.codec.record_json import RecordJsonError, parse_record
from bflnode.fl.train.clipping import variances
from bflnode.node.api.learning_types import Task
from bflnode.node.task_profile import profile_of, training_text
from bflnode.node.tasks.publish import Draft
from bflnode.node.tasks.sizing import clusters_share_model

_BY_DISTANCE = (AggregationFunctionId.KRUM, AggregationFunctionId.MULTI_KRUM, AggregationFunctionId.NORM_CLIPPING)


def training_facts(task: Task) -> list[tuple[str, object]]:
    """The line on local training, derived from the task's records so that a node of any version can be asked."""
    try:
        specification = parse_record(TaskSpecification, json.dumps(task["specification"]), "specification")
        terms = None if task["terms"] is None else parse_record(Terms, json.dumps(task["terms"]), "terms")
    except RecordJsonError:
        return [("local training", "has settings that this version does not know: update bflnode")]
    text = training_text(specification, terms)
    return [("local training", text)] if text else []


def equal_clusters_warning(draft: Draft) -> str:
    """Empty unless clusters were asked for, and the task's default of `shared` gives them all the global model."""
    settings, is_one_model = draft.settings, clusters_share_model(draft.body.specification)
    if not is_one_model or settings is None or settings.shared is not None or (settings.clusters or 1) == 1:
        return ""
    return (
        "Warning: all clusters get the same model, because this kind of task defaults to shared = 1. For a model per "
        'cluster, set rule = "paa" and similarity = "updates". Such clusters can change in any round, so check the '
        "last one with `bflnode round`."
    )


def training_notes(draft: Draft) -> Iterator[str]:
    """Warnings about how a draft trains."""
    if warning := equal_clusters_warning(draft):
        yield warning
    profile = profile_of(draft.body)
    if not profile.trains_locally or not variances(draft.model.roles.statistics):
        return
    if profile.defines_inputs:
        return
    remedy = "If a BatchNorm layer sees raw values, such as incomes, divide them by a constant first."
    if profile.colluders is not None:
        yield f"Secure aggregation cannot sum the variance of a standard deviation above about 8,000. {remedy}"
    if draft.body.specification.combination in _BY_DISTANCE:
        yield f"Krum and norm clipping compare BatchNorm statistics too, and large ones hide the weights. {remedy}"
