"""The clients' job in a task on sums: compute the site's vector, without noise or masks."""

from pathlib import Path
from time import monotonic

from bflnode.consensus.chain.sum_terms import MAX_COHORT
from bflnode.fl.data.samples import load_shard
from bflnode.fl.models.task_model import task_model
from bflnode.fl.sums.mean import MeanOfUpdates
from bflnode.fl.sums.methods import engine_for
from bflnode.fl.sums.site_vector import serialize_statistic, serialize_update
from bflnode.fl.sums.task import ANALYSES, MEAN
from bflnode.fl.tensors.weights import parse

from .job_files import mapped_models, write_pieces, write_result
from .sum_jobs import round_start
from .worker_protocol import StatisticJob, StatisticResult


def run_statistic(job: StatisticJob) -> StatisticResult:
    """Do a `StatisticJob`."""
    task, start, started_s = job.round.task, round_start(job.round), monotonic()
    if task.method == MEAN:
        model = task_model(task.architecture_id, task.manifest)
        with mapped_models([job.input_path], model) as (trained,):
            update = MeanOfUpdates(model).update(start.model, parse(trained, model.table))
        write_pieces(Path(job.output_path), serialize_update(update, max_weight=MAX_COHORT))
    else:
        shard = load_shard(Path(job.input_path), exact=task.method in ANALYSES)
        write_result(Path(job.output_path), serialize_statistic(engine_for(task).statistic(start, shard)))
    return StatisticResult(monotonic() - started_s)
