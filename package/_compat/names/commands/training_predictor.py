"""The predictor of the model commands, from when it printed its own warnings."""

from dataclasses import dataclass, fields

from bflnode.fl.data.samples import Inputs
from bflnode.node.api.learning_types import Model
from bflnode.node.commands.console.options import command_errors
from bflnode.node.commands.training.predictor import site_predictor, warn_of_absent_classes
from bflnode.node.config.home import Home
from bflnode.node.operations import predictor


@dataclass(frozen=True, slots=True)
class Predictor(predictor.Predictor):
    """A classifier as this node applies it."""

    def require_inputs(self, inputs: Inputs) -> None:
        """Raise `CommandError` for inputs that are empty or have another shape than the model's."""
        with command_errors():
            predictor.Predictor.require_inputs(self, inputs)

    def warn_of_absent_classes(self) -> None:
        """Say so if the prior rules classes out."""
        warn_of_absent_classes(self)


def choose_predictor(home: Home, found: Model, prior: bool | None, memory: bool | None) -> Predictor:
    """Personalise a built-in classifier."""
    chosen = site_predictor(home, found, prior, memory)
    return Predictor(*(getattr(chosen, field.name) for field in fields(Predictor) if field.init))
