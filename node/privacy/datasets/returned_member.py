"""The privacy loss that a member inherits when it returns under the name of a removed member."""

from pydantic import BaseModel, ConfigDict

from bflnode.consensus.codec.keys import account_text
from bflnode.fl.dp.accounting import delta_for, epsilon_at
from bflnode.node.privacy.context import GateContext
from bflnode.node.support.formatting import listed, short

from .sent_data import Sent, sent_without_noise


class FormerUse(BaseModel):
    """The tasks of a member's removed keys. Their datasets are unknown, so every budget is charged their whole cost.

    Attributes:
        accounts: the removed keys, newest first.
        epsilon: of their private tasks together, at `delta`.
        tasks_without_noise: the number of their tasks that received data without noise.
    """

    model_config = ConfigDict(frozen=True)

    accounts: tuple[str, ...]
    epsilon: float
    delta: float
    tasks_without_noise: int

    @property
    def text(self) -> str:
        """The spent budget in one sentence, with the way out for an organisation that only shares the name."""
        keys = f"key{'s' * (len(self.accounts) > 1)} {listed([short(account) for account in self.accounts])}"
        use = f"spent up to epsilon {self.epsilon:.3g} (delta {self.delta:.2g})" if self.epsilon else "spent no epsilon"
        if count := self.tasks_without_noise:
            use += f" and took part in {count} task{'s' * (count > 1)} without noise"
        return (
            f"a removed member of this name ({keys}) {use}, which counts against every budget of this home. If that "
            "was another organisation, ask to be removed and invited under another name"
        )


def former_use(context: GateContext) -> FormerUse:
    """Add up the tasks of `context.former_keys`, as `accounting.budget` does for tasks that the ledger lacks."""
    cost, largest_count, without_noise = 0.0, 0, 0
    for task in context.tasks:
        if task.participant is None or task.participant.account not in context.former_keys:
            continue
        if task.is_private:
            whole = task.cost(task.participant.samples)
            cost += whole.models + whole.count
            largest_count = max(largest_count, task.participant.samples)
        elif sent_without_noise(task, ()) is not Sent.NOTHING:
            without_noise += 1
    delta = context.delta or delta_for(largest_count, is_fixed=context.began_with_fixed_delta)
    return FormerUse(
        accounts=tuple(map(account_text, context.former_keys)),
        epsilon=epsilon_at(cost, delta),
        delta=delta,
        tasks_without_noise=without_noise,
    )
