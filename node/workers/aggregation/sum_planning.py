"""Describes a task on sums to its jobs, from its specification, terms and files. `sum_jobs` runs the jobs."""

from collections.abc import Callable

from bflnode.consensus.chain.specification import PERMILLE, TaskSpecification
from bflnode.consensus.chain.sum_terms import SumTerms
from bflnode.consensus.chain.terms import NO_BLOB, Terms, has_wide_calibration, plan_id
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.sums.task import MEAN_KEEPING_VERSION, SumTask
from bflnode.node.task_profile import task_profile
from bflnode.node.workers.jobs import SumRound


def sum_task(specification: TaskSpecification, terms: Terms, read: Callable[[BlobId], bytes]) -> SumTask:
    """A task on sums as `fl.sums` takes it; `read` gives the content of its `sum_files`."""
    sums, contents = terms.sums, {blob: read(blob) for blob in sum_files(specification, terms)}
    assert sums is not None, "the task sums vectors"
    if sums.plan != NO_BLOB and not contents[sums.plan]:
        raise ValueError("the task's plan is empty: publish the task again")
    return SumTask(
        method=sums.method.name.lower(),
        architecture_id=specification.architecture,
        manifest=contents.get(terms.manifest, b""),
        schema=contents.get(terms.schema, b""),
        rounds=specification.rounds - sums.stages,
        is_private=terms.epsilon_milli > 0,
        has_site_effects=sums.has_site_effects,
        columns=sums.columns,
        server_step=specification.step_permille / PERMILLE,
        min_sites=sums.min_cohort,
        version=MEAN_KEEPING_VERSION if has_wide_calibration(terms) else sums.version,
        report_times=tuple(time / PERMILLE for time in sums.report_times_milli),
        plan=contents.get(sums.plan, b""),
        learning_rate=specification.learning_rate_micro / 10**6,
    )


def sum_files(specification: TaskSpecification, terms: Terms) -> tuple[BlobId, ...]:
    """The files that define a task's method."""
    schema = NO_BLOB if task_profile(specification, terms).trains_locally else terms.schema
    return tuple(blob for blob in (terms.manifest, schema, plan_id(terms)) if blob != NO_BLOB)


def max_state_bytes(sums: SumTerms) -> int:
    """Bound on a solver state, which holds a few matrices of the size of a vector."""
    return 16 * sums.update_bytes + 2**20


def sum_round(task: SumTask | None, number: int, base_path: str, state_path: str) -> SumRound | None:
    """A round of a task on sums, for a job that also serves tasks on models; None for those."""
    return None if task is None else SumRound(task, number, base_path, state_path)
