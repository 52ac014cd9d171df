"""How each duty of a learning round is done: with the trainer process, the blob store and the peers' blobs.

Every method takes a duty and returns the body of its transaction. All of them can be repeated: what was done before is
found in the blob store and the journal.
"""

from .client import ClientDuties
from .validator import ValidatorDuties


class DutyWork(ClientDuties, ValidatorDuties):
    """Does the duties of one account: who is a validator may be a client as well."""
