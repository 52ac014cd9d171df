"""Describes a site's predictor for the reading of a command's input files."""

from bflnode.fl.data.samples import Inputs
from bflnode.fl.scoring.comparison import Outputs
from bflnode.fl.serving.command_inputs import CommandInputs
from bflnode.fl.serving.preparation import Consumer
from bflnode.node.actions.errors import OperationError
from bflnode.node.support.wait_notices import Notify

from .own_predictor import OwnPredictor
from .predictor import Predictor


def predictor_inputs(
    predictor: Predictor, notify: Notify, *, is_table: bool, prepared: bool, has_classes: bool = True
) -> CommandInputs:
    """Without `has_classes`, its function gives an own model's raw outputs."""
    own, record = predictor if isinstance(predictor, OwnPredictor) else None, predictor._input_record
    has_own_loop = own is not None and own.has_own_loop
    if own and not has_own_loop and record and record.dtype == "uint8" and not record.is_scaled and not prepared:
        raise OperationError(
            "this model's samples are uint8 values that were not divided by 255, as this command would do: use "
            "`bflnode.load_model`, or give the floats that `forward` takes with --prepared"
        )

    def outputs(inputs: Inputs) -> Outputs:
        if own is None or not prepared:  # a `collate` may have given `forward` any shape
            predictor.require_inputs(inputs)
        if own and "collate" in own.spec.hooks and own.dataset and inputs.shape[1:] == own.dataset.input_shape:
            inputs = inputs.reshape(len(inputs), *(own.dataset.sample_shape or own.dataset.input_shape))
        return predictor.function()(inputs) if own is None or has_classes else own.own.outputs(inputs)

    consumer = Consumer(
        warn=notify,
        shape=predictor.input_shape or (own.spec.input_shape if own else ()),
        is_own=own is not None,
        reads_images=predictor.input_shape is not None,
        scales_bytes=not has_own_loop,
        is_command=True,
    )
    return CommandInputs(
        record=record,
        consumer=consumer,
        preprocessing=predictor.preprocessing,
        function=outputs,
        is_table=is_table,
        prepared=prepared,
    )
