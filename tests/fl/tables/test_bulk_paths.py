"""The vectorised steps of an import equal their plain definitions, and an import reads its file once."""

from dataclasses import replace
from hashlib import blake2b

import numpy as np
import pyarrow as pa
import pytest
from pyarrow import parquet

from bflnode.fl.support.bulk import first_rows, sorted_distinct, stable_order
from bflnode.fl.tables.readers.reading import SharedRead
from bflnode.fl.tables.schemas.persons import BLANK, hash_identifiers, identifier_key
from bflnode.fl.tables.schemas.translation import distinct
from bflnode.fl.tables.values.cells import SIGNS, WORDS, is_missing, is_missing_word
from bflnode.fl.tables.values.spread import centre_and_spread
from bflnode.fl.tables.values.table import Reading, text_column


def test_tidy_and_untidy_identifiers_hash_by_their_key():
    cells = ["P01", "007", "-07", "-0", "0A", "0" * 61, "1E5", "1_0", "1,001", "a\nb", "Ä1.", "099", "X", "##"]
    for cell in [*cells, *map(str.upper, SIGNS | WORDS)]:
        key, column = identifier_key(cell), text_column("id", np.array([cell], object), np.arange(1))
        digest = int.from_bytes(blake2b(key.encode(), digest_size=8, person=b"bflnode unit").digest(), "big")
        expected = BLANK if is_missing(cell) or is_missing_word(key) else digest

        assert hash_identifiers(column).tolist() == [expected], cell
        assert hash_identifiers(column, ("99", "x")).tolist() == [BLANK if key in ("99", "x") else expected], cell


@pytest.mark.parametrize(("count", "values"), [(0, 1), (3000, 40), (3000, 2**64)])
def test_hashes_are_ordered_as_by_numpy(count, values):
    hashes = np.random.default_rng(0).integers(values, size=count, dtype=np.uint64)

    assert np.array_equal(stable_order(hashes), np.argsort(hashes, kind="stable"))
    assert np.array_equal(first_rows(hashes), np.unique(hashes, return_index=True)[1])
    assert np.array_equal(sorted_distinct(hashes), np.unique(hashes))


def test_centre_and_spread_have_the_bits_of_numpy():
    for count in range(2, 60):
        numbers = np.random.default_rng(count).normal(size=count)
        low, high = np.quantile(numbers, (0.25, 0.75))

        assert centre_and_spread(numbers) == (np.median(numbers), (high - low) / 1.349)


def test_distinct_texts_follow_selected_rows_and_replaced_texts():
    whole = text_column("ward", np.array(["a", "b", None, "c", "b"], object), np.array([0, 3, 4, 2, 1]))
    column = whole.take(np.arange(1, 5))

    texts, places = distinct(column)

    assert (texts, places.tolist()) == (["c", "b"], [0, 1, -1, 1])
    assert distinct(replace(column, texts=column.texts[::-1]))[0] == ["b", "c"]


@pytest.mark.parametrize(
    ("kind", "reading", "is_reused"),
    [
        (pa.int64(), Reading(stored_units=True), True),
        (pa.int64(), Reading(missing={"stay": ("1",)}), False),
        (pa.duration("s"), Reading(stored_units=True), False),
    ],
)
def test_a_file_is_read_again_only_if_the_settings_matter(tmp_path, kind, reading, is_reused):
    path, shared = tmp_path / "table.parquet", SharedRead()
    parquet.write_table(pa.table({"stay": pa.array([1, 2], kind)}), path)

    first, second = shared.first(path, Reading()), shared.second(path, reading)

    assert (second.columns is first.columns, second.reading) == (is_reused, reading)
