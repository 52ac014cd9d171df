"""Builds the job with which a node chooses its served model, for a task that has run in one process."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import numpy as np

from bflnode.fl.data.class_rates import SITE, ClassRates
from bflnode.fl.data.samples import LabelledData, save_shard
from bflnode.fl.models.architectures import architecture
from bflnode.fl.serving.baseline import baseline_network
from bflnode.fl.serving.site_model import SiteModel
from bflnode.fl.tensors.weights import Tensors, serialize
from bflnode.fl.train.prior import folded_tensors
from bflnode.node.api.site_model_types import GLOBAL, LOCAL_ONLY, PERSONALISED
from bflnode.node.duties.local_baseline import baseline_job
from bflnode.node.task_profile import Personalisation
from bflnode.node.workers.jobs import Candidate, SiteScoreJob, TrainJob
from bflnode.node.workers.learners import learner_for

from .experiment import Trained


def _stored(path: Path, content: bytes) -> str:
    path.write_bytes(content)
    return str(path)


def table_job(network: str, model: Tensors, data: Path) -> SiteScoreJob:
    """The job after Newton's method or trees. Its models are stored beside the site's data."""
    result, local = _stored(data.with_name("result"), serialize(model)), str(data.with_name("local"))
    adapted = Personalisation.NEWTON_STEPS
    candidates = (
        Candidate(GLOBAL, None, result, None, adapted),
        Candidate(PERSONALISED, None, result, None, adapted, is_personalised=True),
        Candidate(LOCAL_ONLY, None, local, None, adapted),
    )
    job = SiteScoreJob(network, str(data), candidates, PERSONALISED, local)
    return replace(job, boosts_small_sites=True, checks_labels=True, is_table=True)


def network_job(task: Trained, site: int, seed: int, scratch: Path, *, is_fedavg: bool = False) -> SiteScoreJob:
    """The local-only baseline trains by the node's own jobs. A personalised model's file includes its label prior."""
    result = _stored(scratch / "result", serialize(folded_tensors(task.result)))
    save_shard(data := scratch / f"site{site}.npz", task.shards[site])
    local = _stored(scratch / f"site{site}-local", architecture(task.architecture).initial_weights(seed))
    for turn in range(len(task.updates)):
        job = TrainJob(task.architecture, local, str(data), local, seed=turn)
        job = baseline_job(job, task.terms, is_first=turn == 0)
        learner_for(job).train(job, lambda *_: None, 1)
    if is_fedavg:
        federated = [Candidate(GLOBAL, None, result)]
    else:
        own = _stored(scratch / "own", serialize(folded_tensors(task.personalised[site])))
        federated = [Candidate(GLOBAL, None, result, class_rates=SITE), Candidate(PERSONALISED, None, own)]
    alone = Candidate(LOCAL_ONLY, None, local, None, Personalisation.LABEL_PRIOR, is_personalised=True)
    return SiteScoreJob(task.architecture, str(data), (*federated, alone), federated[-1].kind)


def predictor(job: SiteScoreJob, one: Candidate, train: LabelledData) -> Callable[[np.ndarray], np.ndarray]:
    """A candidate as the site would serve it, once the job has run."""
    network, weights = architecture(job.architecture_id), Path(one.path).read_bytes()
    if one.path == job.baseline_path:
        network = baseline_network(network, weights)
    rates = ClassRates.of_counts(train.histogram()) if one.class_rates == SITE else None
    model = SiteModel(network, is_newton=job.is_table, is_fitted=False, rates=rates)
    return model.function(weights, train if one.is_personalised else None)
