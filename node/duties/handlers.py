"""How each duty of a learning round is done: with the trainer process, the blob store and the peers' blobs.

Every method takes a duty and returns the body of its transaction. All of them can be repeated: what was done before is
found in the blob store and the journal.
"""

from .client import MOMENTUM_PATIENCE_S as MOMENTUM_PATIENCE_S  # as released, importable from here
from .client import training_job as training_job
from .context import Tools as Tools
from .errors import CannotFulfilError as CannotFulfilError
from .sum_client import SumClientWork
from .validator import CUT_OFF as CUT_OFF
from .validator import MAX_SAMPLES_BYTES as MAX_SAMPLES_BYTES
from .validator import PATIENCE_FLOOR_S as PATIENCE_FLOOR_S
from .validator import ValidatorWork
from .validator import differing as differing


class DutyWork(SumClientWork, ValidatorWork):
    """Does the duties of one account: who is a validator may be a client as well."""
