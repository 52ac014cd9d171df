"""Publishes and cancels tasks. A front end shows the review, and may ask for confirmation, between these steps.

draft_task -> review_draft -> require_publishable -> publish_draft -> wait_for_acceptance
"""

import time
from collections.abc import Callable
from functools import partial

from bflnode.consensus.chain.transaction import TaskCancel, Transaction
from bflnode.consensus.codec.types import Hash
from bflnode.node.actions.errors import OperationError
from bflnode.node.actions.sending import require_running, send
from bflnode.node.actions.waiting import LARGE_MODEL_BYTES, POLL_S, WAIT_S, PhaseLines, ignore
from bflnode.node.api.chain_types import Sent
from bflnode.node.api.learning_types import ENDED, Task
from bflnode.node.chain.unconfirmed import IsAttempt
from bflnode.node.config.account_labels import named_account
from bflnode.node.config.account_names import known_names
from bflnode.node.config.home import Home
from bflnode.node.duties.auto_cancel import allow_cancellation
from bflnode.node.duties.seal_keys import SealKeys
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.outputs.sample_checks import SampleSets
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.queries.reader import Reader
from bflnode.node.support.formatting import size_text
from bflnode.node.support.wait_notices import Notify
from bflnode.node.tasks.outdated import chain_obstacle
from bflnode.node.tasks.publish import Draft
from bflnode.storage.blob_store import BlobStore

from .quote import PublicationReview
from .review import cancellation_obstacle, earlier_attempt_text, file_refusal, is_resumed, publishes_draft
from .site_files import review_files

ACCEPTANCE_WAIT_S = 60.0
"""How long publishing waits for validators: they fetch the task's files, which takes seconds where these are small."""


def require_current_edition(reader: Reader) -> None:
    """Raise `OperationError` if the chain must be upgraded before a task can begin."""
    if obstacle := chain_obstacle(reader.edition()["edition"]):
        raise OperationError(obstacle)


def require_publishable(
    reader: Reader, home: Home, order: Draft, plan: PublicationReview, is_attempt: IsAttempt | None = None
) -> None:
    """Raise `OperationError` if the node is stopped, or if the chain would refuse the reviewed task."""
    require_current_edition(reader)
    require_running(reader, home)
    if plan["obstacle"] and not is_resumed(reader, home, order, is_attempt):
        raise OperationError(plan["obstacle"])


def publish_draft(
    reader: Reader,
    home: Home,
    order: Draft,
    *,
    wait_s: float | None = WAIT_S,
    notify: Notify = ignore,
    is_attempt: IsAttempt | None = None,
    record: Callable[[str], None] | None = None,
    follow: Callable[[Sent], object] | None = None,
    is_new: bool = False,
) -> Sent:
    """Serve a task's files and pay for the task. The transaction's id is the task's.

    `record` gets the id of each new transaction before it is sent, so that `is_attempt` can recognise it later. Without
    them, only an attempt with the draft's own settings is resumed. `follow` and `is_new` are as in `send`.

    Raises as `send` and `require_current_edition`, and `PolicyError` if the gate refuses a file from this site's data.
    """
    require_current_edition(reader)
    files = review_files(reader, home, order)
    if refusal := file_refusal(files):
        raise PolicyError(". ".join(filter(None, (refusal, earlier_attempt_text(reader, home, order, is_attempt)))))
    if (size_bytes := sum(map(len, order.files))) >= LARGE_MODEL_BYTES:
        notify(f"storing the task's files ({size_text(size_bytes)}), and sending the task")

    may_cancel = not cancellation_obstacle(home, order)

    def serve_files(transaction: Transaction) -> None:
        files.release(Hash(transaction.id))
        SampleSets(DatasetStore.of(home), order.supplied).record(order.body)
        _keep_files(home, order)
        if may_cancel:
            allow_cancellation(home, Hash(transaction.id))
        if record is not None:
            record(transaction.id.hex())

    matches = is_attempt or partial(publishes_draft, order)
    return send(
        reader,
        home,
        order.body,
        wait_s=wait_s,
        notify=notify,
        prepare=serve_files,
        is_attempt=matches,
        follow=follow,
        is_new=is_new,
    )


def _keep_files(home: Home, order: Draft) -> None:
    """Put a task's files where the running node serves them, and the key of its validation set where it finds it."""
    blobs = BlobStore(home.blobs, is_shared=True)
    for content in order.files:
        blobs.put(content)
    if order.key is not None:
        try:
            SealKeys(home.seals).keep(order.key)
        except OSError as error:
            raise OperationError(f"cannot store the validation set's key in {home.seals}: {error.strerror}") from error


def wait_for_acceptance(reader: Reader, identifier: str, notify: Notify = ignore) -> Task:
    """Follow a published task until validators have accepted it, for a while."""
    said, deadline, phases = "", time.monotonic() + ACCEPTANCE_WAIT_S, PhaseLines(notify)
    while True:
        found = reader.task(reference=identifier)
        acceptance = found["acceptance"]
        assert acceptance is not None, "it was published"
        text = f"validators check the task: {len(acceptance['accepted'])} accepted, {len(acceptance['awaited'])} to go"
        if found["status"] != "proposed" or time.monotonic() > deadline:
            return found
        if text != said:
            said = text
            notify(text)
        phases.follow(found.get("progress"), "waiting for validators")
        time.sleep(POLL_S)


def cancel_task(reader: Reader, home: Home, reference: str, *, wait_s: float | None = WAIT_S) -> Sent:
    """Cancel an open task of the home's account. Raises as `send`."""
    require_running(reader, home)
    found, own = reader.task(reference=reference), reader.account()
    require_open(found)
    if found["terms"] is None:
        raise OperationError(f"task {found['name']} is in the genesis, and cannot be cancelled")
    if found["requester"] != own["account"]:
        requester = named_account(found["requester"], known_names(home))
        raise OperationError(f"only its requester can cancel task {found['name']}: {requester}")
    if found["is_cancelled"]:
        raise OperationError(
            f"task {found['name']} is already cancelled, and ends with its current round. To end it sooner, ask the "
            f"members with `bflnode decision draft --stop-task {found['number']} --send`"
        )
    return send(reader, home, TaskCancel(Hash(bytes.fromhex(found["id"]))), account=own, wait_s=wait_s)


def require_open(found: Task) -> None:
    """Raise `OperationError` if the task has ended."""
    if found["status"] in ENDED:
        state = "only its contributions remain to be evaluated" if found["status"] == "valuing" else found["status"]
        raise OperationError(f"task {found['name']} is over: {state}")
