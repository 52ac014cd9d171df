"""Lists are written as the standard library writes them."""

import json

from hypothesis import given
from hypothesis import strategies as st

from bflnode.fl.support.json_text import list_chunks

TEXTS = st.text('a%s"\\\n, é\u2028', max_size=3)
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | TEXTS,
    lambda inner: (
        st.lists(inner, max_size=3) | st.tuples(inner) | st.dictionaries(TEXTS | st.just(1), inner, max_size=3)
    ),
    max_leaves=8,
)


@given(st.lists(VALUES, max_size=3), st.booleans())
def test_any_list_has_the_text_of_json_dumps(values, ensure_ascii):
    for items in (values, values[:1] * 2, [{"%s": one} for one in values]):
        expected = json.dumps([items], indent=2, ensure_ascii=ensure_ascii)

        assert "[\n  " + "".join(list_chunks(items, depth=1, ensure_ascii=ensure_ascii)) + "\n]" == expected
