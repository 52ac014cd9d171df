import numpy as np
import pytest

from bflnode.fl.support.labelled import Frame, Series

SERIES = Series([1.0, -2.0], ["age", "sex"])
FRAME = Frame([[1.0, 2.0], [3.0, 4.0]], ["age", "sex"], [0, 1])


def test_elementwise_operations_keep_the_labels_and_others_give_arrays():
    assert np.exp(SERIES).to_dict() == {"age": np.exp(1), "sex": np.exp(-2)}
    assert dict(1 - SERIES / SERIES * 3) == {"age": -2, "sex": -2}
    assert (FRAME * 2).to_dict() == {0: {"age": 2, "sex": 6}, 1: {"age": 4, "sex": 8}}
    assert (SERIES @ FRAME @ SERIES, np.sum(SERIES)) == (7, -1)


def test_selection_follows_pandas():
    assert (SERIES["sex"], SERIES.loc["sex"], SERIES.iloc[1], list(SERIES), "age" in SERIES) == (
        -2,
        -2,
        -2,
        [1, -2],
        True,
    )
    assert SERIES[SERIES < 0].to_dict() == SERIES[["sex"]].to_dict() == {"sex": -2}
    assert (list(FRAME[1]), list(FRAME.loc["sex"]), FRAME.loc["sex", 0], list(FRAME)) == ([2, 4], [3, 4], 3, [0, 1])
    assert FRAME.loc[["sex", "age"], [1]].values.tolist() == [[4], [2]]
    assert FRAME.loc[:, 0].to_dict() == {"age": 1, "sex": 3}


def test_text_is_aligned():
    assert (repr(SERIES), repr(FRAME), repr(SERIES[[]])) == ("age   1\nsex  -2", "     0  1\nage  1  2\nsex  3  4", "")


@pytest.mark.parametrize(
    ("call", "error", "message"),
    [
        (lambda: SERIES[0], KeyError, "choose from age, sex"),
        (lambda: Series([1, 2], "aa")["a"], KeyError, "several entries"),
        (lambda: SERIES + SERIES[["sex", "age"]], ValueError, "different labels"),
        (lambda: bool(SERIES < 0), ValueError, "ambiguous"),
    ],
)
def test_a_mistake_is_refused(call, error, message):
    with pytest.raises(error, match=message):
        call()
