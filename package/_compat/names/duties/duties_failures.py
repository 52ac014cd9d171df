"""Retired names of `bflnode.node.duties.failures`."""

from bflnode.node.workers._causes import Cause
from bflnode.node.workers.trainer import JobError


def lacked_resources(error: JobError) -> bool:
    """Whether a job has failed because of the machine, so that the same job can succeed later."""
    return error.cause is not Cause.OTHER
