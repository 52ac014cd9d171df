"""Compiles the text of formulas, offsets and subsets to terms and conditions. Nothing is evaluated.

    formula   = [response "~"] sum
    response  = outcome | "Surv" "(" [column ","] column "," outcome ")"
    outcome   = column ["==" value]
    sum       = crossing {("+" | "-") crossing}
    crossing  = product {"*" product}
    product   = atom {":" atom}
    atom      = "(" sum ")" | column | function "(" column {"," value} ")"
    subset    = condition {"and" condition}
    condition = column (comparison value | ["not"] "in" "[" value {"," value} "]")

The operators, their precedence and the order of the terms are those of R (Wilkinson and Rogers, 1973).
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from bflnode.fl.tables.schemas.columns import NumberColumn, SchemaColumn

from .terms import (
    MAX_CONDITIONS,
    MAX_FACTORS,
    MAX_PRODUCTS,
    NUMBER_COUNTS,
    OPERATORS,
    Condition,
    Factor,
    PlanError,
    Product,
    Value,
    product_label,
    quoted,
)
from .tokens import Token, Tokens
from .variables import Variables

MAX_DEPTH = 16
"""Nested parentheses."""

FUNCTIONS = (*(kind for kind in NUMBER_COUNTS if kind != "column"), "reference")

_SPLINE = "write a restricted cubic spline with stated knots, such as spline(age, 40, 55, 70)"
_POWER = "write a power as power(age, 2), and an interaction as a * b"
_CATEGORY = "the schema says which columns are categorical: write the column alone, or use cut() for a numeric one"
_INSTEAD: Mapping[str, str] = {
    **dict.fromkeys(("ns", "bs", "rcs", "cr", "s", "pspline"), _SPLINE),
    **dict.fromkeys(("I", "poly", "^", "**"), _POWER),
    **dict.fromkeys(("factor", "as.factor", "C"), _CATEGORY),
    "offset": "use the setting `offset`",
    "strata": "sites are already strata, so remove strata(site); for a column, use the setting `strata`",
    "Surv": "put ~ between the outcome and the terms, as in Surv(TIME, OUTCOME == EVENT) ~ TERMS",
    **dict.fromkeys(("/", "%in%"), "write a nested term as a + a:b, and another unit as per(age, 10)"),
    "sqrt": "write power(COLUMN, 0.5)",
    "relevel": "write reference(COLUMN, LEVEL)",
    "cluster": 'use the setting errors = "clustered"',
    "|": 'for a random site intercept, use the setting site_effects = "random"',
    ".": "omit the formula to use all other columns",
}
"""Advice for notation that R and pandas users know."""

_Terms = list[frozenset[Factor]]


@dataclass(frozen=True, slots=True)
class Formula:
    """A compiled formula. `roles` has the settings that its left side gives: outcome, event, time and entry."""

    terms: tuple[Product, ...]
    roles: Mapping[str, str] = field(default_factory=dict)


def parse_formula(text: str, variables: Variables) -> Formula:
    """Compile a formula; raises `PlanError` with the position."""
    return _Parser(text, variables).formula()


def parse_factor(text: str, variables: Variables) -> Factor:
    """Compile a single column or function call; raises `PlanError` with the position."""
    parser = _Parser(text, variables)
    factor = parser.factor()
    parser.end("give one column, or one function of a column")
    return factor


def parse_subset(text: str, variables: Variables) -> tuple[Condition, ...]:
    """Compile a subset; raises `PlanError` with the position."""
    return _Parser(text, variables).subset()


class _Parser:
    def __init__(self, text: str, variables: Variables) -> None:
        self._tokens, self._variables = Tokens(text), variables
        self._order: dict[Factor, int] = {}
        self._references: dict[str, str] = {}

    def formula(self) -> Formula:
        roles = self._response() if self._tokens.contains("~") else {}
        terms = sorted(self._sum(0), key=len)
        self.end("join terms with +, -, * or :, and put a name with spaces or symbols in backticks")
        if not terms:
            self._tokens.fail(self._tokens.peek(), "no term is left: add one")
        ordered = (sorted(term, key=self._order.__getitem__) for term in terms)
        return Formula(tuple(tuple(map(self._with_reference, term)) for term in ordered), roles)

    def subset(self) -> tuple[Condition, ...]:
        conditions = [self._condition()]
        while self._tokens.accept("and", "&", "&&"):
            if len(conditions) == MAX_CONDITIONS:
                self._tokens.fail(self._tokens.peek(), f"use at most {MAX_CONDITIONS} conditions")
            conditions.append(self._condition())
        if (token := self._tokens.peek()).kind != "end":
            advice = "join conditions with `and`, list alternatives with `in [A, B]`, and quote a level with symbols"
            self._tokens.fail(token, advice)
        return tuple(dict.fromkeys(conditions))

    def end(self, advice: str) -> None:
        if (token := self._tokens.peek()).kind != "end":
            self._tokens.fail(token, _INSTEAD.get(token.text, advice) if token.kind == "symbol" else advice)

    def _response(self) -> dict[str, str]:
        tokens, roles = self._tokens, {}
        if tokens.accept("~"):
            return {}
        is_survival = tokens.peek().is_one_of("Surv") and tokens.peek(1).is_one_of("(")
        if is_survival:
            start, _ = tokens.take(), tokens.take()
            times: list[str] = []
            while tokens.peek(1).is_one_of(",") and len(times) < 2:
                times.append(self._column().name)
                tokens.take()
            if not times:
                tokens.fail(start, "write Surv(TIME, OUTCOME == EVENT) or Surv(ENTRY, TIME, OUTCOME == EVENT)")
            roles = dict(zip(("time", "entry"), reversed(times), strict=False))
        if tokens.peek(1).is_one_of("("):
            if not is_survival and tokens.peek().text.casefold() == "surv":
                tokens.fail(tokens.peek(), "write Surv, with a capital S")
            tokens.fail(tokens.peek(), "the outcome cannot be transformed: name a column of the schema")
        roles["outcome"] = (column := self._column()).name
        if tokens.peek().is_one_of("="):
            tokens.fail(tokens.peek(), "write == between the outcome and its event")
        if tokens.accept("=="):
            roles["event"] = str(self._value(column))
        if is_survival:
            tokens.expect(")")
        tokens.expect("~")
        return roles

    def _sum(self, depth: int) -> _Terms:
        terms = self._crossing(depth)
        while (operator := self._tokens.peek()).is_one_of("+", "-"):
            self._tokens.take()
            others = self._crossing(depth)
            if operator.text == "+":
                terms = self._distinct(operator, [*terms, *others])
                continue
            if absent := [term for term in others if term not in terms]:
                label = product_label(tuple(sorted(absent[0], key=self._order.__getitem__)))
                self._tokens.fail(operator, f"{label} is not among the terms before the minus: remove it")
            terms = [term for term in terms if term not in others]
        return terms

    def _crossing(self, depth: int) -> _Terms:
        terms = self._product(depth)
        while (operator := self._tokens.peek()).is_one_of("*"):
            self._tokens.take()
            others = self._product(depth)
            terms = self._distinct(operator, [*terms, *others, *self._interactions(operator, terms, others)])
        return terms

    def _product(self, depth: int) -> _Terms:
        terms = self._atom(depth)
        while (operator := self._tokens.peek()).is_one_of(":"):
            self._tokens.take()
            terms = self._interactions(operator, terms, self._atom(depth))
        return terms

    def _interactions(self, operator: Token, left: _Terms, right: _Terms) -> _Terms:
        if len(left) * len(right) > 2 * MAX_PRODUCTS:
            self._tokens.fail(operator, f"this gives too many terms: use at most {MAX_PRODUCTS}")
        return self._distinct(operator, (one | other for one in left for other in right))

    def _distinct(self, operator: Token, terms: Iterable[frozenset[Factor]]) -> _Terms:
        distinct = list(dict.fromkeys(terms))
        if len(distinct) > MAX_PRODUCTS:
            self._tokens.fail(operator, f"this gives {len(distinct)} terms: use at most {MAX_PRODUCTS}")
        if max(map(len, distinct), default=0) > MAX_FACTORS:
            self._tokens.fail(operator, f"an interaction has more than {MAX_FACTORS} factors: remove one")
        return distinct

    def _atom(self, depth: int) -> _Terms:
        start = self._tokens.peek()
        if self._tokens.accept("("):
            if depth == MAX_DEPTH:
                self._tokens.fail(start, f"nest at most {MAX_DEPTH} parentheses")
            if self._tokens.peek(1).is_one_of("|"):
                self._tokens.fail(start, _INSTEAD["|"])
            terms = self._sum(depth + 1)
            self._tokens.expect(")")
            return terms
        factor = self.factor()
        if factor.kind == "column" and factor.level:
            if self._references.setdefault(factor.column, factor.level) != factor.level:
                self._tokens.fail(start, f"{quoted(factor.column)} has two reference levels: state one")
            factor = replace(factor, level="")
        self._order.setdefault(factor, len(self._order))
        return [frozenset([factor])]

    def _with_reference(self, factor: Factor) -> Factor:
        return replace(factor, level=self._references.get(factor.column, "")) if factor.kind == "column" else factor

    def factor(self) -> Factor:
        tokens, start = self._tokens, self._tokens.peek()
        if start.is_one_of("0", "1", "-"):
            tokens.fail(start, "the intercept is always fitted: remove this, and see the setting `site_effects`")
        if start.kind != "word" or not tokens.peek(1).is_one_of("("):
            return Factor("column", self._column().name)
        if start.text not in FUNCTIONS:
            advice = _INSTEAD.get(start.text, f"choose from {', '.join(FUNCTIONS)}")
            problem = "the ~ is missing or misplaced" if start.text == "Surv" else "this function is not available"
            tokens.fail(start, f"{problem}: {advice}")
        tokens.take()
        tokens.take()
        column, level, numbers = self._column(), "", list[float]()
        if start.text in ("level", "reference"):
            tokens.expect(",")
            level = str(self._value(column))
        while not level and tokens.accept(","):
            numbers.append(float(self._value(NumberColumn(name=f"{start.text}()"), is_number=True)))
        if not tokens.accept(")"):
            tokens.fail(tokens.peek(), "expected ): a function takes one column, and no arithmetic")
        with tokens.located(start):
            factor = Factor("column" if start.text == "reference" else start.text, column.name, tuple(numbers), level)
            self._variables.check_factor(factor)
        return factor

    def _condition(self) -> Condition:
        tokens, start = self._tokens, self._tokens.peek()
        column, token = self._column(), tokens.take()
        operator = "not in" if token.is_one_of("not") and tokens.accept("in") else token.text
        if token.kind == "quoted" or operator not in OPERATORS:
            tokens.fail(token, f"expected a comparison: use {', '.join(OPERATORS)}")
        is_list = operator.endswith("in")
        if is_list:
            tokens.expect("[")
        values = [self._value(column)]
        while is_list and tokens.accept(","):
            values.append(self._value(column))
        if is_list:
            tokens.expect("]")
        with tokens.located(start):
            condition = Condition(column.name, operator, tuple(dict.fromkeys(values)))
            self._variables.check_condition(condition)
        return condition

    def _column(self) -> SchemaColumn:
        token = self._tokens.take()
        if token.is_one_of(".") or token.kind not in ("word", "quoted"):
            self._tokens.fail(token, f"expected a column: {_INSTEAD.get(token.text, 'write its name')}")
        if token.kind == "word" and self._tokens.peek().is_one_of("("):
            self._tokens.fail(token, "expected a column: a function is not possible here")
        with self._tokens.located(token):
            return self._variables.find(token.text)

    def _value(self, column: SchemaColumn, *, is_number: bool = False) -> Value:
        sign = "-" if self._tokens.accept("-") else ""
        token = self._tokens.take()
        if token.kind != "number" and (is_number or sign):
            self._tokens.fail(token, "expected a number: list numbers with commas, as in cut(age, 50, 65)")
        if token.kind in ("symbol", "end"):
            self._tokens.fail(token, "expected a number or a level: put a level with symbols in quotes")
        with self._tokens.located(token):
            if isinstance(column, NumberColumn) or token.kind != "word" or not self._tokens.peek().is_one_of("+"):
                return self._variables.find_value(column, sign + token.text)
            raise PlanError("put a level with symbols in quotes")
