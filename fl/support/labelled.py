"""Vectors and matrices with labels: the part of pandas' `Series` and `DataFrame` that results of a regression need.

pandas is not a dependency. Its `Series` and `DataFrame` accept the result of `to_dict`.
"""

from collections.abc import Hashable, Iterable, Iterator, Sequence
from html import escape
from typing import Any, Self

import numpy as np
from numpy.lib.mixins import NDArrayOperatorsMixin
from numpy.typing import ArrayLike, NDArray


class _Labelled(NDArrayOperatorsMixin):
    """Elementwise arithmetic and NumPy functions keep the labels. They refuse operands with other labels."""

    __slots__ = ("_axes", "values")

    def __init__(self, values: ArrayLike, *axes: Iterable[Hashable]) -> None:
        self._axes = tuple(list(axis) for axis in axes)
        self.values: NDArray[Any] = np.array(values).reshape([len(axis) for axis in self._axes])

    @property
    def index(self) -> list[Any]:
        """The labels of the rows."""
        return list(self._axes[0])

    @property
    def shape(self) -> tuple[int, ...]:
        """The shape of `values`."""
        return self.values.shape

    def to_numpy(self) -> NDArray[Any]:
        """A copy of the values."""
        return self.values.copy()

    def round(self, decimals: int = 0) -> Self:
        """The values, rounded."""
        return type(self)(self.values.round(decimals), *self._axes)

    def __len__(self) -> int:
        return len(self.values)

    def __bool__(self) -> bool:
        raise ValueError("the truth value of several numbers is ambiguous: use numpy.all or numpy.any")

    def __array__(self, dtype: Any = None, copy: bool | None = None) -> NDArray[Any]:
        return np.array(self.values, dtype, copy=copy)

    def __array_ufunc__(self, ufunc: np.ufunc, method: str, *inputs: Any, **options: Any) -> Any:
        labelled = [one for one in inputs if isinstance(one, _Labelled)]
        is_elementwise = method == "__call__" and ufunc.signature is None and ufunc.nout == 1
        if is_elementwise and any(one._axes != self._axes for one in labelled):
            raise ValueError("the operands have different labels: select the same ones first, or use `values`")
        if "out" in options:
            options["out"] = tuple(map(_unlabelled, options["out"]))
        result = getattr(ufunc, method)(*map(_unlabelled, inputs), **options)
        return type(self)(result, *self._axes) if is_elementwise and np.shape(result) == self.shape else result

    def _cells(self) -> list[list[str]]:
        """The rows as text, each after its label; a matrix has its headings first."""
        rows = self.values.reshape(len(self), -1).tolist() if len(self) else []
        cells = [[_text(label), *map(_text, row)] for label, row in zip(self.index, rows, strict=True)]
        return [*(["", *map(_text, columns)] for columns in self._axes[1:]), *cells]

    def __repr__(self) -> str:
        rows = self._cells()
        first, *widths = [max(map(len, column)) for column in zip(*rows, strict=True)] or [0]
        return "\n".join("  ".join([label.ljust(first), *map(str.rjust, cells, widths)]) for label, *cells in rows)

    def _repr_html_(self) -> str:
        lines = []
        for number, (label, *cells) in enumerate(self._cells()):
            tag = "th" if number == 0 and len(self._axes) > 1 else "td"
            lines.append(f"<th>{escape(label)}</th>{''.join(f'<{tag}>{escape(cell)}</{tag}>' for cell in cells)}")
        return f"<table>{''.join(f'<tr>{line}</tr>' for line in lines)}</table>"


class Series(_Labelled):
    """Numbers by label. As in pandas, iteration gives the values, and `in` tests the labels."""

    __slots__ = ()

    @property
    def loc(self) -> Self:
        """The series itself, whose `[]` always selects by label."""
        return self

    @property
    def iloc(self) -> NDArray[Any]:
        """The values, for selection by position."""
        return self.values

    def __getitem__(self, key: Any) -> Any:
        """The value of a label; a `Series` for a list of labels, or for a mask such as `pvalues < 0.05`."""
        if isinstance(key, Series) and key.values.dtype == bool:
            key = [label for label, is_chosen in key.items() if is_chosen]
        positions = _positions(self._axes[0], key)
        return Series(self.values[positions], key) if isinstance(key, list) else self.values[positions].item()

    def __iter__(self) -> Iterator[Any]:
        return iter(self.values.tolist())

    def __contains__(self, label: object) -> bool:
        return label in self._axes[0]

    def keys(self) -> list[Any]:
        """The labels."""
        return self.index

    def items(self) -> Iterator[tuple[Any, Any]]:
        """Each label with its value."""
        return zip(self.index, self, strict=True)

    def to_dict(self) -> dict[Any, Any]:
        """The values by label."""
        return dict(self.items())


class Frame(_Labelled):
    """A matrix with labels. As in pandas, `[]` selects columns, and `loc[row]` or `loc[row, column]` selects rows."""

    __slots__ = ()

    @property
    def columns(self) -> list[Any]:
        """The labels of the columns."""
        return list(self._axes[1])

    @property
    def loc(self) -> "_Locator":
        """Selection by a label or a list of labels for each axis."""
        return _Locator(self)

    @property
    def iloc(self) -> NDArray[Any]:
        """The values, for selection by position."""
        return self.values

    def __getitem__(self, key: Any) -> Any:
        return self.loc[self.index, key]

    def __iter__(self) -> Iterator[Any]:
        return iter(self.columns)

    def to_dict(self) -> dict[Any, dict[Any, Any]]:
        """The values by column and row."""
        return {column: self[column].to_dict() for column in self.columns}


class _Locator:
    def __init__(self, frame: Frame) -> None:
        self._frame = frame

    def __getitem__(self, key: Any) -> Any:
        axes, given = (self._frame.index, self._frame.columns), key if isinstance(key, tuple) else (key, slice(None))
        rows, columns = (
            axis if isinstance(one, slice) and one == slice(None) else one
            for axis, one in zip(axes, given, strict=True)
        )
        values = self._frame.values[_positions(axes[0], rows)][..., _positions(axes[1], columns)]
        kept = [labels for labels in (rows, columns) if isinstance(labels, list)]
        return (Series, Frame)[len(kept) - 1](values, *kept) if kept else values.item()


def _positions(labels: Sequence[Hashable], key: Any) -> Any:
    if isinstance(key, list):
        return np.array([_positions(labels, label) for label in key], np.intp)
    if not isinstance(key, str | int | float | np.generic) or key not in labels:
        raise KeyError(f"there is no label {key!r}: choose from {', '.join(map(_text, labels))}")
    if labels.count(key) > 1:
        raise KeyError(f"several entries have the label {key!r}: select by position with `iloc`")
    return labels.index(key)


def _unlabelled(value: Any) -> Any:
    return value.values if isinstance(value, _Labelled) else value


def _text(value: object) -> str:
    text = f"{value:.6g}" if isinstance(value, float) else str(value)
    return "".join(character if character.isprintable() else "?" for character in text)
