"""Which trees grow in each step, and where their histograms are in a site's vector. All of it is public.

Step 0 counts values to find the bins. From then on several trees grow at once, one level per step, and step s finishes
tree s - 1. The first trees have had fewer steps, and are shallower. A step's vector has, for each growing tree and each
of its columns, an array (channels, nodes, bins), and then zeros. The channels are the number of rows, the residuals
for each score, and their curvatures.
"""

from dataclasses import dataclass
from hashlib import blake2b

from bflnode.fl.models.forest import BINS, score_count
from bflnode.fl.tables.schemas.columns import CategoryColumn, SchemaColumn
from bflnode.fl.tables.schemas.schema import Schema

CELLS = 4096
"""The grid on which step 0 counts a number; see `grid`."""

MIN_COLUMNS = 6
"""A tree draws half of the columns, but at least so many."""


@dataclass(frozen=True, slots=True)
class Growth:
    """One level of one tree.

    Attributes:
        tree: its position in the model.
        level: of the nodes that are split; the root is level 0.
        is_last: whether the split gives the tree's leaves.
        columns: the columns that the tree may use, ascending, each with the place of its histogram in the vector.
    """

    tree: int
    level: int
    is_last: bool
    columns: tuple[tuple[int, slice], ...]


@dataclass(frozen=True, slots=True)
class Layout:
    """The shape of a task's vectors, and the version of its grid and splits."""

    schema: Schema
    trees: int
    depth: int
    version: int = 1

    @property
    def classes(self) -> int:
        """1 for a numeric target."""
        return len(self.schema.class_names)

    @property
    def scores(self) -> int:
        """The values in a leaf."""
        return score_count(self.classes)

    @property
    def channels(self) -> int:
        """The sums per bin. A numeric target's curvature is the number of rows, and is not sent again."""
        return 2 if self.classes == 1 else 1 + 2 * self.scores

    @property
    def drawn(self) -> int:
        """The number of columns that each tree may use."""
        columns = len(self.schema.columns)
        return min(columns, max(MIN_COLUMNS, columns // 2))

    @property
    def length(self) -> int:
        """The most values that a step needs."""
        widest = sorted(map(bin_count, self.schema.columns))[-self.drawn :]
        return max(int(self.counts()[-1].stop), ((1 << self.depth) - 1) * self.channels * sum(widest))

    def counts(self) -> list[slice]:
        """The parts of step 0's vector: the cells of each column, then the rows and the target's sum for each class."""
        spans, start = [], 0
        for size in (*map(cell_count, self.schema.columns), 2 * self.classes):
            spans.append(slice(start, start + size))
            start += size
        return spans

    def growths(self, step: int) -> list[Growth]:
        """The levels that a step from 1 on splits."""
        found, start = [], 0
        for tree in range(step - 1, min(self.trees, step - 1 + self.depth)):
            level, columns = step - max(1, tree + 2 - self.depth), []
            for column in self._columns(tree):
                size = self.channels * 2**level * bin_count(self.schema.columns[column])
                columns.append((column, slice(start, start + size)))
                start += size
            found.append(Growth(tree, level, tree == step - 1, tuple(columns)))
        return found

    def _columns(self, tree: int) -> list[int]:
        """Drawn by hash, because NumPy's generators may change between versions."""
        order = sorted(range(len(self.schema.columns)), key=lambda column: blake2b(b"%d/%d" % (tree, column)).digest())
        return sorted(order[: self.drawn])


def cell_count(column: SchemaColumn) -> int:
    """The values that step 0 tells apart. Cell 0 is for missing values."""
    return 1 + (len(column.levels) if isinstance(column, CategoryColumn) else CELLS)


def bin_count(column: SchemaColumn) -> int:
    """The bins of a column's histograms."""
    return min(BINS, cell_count(column))
