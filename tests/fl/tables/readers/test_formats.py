"""Compressed text, text in parts, R's exports and unsupported formats."""

import bz2
import gzip
import io
import lzma
import pickle
import zipfile
from pathlib import Path

import pytest

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.readers.formats import is_table, table_name
from bflnode.fl.tables.readers.reading import read_table
from bflnode.fl.tables.values.table import Reading
from tests.fl.tables.saved import STYLES, expected, saved, values_of


def zipped(content: bytes, names: tuple[str, ...] = ("a/b.csv", "__MACOSX/a/._b.csv", "README.txt")) -> bytes:
    with zipfile.ZipFile(file := io.BytesIO(), "w", zipfile.ZIP_DEFLATED) as archive:
        for name in names:
            archive.writestr(name, content)
    return file.getvalue()


COMPRESSORS = {"csv.gz": gzip.compress, "CSV.BZ2": bz2.compress, "tsv.xz": lzma.compress, "zip": zipped}


@pytest.mark.parametrize("suffix", COMPRESSORS)
def test_compressed_table_is_read_unless_truncated(tmp_path: Path, suffix: str) -> None:
    path = tmp_path / f"st.mary.{suffix}"
    path.write_bytes(COMPRESSORS[suffix](saved(STYLES["german"].rows(), ";").encode("utf-16")))
    assert (is_table(path), table_name(path), values_of(read_table(path))) == (True, "st.mary", expected())

    path.write_bytes(path.read_bytes()[:-5])
    with pytest.raises(DatasetError, match="cannot be decompressed"):
        read_table(path)


def test_images_with_a_labels_table_are_not_a_table(tmp_path: Path) -> None:
    (tmp_path / "a.zip").write_bytes(zipped(b"", ("labels.csv", "1.png")))

    assert not any(map(is_table, (tmp_path, tmp_path / "a.zip", tmp_path / "a.tar.gz")))


def test_text_parts_share_one_header(tmp_path: Path) -> None:
    for year in (2023, 2024):
        (path := tmp_path / f"year={year}" / "part-0.csv").parent.mkdir()
        path.write_text("a,b\n1,2\n")
    assert values_of(read_table(tmp_path)) == [[2023, 2024], [1, 1], [2, 2]]

    path.write_text("b,a\n2,1\n")
    with pytest.raises(DatasetError, match="different header"):
        read_table(tmp_path)


@pytest.mark.parametrize("separator", " \t,;")
def test_row_names_of_r_get_their_own_column(tmp_path: Path, separator: str) -> None:
    (path := tmp_path / "a.txt").write_text('"age"|"town"\n"1"|30|"New York"\n"4"|NA|"Rome"\n'.replace("|", separator))
    table = read_table(path)

    assert [column.name for column in table.columns] == ["column 1", "age", "town"]
    assert values_of(table) == [[1, 4], [30, None], ["New York", "Rome"]]


REFUSED = {
    "row 2 has 3 cells": b"dose,sex\n1,5,m\n2,5,f\n",
    "a Python pickle": pickle.dumps([1]),
    "an R data file": gzip.compress(b"X\n\0\0\0\3"),
    "an ARFF file": b"% about\n@RELATION iris\n",
    "an XML or HTML document": b"<html><table>",
    "a zip archive of 2 files": zipped(b"", ("a.csv", "b.csv")),
}


@pytest.mark.parametrize("cause", REFUSED)
def test_refusal_names_the_cause_in_one_line(tmp_path: Path, cause: str) -> None:
    (tmp_path / "a.csv").write_bytes(REFUSED[cause])

    with pytest.raises(DatasetError, match=rf"\A.*{cause}.*: .*\Z"):
        read_table(tmp_path / "a.csv")


@pytest.mark.parametrize("name", ["PAR1", "PARENT", "ORCID", "BZh1"])
def test_column_name_is_not_taken_for_a_signature(tmp_path: Path, name: str) -> None:
    (tmp_path / "a.csv").write_text(f"{name}\tb\n1\t2\n \t3\n")

    assert values_of(read_table(tmp_path / "a.csv")) == [[1, None], [2, 3]]


def test_single_column_of_free_text_is_kept(tmp_path: Path) -> None:
    texts = ["Lost my card; help", ' he said "no", twice\nor more', "", "text", "NA", "long " * 40_000, "Total"]
    (tmp_path / "a.csv").write_text(saved([["message"], *([text] if text else [] for text in texts), []]))

    assert read_table(tmp_path / "a.csv", Reading(for_prediction=True)).column("message").verbatim() == texts
