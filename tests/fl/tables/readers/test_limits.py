"""Input past a limit is refused before its cells are parsed."""

import gzip
from pathlib import Path
from unittest.mock import Mock

import pyarrow as pa
import pytest
from pyarrow.parquet import write_table

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.loading import read_site
from bflnode.fl.tables.readers import limits, parquet, reading, source
from bflnode.fl.tables.readers.reading import read_table


def forbid_parsing(monkeypatch: pytest.MonkeyPatch, error: type[Exception] = AssertionError) -> None:
    monkeypatch.setattr(reading, "gathered", Mock(side_effect=error))
    monkeypatch.setattr(parquet, "_decode", Mock(side_effect=error))


@pytest.fixture(params=["a.csv.gz", "a.parquet"])
def path(tmp_path: Path, request: pytest.FixtureRequest) -> Path:
    (tmp_path / "a.csv.gz").write_bytes(gzip.compress(b"a,b\n" + b"1,2\n" * 9))
    write_table(pa.table({"a": range(10), "b": range(10)}), tmp_path / "a.parquet")
    return tmp_path / request.param


@pytest.mark.parametrize(("what", "size"), [("rows", 10), ("cells", 20)])
def test_shape_is_checked_before_parsing(path: Path, monkeypatch: pytest.MonkeyPatch, what: str, size: int) -> None:
    monkeypatch.setattr(limits, f"MAX_{what.upper()}", size)
    read_table(path)

    monkeypatch.setattr(limits, f"MAX_{what.upper()}", size - 1)
    forbid_parsing(monkeypatch)
    with pytest.raises(DatasetError, match=f"more than {size - 1} {what}"):
        read_table(path)


def test_lack_of_memory_is_named(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    forbid_parsing(monkeypatch, MemoryError)
    with pytest.raises(DatasetError, match="does not fit in memory"):
        read_table(path)


def test_too_many_columns_for_a_draft_are_refused_at_the_header(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "a.csv").write_text(",".join(f"x{index}" for index in range(20_000)))
    forbid_parsing(monkeypatch)

    with pytest.raises(DatasetError, match="has 20,000 columns, over the limit of 16,384"):
        read_site(tmp_path / "a.csv")


def test_decompression_stops_at_the_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "FREE_EXPANSION_BYTES", 1000)
    (tmp_path / "a.gz").write_bytes(gzip.compress(b"1" * 2**20) * 9 + b"damage that is never reached")
    texts = pa.table({"a": ["x" * 1000] * 2000})
    write_table(texts, tmp_path / "plain", use_dictionary=False, compression="zstd", write_statistics=False)
    write_table(texts, tmp_path / "delta", use_dictionary=False, column_encoding="DELTA_BYTE_ARRAY")

    for path in tmp_path.iterdir():
        with pytest.raises(DatasetError, match="expands to more than 200 times its size"):
            read_table(path)


def test_line_length_is_counted_across_blocks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(source, "BLOCK_BYTES", 4)
    monkeypatch.setattr(limits, "MAX_LINE_BYTES", 9)
    (path := tmp_path / "a.csv").write_text("a\n123456789\n1\n")
    assert read_table(path).rows == 2

    path.write_text("a\n1234567890\n1\n")
    with pytest.raises(DatasetError, match="has a line of more than"):
        read_table(path)
