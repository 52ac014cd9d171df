"""Compare encodings of skewed numbers on one table with two classes, dealt at random to four sites.

    python benchmarks/skewed_numbers.py FILE TARGET [--cut NUMBER] [--drop COLUMN]

Prints the test AUC as mean ± standard deviation over splits with seeds from 0, for pooled ridge logistic regression and
for a network's global model (DP-SGD, epsilon 2). The schema is drafted from all rows.

DP-SGD is not the default solver. Recorded AUC, pooled / global, as means of five splits:

                                        extremes as missing   clipped       asinh         standard deviation
    German credit (UCI), 1,000 rows     .764 / .734           .764 / .734   .761 / .733   .04 / .04
    Lending Club (Rdatasets), 9,857     .726 / .508           .726 / .513   .725 / .554   .02 / .04
    thiomon (medicaldata), 5,168        .734 / .734           .734 / .732   .737 / .734   .007 / .007

Lending Club has 5 % bad loans, and DP-SGD's global model is near chance there. `thiomon` (`--drop active`) was not used
to choose the transform.
"""

from dataclasses import replace
from pathlib import Path

import click
import numpy as np
from sites import NETWORK, WAYS, measured, models, split, spread
from sklearn.linear_model import LogisticRegression
from sklearn.metrics import roc_auc_score

from bflnode.fl.models.inference import repeatable_torch
from bflnode.fl.tables.draft.drafting import LIMIT_SCALES
from bflnode.fl.tables.encoding import encoded
from bflnode.fl.tables.loading import TableOptions, draft_site
from bflnode.fl.tables.schemas.columns import NumberColumn, SchemaColumn
from bflnode.fl.tables.values.table import Table

SITES = 4


def variant(column: SchemaColumn, table: Table, encoding: str) -> SchemaColumn:
    """Return the column as drafted ("asinh"), only clipped ("clip"), or with extremes as missing values ("range")."""
    if not isinstance(column, NumberColumn):
        return column
    column = replace(column, missing=column.suspect)
    if encoding == "asinh":
        return column
    numbers = table.parsed[column.name].numbers
    if encoding == "clip" or numbers is None:
        return replace(column, transform="")
    reach = LIMIT_SCALES * max(column.scale, float(np.nanquantile(numbers, 0.95) - column.centre) / 1.645)
    return replace(column, transform="", low=column.centre - reach, high=column.centre + reach)


@click.command()
@click.argument("file", type=click.Path(exists=True, path_type=Path))
@click.argument("target")
@click.option("--cut", type=float, multiple=True, help="Threshold that bins a numeric target.")
@click.option("--drop", multiple=True, help="Column to leave out; repeatable.")
@click.option("--splits", default=5, show_default=True, help="Random splits into training and test.")
def main(file: Path, target: str, cut: tuple[float, ...], drop: tuple[str, ...], splits: int) -> None:
    """Print one row for each encoding."""
    site, draft = draft_site(file, TableOptions(target=target), cut)
    for encoding in ("range", "clip", "asinh"):
        columns = tuple(variant(one, site.table, encoding) for one in draft.schema.columns if one.name not in drop)
        data = encoded(site.table, replace(draft.schema, columns=columns))
        pooled, private = [], []
        for seed in range(splits):
            (shard,) = split([data], seed)
            train, test = shard.train, shard.test
            fit = LogisticRegression(C=0.1, solver="newton-cholesky").fit(train.inputs[:, 0, 0], train.labels)
            pooled.append(float(roc_auc_score(test.labels, fit.decision_function(test.inputs[:, 0, 0]))))
            parts = np.array_split(np.random.default_rng(seed).permutation(len(train)), SITES)
            private.append(measured(models(WAYS[NETWORK], [train.take(rows) for rows in parts], seed)[0][1], test).auc)
        click.echo(f"{encoding:6} pooled {spread(pooled)}   DP-SGD {spread(private)}")


if __name__ == "__main__":
    with repeatable_torch(threads=1):
        main()
