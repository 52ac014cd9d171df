"""A text is the same whatever program saved it."""

import io
from pathlib import Path

import pytest

from bflnode.fl.support.text_file import (
    _MAX_NESTING,
    MAX_KEY_PARTS,
    TextFileError,
    decode,
    open_text,
    parse_json,
    parse_toml_text,
    read_text,
)
from tests.saved_texts import saved

TEXT = '# Prüfnetz\nname = "Zoë"\n[p2p]\nport = 7\n'


def test_a_text_is_the_same_in_every_encoding_and_with_every_line_end() -> None:
    assert {decode(content) for content in saved(TEXT)} == {TEXT}


def test_a_text_of_a_windows_code_page_is_refused_with_the_line_and_the_remedy() -> None:
    with pytest.raises(TextFileError, match=r"UTF-8 \(see line 2\): save it again with the encoding UTF-8"):
        decode("port = 1\nname = 'Zoë'\n".encode("cp1252"))


def test_a_file_is_read_up_to_its_bound(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"12345")
    assert read_text(tmp_path / "file", 5) == "12345"
    with pytest.raises(TextFileError, match="more than 4 bytes"):
        read_text(tmp_path / "file", 4)


def test_toml_1_1_is_read_by_every_python() -> None:
    assert parse_toml_text('a = {\n  b = 1.50,\n  c = "\\x41",\n}', parse_float=str) == {"a": {"b": "1.50", "c": "A"}}


def test_toml_that_was_pasted_from_a_web_page_is_read_and_text_in_quotes_left_alone() -> None:
    assert parse_toml_text("[p2p]\n\N{NO-BREAK SPACE} port\N{NO-BREAK SPACE}= 7\n") == {"p2p": {"port": 7}}
    assert parse_toml_text('name = "10\N{NO-BREAK SPACE}km"') == {"name": "10\N{NO-BREAK SPACE}km"}


@pytest.mark.parametrize("form", ["{} = 1", "[{}]", "[[ {} ]]", "x = {{ {} = 1 }}", "x = [{{ y = 1, {} = 1 }}]"])
@pytest.mark.parametrize("part", ["a", ' "a.\\"b" ', "'#'", "a\N{NO-BREAK SPACE}"])
def test_a_dotted_key_is_refused_above_the_limit_before_it_is_parsed(form, part):
    assert parse_toml_text(form.format(".".join([part] * MAX_KEY_PARTS)))
    with pytest.raises(TextFileError, match=r"more than 32 dotted parts \(line 2\)"):
        parse_toml_text("\n" + form.format(".".join([part] * (MAX_KEY_PARTS + 1))))


def test_dots_in_values_are_no_keys():
    text = f"x = [{', '.join(['1.5'] * 100)}]\ny = ['{'a.' * 100}']"
    assert parse_toml_text(text) == {"x": [1.5] * 100, "y": ["a." * 100]}


@pytest.mark.parametrize("levels", [_MAX_NESTING + 1, 100_000])
def test_deep_nesting_is_a_value_error_whether_or_not_the_parser_could_follow_it(levels: int) -> None:
    assert parse_json("[" * _MAX_NESTING + "]" * _MAX_NESTING)
    for parse, text in (
        (parse_json, "[" * levels + "]" * levels),
        (parse_json, b'{"a":' * levels + b"1" + b"}" * levels),
        (parse_toml_text, "a = " + "[" * levels + "]" * levels),
        (parse_toml_text, "a = " + "{b.c.d.e = " * (levels // 4) + "1" + "}" * (levels // 4)),
    ):
        with pytest.raises(TextFileError, match="nested too deep"):
            parse(text)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("text", ["id,name\n1,Zoë\n", "имя,возраст\nИван,7\n", "一般,上\n1,2\n3,4\n"])
@pytest.mark.parametrize("named", [None, "cp1252"])
def test_a_mark_or_utf_16_wins_over_a_named_encoding(encoding: str, text: str, named: str | None) -> None:
    with open_text(io.BytesIO(text.encode(encoding)), named) as file:
        assert file.read() == text


@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_the_line_of_a_late_invalid_byte_is_named(line_end: str) -> None:
    content = ("Zoë" + line_end).encode() * 50_000 + "Zoë".encode("cp1252")
    with pytest.raises(TextFileError, match=r"UTF-8 \(see line 50001\)"), open_text(io.BytesIO(content)) as file:
        list(file)


def test_a_truncated_text_in_utf_16_is_refused() -> None:
    with pytest.raises(TextFileError, match=r"is not text in UTF-16 \(see line 2\)"):
        decode("a\nbc".encode("utf-16")[:-1])
