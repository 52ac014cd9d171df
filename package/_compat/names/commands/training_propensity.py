"""The released module `node.commands.training.propensity`."""

from bflnode.node.commands.console.options import command_errors
from bflnode.node.operations import propensity

with_propensity_models = command_errors()(propensity.with_propensity_models)
