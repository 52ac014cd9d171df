"""Runs the job of contribution evaluation: the validation losses of coalitions, for approximate Shapley values."""

from pathlib import Path
from time import monotonic

from bflnode.fl.aggregate.coalitions import Coalitions
from bflnode.fl.models.task_model import task_model
from bflnode.fl.tensors.weights import Tensors

from .job_files import in_memory, read_models
from .jobs import CoalitionsJob, CoalitionsResult, LookAhead
from .learners import Report, learner_for

KEPT_START_BYTES = 48 * 2**20
"""Memory for the models that clients started from: one of ResNet-18. Each cluster has its own, and those that do not
fit are computed again for each coalition."""


def run_coalitions(job: CoalitionsJob, report: Report) -> CoalitionsResult:
    """Do a `CoalitionsJob` whose clients sent models."""
    chosen, count = task_model(job.architecture_id, job.manifest), len(job.clients)
    coalitions = [int.from_bytes(members, "little") for members in job.coalitions]
    if not (count and coalitions and max(coalitions) < 1 << count):
        raise ValueError(
            f"{len(coalitions)} coalitions of {count} clients: there must be one, and clients for each bit"
        )
    learner, most_in_memory = learner_for(job), KEPT_START_BYTES // chosen.size_bytes
    started: dict[tuple[str, LookAhead | None], Tensors] = {}
    for client in job.clients:
        if (start := (client.base_path, client.ahead)) not in started:
            model = learner.starting_point(*start)
            started[start] = in_memory(model, chosen) if len(started) < most_in_memory else model
    stayed = [(client.base_path, client.ahead.path) for client in job.clients if client.ahead is not None]
    files = sorted({path for pair in stayed for path in pair})
    with learner.validation(Path(job.data_path)) as loss_of:
        bases = [one.base_path for one in job.clients]
        sent, _ = read_models([one.model_path for one in job.clients], chosen, bases, job.clips)
        received = dict(zip(files, read_models(files, chosen)[0], strict=True))
        common = Coalitions(
            [started[client.base_path, client.ahead] for client in job.clients],
            sent,
            received=[received[now] for now, _ in stayed],
            before=[received[before] for _, before in stayed],
            statistics=chosen.roles.statistics,
            allowances=[client.allowance for client in job.clients],
        )
        losses: list[int] = []
        end = monotonic() + job.time_s
        while not losses or (len(losses) < len(coalitions) and monotonic() < end):
            losses.append(loss_of(common, coalitions[len(losses)]))
            report(len(losses) / len(coalitions), f"loss {len(losses)} of {len(coalitions)}")
    return CoalitionsResult(tuple(losses))
