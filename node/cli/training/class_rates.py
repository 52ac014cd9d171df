"""The option `--class-rates`, and the notice for a model that is handed over with equal class rates."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.api.errors import InspectionError
from bflnode.node.api.site_model_types import GLOBAL
from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.options import CommandError, command_errors
from bflnode.node.support.formatting import short

from .chosen_model import description
from .predictor import site_predictor, warn

if TYPE_CHECKING:
    from bflnode.fl.data.class_rates import ClassRates
    from bflnode.node.actions.prediction.predictor import Predictor
    from bflnode.node.api.learning_types import Model
    from bflnode.node.config.home import Home

class_rates_option = click.option(
    "--class-rates",
    default="",
    metavar="RATES",
    help="Use the global model, or the chosen model of the chain, with probabilities for these class frequencies: "
    "such as no=0.95,yes=0.05, `site` for those of the local dataset, `pooled` for those of all sites, or `equal`.",
)


def which_for_rates(rates: str, which: str, is_personal: bool, choice: Mapping[str, Any]) -> str:
    """The value of `--which` that `--class-rates` implies. A site's own models have its rates built in."""
    if not rates:
        return which
    if is_personal or which not in ("", GLOBAL):
        raise click.UsageError("--class-rates applies to a shared model: leave out --which, --prior and --memory.")
    is_chosen = any(value not in (None, "") for name, value in choice.items() if name != "task")
    return "" if is_chosen else GLOBAL


@command_errors()
def rated_predictor(home: "Home", found: "Model", which: str, rates: str) -> "Predictor":
    """The shared model with the value of `--class-rates`; raises `ValueError` if that does not fit its classes."""
    from bflnode.fl.data.class_rates import POOLED, SITE, ClassRates
    from bflnode.node.actions.prediction.local_dataset import unbound_choice_note
    from bflnode.node.actions.prediction.own_predictor import training_counts

    described = description(home, found)
    if described.class_rates is None:
        raise CommandError("this task's model does not assume equal class rates: leave out --class-rates")
    unadapted = None if which else False
    predictor = site_predictor(home, found, unadapted, unadapted, which)
    if rates == POOLED:
        if (wanted := predictor.as_shared().rates) is None:
            raise CommandError("this model has no pooled class rates: give --class-rates CLASS=RATE,... instead")
    elif rates != SITE:
        wanted = ClassRates.given(rates, described.class_names)
    elif counts := training_counts(home, found):
        wanted = ClassRates.of_counts(counts)
        if found["defines_inputs"] and (note := unbound_choice_note(home, found)):
            warn(note)
    else:
        raise CommandError("this home has no dataset for the task: give --class-rates CLASS=RATE,... instead")
    return predictor.with_rates(wanted)


def fitted_to_format(predictor: "Predictor", form: str) -> "Predictor":
    """The predictor to export. A state dict cannot hold pooled rates if the head has no bias, which a warning says."""
    from bflnode.fl.data.class_rates import POOLED, ClassRates, equal_rates_notice
    from bflnode.fl.models.task_model import head_bias

    rates = predictor.rates
    if form != "state-dict" or rates is None or rates.source != POOLED or head_bias(predictor.model):
        return predictor
    remedy = "its head has no bias, so add the logarithms of `load_model(FILE).class_rates.values` to its logits"
    warn(equal_rates_notice(f"{remedy}, with the FILE of `bflnode task result --described`", "This state dict"))
    return predictor.with_rates(ClassRates.equal(predictor.model.classes))


def announce_rates(
    found: "Model", predictor: "Predictor | None" = None, command: str = "", stated: "ClassRates | None" = None
) -> dict[str, Any]:
    """Say if a model assumes equal rates that nobody asked for, and return the key `class_rates` for `--json`.

    `command` takes `--class-rates`, if the running command does not. `stated` are the rates of a fetched file.
    """
    from bflnode.fl.data.class_rates import EQUAL, ClassRates, equal_rates_notice
    from bflnode.node.models.model_files import stored_rates

    if predictor is not None and (predictor.rates is not None or predictor.is_personal):
        return {"class_rates": predictor.rates and predictor.rates.to_json()}
    if predictor is None and (rates := stated or stored_rates(found)) and rates.source != EQUAL:
        return {"class_rates": rates.to_json()}
    if not (classes := _equally_frequent_classes(found)):
        return {"class_rates": None}
    option = "--class-rates CLASS=RATE,..."
    remedy = with_home(f"`{command} {option}`") if command else option
    warn(equal_rates_notice(f"{remedy} sets other rates, and `--class-rates site` those of your dataset"))
    return {"class_rates": ClassRates.equal(classes).to_json()}


def export_command(found: "Model") -> str:
    """The `model get` for this very model."""
    return f"bflnode model get --task {short(found['task'])} --id {short(found['id'])} -o FILE"


def _equally_frequent_classes(found: "Model") -> int:
    """The number of classes if the model assumes equal rates, otherwise 0."""
    from bflnode.node.models.model_files import assumes_equal_rates, task_model_of

    try:
        return task_model_of(found).classes if assumes_equal_rates(found) else 0
    except InspectionError, OSError:  # the manifest has not arrived, or the node is on another machine
        return len(found["class_names"]) if found["omits_class_rates"] else 0
