"""A method's state is stored between rounds without a change of its values or types."""

from collections import defaultdict

import numpy as np
import pytest

from bflnode.fl.methods.method import MethodError
from bflnode.fl.methods.state import decode_state, encode_state


def test_values_keep_their_types_and_arrays_stay_writable():
    state = {3: [1.5, None, "a", True], (1, 2): {4, 5}, "scores": np.arange(6, dtype=np.float16).reshape(2, 3)}

    decoded = decode_state(encode_state({**state, np.int64(7): np.float64(0.1)}))

    scores = decoded.pop("scores")
    assert decoded == {3: [1.5, None, "a", True], (1, 2): {4, 5}, 7: 0.1}
    assert (scores.tolist(), scores.dtype, scores.flags.writeable) == ([[0, 1, 2], [3, 4, 5]], np.float16, True)


@pytest.mark.parametrize("value", [defaultdict(float), np.array([object()]), len])
def test_a_value_that_would_not_return_as_it_was_is_refused(value):
    with pytest.raises(MethodError, match="cannot be stored"):
        encode_state({"value": value})
