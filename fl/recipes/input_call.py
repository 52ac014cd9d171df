"""Asks a recipe's process for the record of its inputs."""

from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bflnode.fl.data._input_record import InputRecord, InputRecordError

from .calls import Request, call
from .installation import RecipeConfig
from .learner import RecipeLearner
from .runner.channel import Arrays, Failure, Fault

_INPUT_CHECK = "bflnode.fl.train.input_check"
"""Runs in the recipe's process. It is not imported here, because the node may have no torch."""


@dataclass(frozen=True, slots=True)
class FoundInputs:
    """The result of `find_inputs`.

    Attributes:
        record: None if the recipe has no torch module or fails on the data, or an earlier version has stored it.
        samples: the number of training samples that `load_data` gives, for a public record; otherwise None.
        has_probabilities: for a public record of an own loop, whether `forward` returns probabilities.
    """

    record: InputRecord | None = None
    samples: int | None = None
    has_probabilities: bool = False


def find_inputs(learner: RecipeLearner, data: Path, config: RecipeConfig, *, is_public: bool = False) -> FoundInputs:
    """The record of a dataset's test samples, as this recipe's model gets them; raises `RecipeError`."""
    if (module := learner.spec.module or learner.spec.loop) is None:
        return FoundInputs()

    def parse(response: dict[str, Any], _: Arrays) -> FoundInputs:
        try:
            record = InputRecord.from_json(response["record"]) if "record" in response else None
        except InputRecordError as error:
            raise Failure(Fault.PROTOCOL, str(error)) from error
        samples = response.get("samples")
        return FoundInputs(record, samples if type(samples) is int else None, response.get("has_probabilities") is True)

    function = f"{_INPUT_CHECK}:{'record_loop' if learner.spec.module is None else 'record_module'}"
    arguments = {"loads_data": module.loads_data, "is_public": is_public}
    return call(
        learner.installation, Request("record_inputs", data, config, function=function, arguments=arguments), parse
    )
