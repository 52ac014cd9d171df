"""Splits the text of a formula or a subset into tokens, and reports errors with their position."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Literal, NoReturn, cast

from bflnode.fl.data.samples import printable

from .terms import PlanError

MAX_FORMULA = 16_384
"""Characters of a formula or a subset: enough for the most terms with ordinary column names."""

EXCERPT = 20
"""Characters that an error quotes from its position on."""

Kind = Literal["number", "word", "quoted", "symbol", "end"]

_TOKEN = re.compile(
    r"""(?P<number>(?>[0-9]+\.?[0-9]*|\.[0-9]+)(?>[eE][-+]?[0-9]+)?(?![\w.]))
    |(?P<word>[\w.]+)
    |(?P<quoted>`(?:[^`]|``)*+`|"(?:[^"]|"")*+"|'(?:[^']|'')*+')
    |(?P<symbol>%in%|[<>=!]=|\*\*|&&|\S)""",
    re.VERBOSE,
)


@dataclass(frozen=True, slots=True)
class Token:
    """A token's kind, its text without quotes, and the index of its first character."""

    kind: Kind
    text: str
    start: int

    def is_one_of(self, *texts: str) -> bool:
        """Whether it is one of these symbols or keywords. Quoted text never is."""
        return self.kind != "quoted" and self.text in texts


class Tokens:
    """A cursor over the tokens of one text."""

    def __init__(self, text: str) -> None:
        if len(text) > MAX_FORMULA:
            raise PlanError(f"the text has {len(text)} characters: use at most {MAX_FORMULA}")
        self._text, self._next = text, 0
        self._tokens = [*map(_token, _TOKEN.finditer(text)), Token("end", "", len(text))]
        for token in self._tokens:
            if token.is_one_of("`", '"', "'"):
                self.fail(token, f"the quote is not closed: add {token.text}")

    def peek(self, ahead: int = 0) -> Token:
        """The next token, or a later one, without taking it."""
        return self._tokens[min(self._next + ahead, len(self._tokens) - 1)]

    def take(self) -> Token:
        """The next token."""
        token = self.peek()
        self._next += 1
        return token

    def accept(self, *texts: str) -> bool:
        """Take the next token if it is one of these symbols or keywords."""
        is_next = self.peek().is_one_of(*texts)
        self._next += is_next
        return is_next

    def expect(self, text: str) -> None:
        """Take this symbol, or raise `PlanError`."""
        if not self.accept(text):
            self.fail(self.peek(), f"expected {text}")

    def contains(self, text: str) -> bool:
        """Whether the symbol occurs anywhere."""
        return any(token.is_one_of(text) for token in self._tokens)

    def fail(self, token: Token, message: str) -> NoReturn:
        """Raise `PlanError` with the token's position, which counts characters from 1."""
        excerpt = printable(self._text[token.start : token.start + EXCERPT])
        raise PlanError(f"position {token.start + 1} ({f'at {excerpt!r}' if excerpt else 'the end'}): {message}")

    @contextmanager
    def located(self, token: Token) -> Iterator[None]:
        """Add the token's position to a `PlanError`."""
        try:
            yield
        except PlanError as error:
            self.fail(token, str(error))


def _token(match: re.Match[str]) -> Token:
    text = match[0]
    if match.lastgroup == "quoted":
        text = text[1:-1].replace(text[0] * 2, text[0])
    return Token(cast("Kind", match.lastgroup), text, match.start())
