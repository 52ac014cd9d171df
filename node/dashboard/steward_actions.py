"""The actions behind the steward's forms: they call `owner` and `membership.decisions`, as the commands do.

Each method blocks, takes what its page showed and the form's fields, and returns a notice for the next page.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from bflnode.consensus.chain.transaction import Body, sign_transaction
from bflnode.node.actions.errors import NotReadyError
from bflnode.node.actions.prediction.fingerprints import record_held_models
from bflnode.node.actions.sending import send, submit
from bflnode.node.api.methods import NodeApi
from bflnode.node.chain.decision_file import MAX_FILE_BYTES, DecisionFile, parse_decision
from bflnode.node.config.home import Home, HomeError
from bflnode.node.findings.label_status import CONFIRMED, UNDONE, LabelStatus
from bflnode.node.membership.decisions import review
from bflnode.node.membership.decisions.pending import discard_decision
from bflnode.node.membership.decisions.sent import SentDecisions
from bflnode.node.owner.approvals import leave_advice, load_gate, open_task, reject_task
from bflnode.node.owner.descriptions import ABSTAINED, next_step, people_text
from bflnode.node.owner.task_review import TaskReview, approve_reviewed
from bflnode.node.privacy.datasets.confirmed_labels import confirm_labels, undo_confirmation
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.datasets.withdrawal_plan import WithdrawalPlan, plan_withdrawal
from bflnode.node.privacy.datasets.withdrawing import withdraw
from bflnode.node.privacy.ledger import Event
from bflnode.node.support.formatting import listed

from .forms import Fields

BLOCK_WAIT_S = 40.0
"""Below the 60 s after which nginx gives up on a response."""

MAX_SHOWN = 10
"""Numbers of lines with unknown identifiers that a message lists."""


class StewardActions:
    """Changes one node. Methods raise `HomeError` or `DatasetError` if they refuse."""

    def __init__(self, home: Home, reader: NodeApi) -> None:
        self._home, self._reader = home, reader

    def approve(self, shown: TaskReview, fields: Fields) -> str:
        """Approve the reviewed task with the ticked consents."""
        gate, context = load_gate(self._home, self._reader)
        task = open_task(self._reader, context, shown.task)
        approved = approve_reviewed(gate, context, task, shown, fields.getlist("accept"))
        when = next_step(self._reader.task(task.key), task, has_account=self._reader.account()["exists"])
        return f"Approved for dataset {shown.dataset}: {approved.next_step(when)}."

    def reject(self, reference: str, fields: Fields) -> str:
        """Reject a task, and send the consent to being left out if it is ticked."""
        gate, context = load_gate(self._home, self._reader)
        task = open_task(self._reader, context, reference)
        reason = "".join(one if one.isprintable() else " " for one in fields.get("reason", "")).strip()
        note = reject_task(gate, context, task, reason, self._send if fields.get("abstain") else None)
        note = note if note.startswith(ABSTAINED) else leave_advice(gate, task)
        return f"Rejected: the task gets none of this site's data. {note}".strip()

    def confirm_labels(self, shown: LabelStatus, _: Fields) -> str:
        """Confirm the labels of the shown version of a dataset."""
        confirm_labels(DatasetStore.of(self._home), shown["dataset"], shown["version"])
        return f"Confirmed the labels of dataset {shown['dataset']}. {CONFIRMED}"

    def undo_labels(self, shown: LabelStatus, _: Fields) -> str:
        """Take back the confirmation of a dataset's labels."""
        undo_confirmation(DatasetStore.of(self._home), shown["dataset"])
        return f"The labels of dataset {shown['dataset']} are no longer confirmed. {UNDONE}"

    def plan_withdrawal(self, fields: Fields) -> WithdrawalPlan:
        """Plan the withdrawal of the people on the form. The plan has keyed hashes, and no identifiers."""
        lines = {number: line.strip() for number, line in enumerate(fields.get("identifiers", "").splitlines(), 1)}
        given = {number: line for number, line in lines.items() if line}
        if not given:
            raise HomeError("enter at least one identifier")
        gate, context = load_gate(self._home, self._reader)
        plan = plan_withdrawal(gate.store, context, list(given.values()), fields.get("unit", ""))
        if plan.unknown and not fields.get("allow_unknown"):
            numbers = list(given)
            places = listed([numbers[position] for position in plan.unknown[:MAX_SHOWN]])
            text = f"no dataset has the identifier in line {places}: check the spelling, or tick the box below"
            unsearched = (f"Dataset {one.dataset} was not searched: {one.reason}" for one in plan.unreached)
            raise HomeError(". ".join([text, *unsearched]))
        return plan

    def withdraw(self, plan: WithdrawalPlan, _: Fields) -> str:
        """Carry out the previewed withdrawal."""
        gate, context = load_gate(self._home, self._reader)
        record_held_models(self._home, self._reader, context)
        withdraw(gate.store, plan, is_node_running=True)
        rows = sum(removal.rows for removal in plan.removals)
        return f"Withdrew {people_text(plan.people)}; rows deleted: {rows}. Have the withdrawal list backed up."

    def add_decision(self, fields: Fields) -> DecisionFile:
        """Make an uploaded decision pending, or add its approvals."""
        text = fields.get("decision", "").removeprefix("\ufeff")
        if len(text) > MAX_FILE_BYTES:
            raise HomeError("the file is too large to be a decision: choose one from `bflnode decision draft`")
        return review.upload(self._reader, self._home, parse_decision(text, "the file"))

    def sign(self, shown: tuple[DecisionFile, list[str]], fields: Fields) -> str:
        """Sign the shown decision, if its effects are still the shown ones."""
        file, effects = shown
        if not fields.get("confirmed"):
            raise HomeError("confirm the code with the decision's author, and tick the box")
        if not review.has_vote(self._home, self._reader.decisions()):
            raise HomeError("this member has no vote, so its signature would not count")
        now = review.review(self._reader, self._home, file)
        if effects not in (now["lasting_effects"], now["effects"]):
            raise HomeError("the decision's effects have changed since you opened the page: review it again")
        keys = [*review.seated_keys(self._home, file), self._home.account_key_file]
        review.add_pending(self._reader, self._home, review.sign(self._home, file, keys))
        if SentDecisions(self._home).copy_of(file):
            return "Signed. This node sends the signature, and the decision applies once enough members have signed."
        return "Signed. Send the signed file to the member who collects the signatures."

    def apply(self, file: DecisionFile, _: Fields) -> str:
        """Submit a decision that has enough approvals."""
        if obstacle := review.review(self._reader, self._home, file)["obstacle"]:
            raise HomeError(obstacle)
        review.record_action(self._home, Event.SUBMITTED, file)
        transaction = sign_transaction(self._home.load_account_key(), file.chain_id, file.decision)
        with _explaining_timeout():
            height = submit(self._reader, transaction, BLOCK_WAIT_S)["height"]
        steps = "".join(f" Next step: {step}." for step in review.next_steps(self._home, file))
        applied = review.applied_as(self._reader.decisions(), file)
        number = file.decision.number if applied is None else applied["number"]
        return f"Decision {number} was applied in block {height}.{steps}"

    def discard(self, file: DecisionFile, _: Fields) -> str:
        """Remove a decision from this node's list."""
        discard_decision(self._home, file)
        review.record_action(self._home, Event.DISCARDED, file)
        return "The decision was discarded here. Signatures that were sent to others stay valid."

    def _send(self, body: Body) -> None:
        with _explaining_timeout():
            send(self._reader, self._home, body, wait_s=BLOCK_WAIT_S)


@contextmanager
def _explaining_timeout() -> Iterator[None]:
    """Advise a next step that needs no command line."""
    try:
        yield
    except NotReadyError as error:
        raise HomeError("the transaction was sent, but no block has it yet: open this page again later") from error
