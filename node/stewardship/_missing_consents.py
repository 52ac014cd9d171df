"""The refusal that names every consent that an approval lacks."""

from collections.abc import Sequence

from bflnode.node.formatting import listed
from bflnode.node.privacy.disclosure.risks import RISKS
from bflnode.node.privacy.owner.risk_list import Risk
from bflnode.node.privacy.policy import PolicyError


class MissingConsentsError(PolicyError):
    """An approval that would succeed with further consents.

    Attributes:
        lacking: those consents.
        risks: all of the task's.
        dataset: the one that they are for.
        datasets: all datasets that further consents would allow, if the owner has not chosen among several.
    """

    def __init__(
        self, lacking: Sequence[Risk], risks: Sequence[Risk], dataset: str, datasets: Sequence[str], command: str
    ) -> None:
        super().__init__(refusal_text(lacking, command, [name for name in datasets if name != dataset]))
        self.lacking, self.risks = tuple(lacking), tuple(risks)
        self.dataset, self.datasets = dataset, tuple(datasets)


def refusal_text(lacking: Sequence[Risk], command: str, other_datasets: Sequence[str] = ()) -> str:
    """The missing consents, and the complete command that gives them."""
    reasons = ". Also, ".join(
        "; ".join(risk.details if risk.name in RISKS and risk.details else (risk.text, *risk.details))
        for risk in lacking
    )
    others = f". --data can also name {listed(other_datasets)}" if other_datasets else ""
    return f"{reasons}{others}. To accept {'these risks' if lacking[1:] else 'that risk'}, run `{command}`"
