"""The job that evaluates a tabular model or a head from class means at a site. Its result stays in the journal."""

from functools import lru_cache
from pathlib import Path

from bflnode.fl.data.samples import load_shard
from bflnode.fl.models.task_model import task_model
from bflnode.fl.scoring.comparison import compare
from bflnode.fl.scoring.evaluation import evaluation_of
from bflnode.fl.serving.baseline import Baseline, fit_baseline

from .job_files import combined_model
from .learners import site_model_for
from .worker_protocol import CompareJob, CompareResult


def run_comparison(job: CompareJob) -> CompareResult:
    """Do a `CompareJob`."""
    path, chosen = Path(job.shard_path), task_model(job.architecture_id)
    stored = path.stat()
    baseline = _baseline(path, (stored.st_ino, stored.st_mtime_ns), job.is_blended) if job.has_baseline else None
    shard, model = load_shard(path, exact=False), site_model_for(job)
    weights, test = Path(job.model_path).read_bytes(), shard.test
    shared = model.function(weights)
    if job.memory is not None:
        with combined_model(job.model_path, job.memory, chosen) as combined:
            weights = bytes(combined)
    tuned = model.function(weights, shard.train)(test.inputs) if job.is_personalised else None
    alone = None if baseline is None else baseline.linear(test.inputs)
    outputs = shared(test.inputs)
    comparison = compare(test, outputs, tuned, None) if baseline is None else baseline.compare(test, outputs, tuned)
    if test.targets is not None:
        return CompareResult(comparison)
    post, control = (None if logits is None else evaluation_of(logits, test.labels) for logits in (tuned, alone))
    if job.test_set_path is None:
        return CompareResult(comparison, post, control)
    test = load_shard(Path(job.test_set_path), exact=False).test
    return CompareResult(comparison, post, control, evaluation_of(shared(test.inputs), test.labels).accuracy)


@lru_cache(maxsize=8)
def _baseline(path: Path, _version: tuple[int, int], is_blended: bool) -> Baseline:
    """The local-only baseline, which is the same in every round."""
    return fit_baseline(load_shard(path, exact=False).train, is_blended=is_blended)
