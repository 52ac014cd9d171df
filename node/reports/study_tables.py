"""The tables that compare groups: Table 1, survival by group, subgroups and sites."""

from collections.abc import Iterator, Sequence

from bflnode.fl.analyses.results import BalanceTable, Comparison, Curve, Findings, GroupTable, Variable
from bflnode.node.support.result_table import Record, ResultTable, flat_record

from .result_text import curve_label, effect_texts, number_text, p_text

_SUPPRESSED = "suppressed"


def study_tables(found: Findings) -> list[ResultTable]:
    """The tables of one analysis that it has figures for."""
    tables = [_table_one(found, found["table_one"])] if "table_one" in found else []
    tables += [_survival_summary(found), _log_rank(found)]
    tables += [_balance(found["balance"])] if "balance" in found else []
    tables += _comparison_tables(found.get("per_site", []), "Estimates at each site", "sites")
    return [table for table in tables if table.rows]


def plan_tables(found: Findings) -> list[ResultTable]:
    """The tables across the analyses of a plan: one pair for each regression with `by`."""
    tables, compared = [], found.get("subgroups", [])
    for name, by in dict.fromkeys((one["analysis"], one["by"]) for one in compared):
        own = [one for one in compared if one["analysis"] == name]
        tables += _comparison_tables(own, f"{name}: subgroups by {by}", f"{name}-subgroups")
    return [table for table in tables if table.rows]


def _table_one(found: Findings, table: GroupTable) -> ResultTable:
    groups = [group for group in table["groups"] if group["rows"] != 0]
    sizes = [found["rows_used"], *(group["rows"] for group in groups)]
    rows = [["n", *("withheld" if size is None else f"{size:,}" for size in sizes), ""]]
    records: list[Record] = []
    for at, overall in enumerate(found["variables"]):
        cells = [overall, *(group["variables"][at] for group in groups)]
        difference = table["differences"][overall["name"]]
        first, *others = _variable_rows(cells)
        rows += [[*first, "" if difference is None else f"{difference:.3f}"], *([*row, ""] for row in others)]
        for label, size, cell in zip([None, *(group["level"] for group in groups)], sizes, cells, strict=True):
            named = {"column": overall["name"], "level": None, "group": label, "group_rows": size}
            summary, bounds = flat_record(cell), dict[str, float]()
            quartiles = dict(zip(("q1", "median", "q3"), cell.get("quartiles", [None] * 3), strict=True))
            for name, (low, high) in zip(tuple(quartiles), cell.get("quartile_bounds", ()), strict=False):
                bounds |= {f"{name}_at_least": low, f"{name}_at_most": high}
            kept = ("unit", "rows", "missing", "is_withheld", "mean", "sd", "has_exact_quartiles")
            records.append(named | {key: summary.get(key) for key in kept} | quartiles | {"smd": difference} | bounds)
            records += [named | flat_record(one) | {"is_withheld": one["rows"] is None} for one in cell["levels"]]
    headings = ["column", "overall", *(group["level"] for group in groups), "SMD"]
    notes = ["SMD: standardised mean difference, averaged over pairs of groups. Percentages are of the known values."]
    notes += ["~ marks approximate quartiles."] if any("~" in cell for row in rows for cell in row[1:]) else []
    return ResultTable(f"Characteristics by {table['by']}", headings, rows, "table1", records, notes)


def _variable_rows(cells: Sequence[Variable]) -> Iterator[list[str]]:
    overall = cells[0]
    has_unit = overall["unit"] and overall["unit"].casefold() != overall["name"].casefold()
    name = f"{overall['name']} ({overall['unit']})" if has_unit else overall["name"]
    if overall["mean"] is None:
        yield [f"{name}, n (%)" if overall["levels"] else name, *("withheld" * one["is_withheld"] for one in cells)]
    else:
        size = overall["sd"] or 1.0
        yield [f"{name}, mean (SD)", *(_mean_text(one, size) for one in cells)]
        if "has_exact_quartiles" in overall:
            yield [f"{name}, median [Q1, Q3]", *(_quartile_text(one, size) for one in cells)]
    for at, level in enumerate(overall["levels"]):
        yield [f"{overall['name']} = {level['level']}", *(_count_text(one, at) for one in cells)]
    if overall["missing"]:
        yield [
            f"{overall['name']}, missing",
            *("" if one["missing"] is None else f"{one['missing']:,}" for one in cells),
        ]


def _mean_text(variable: Variable, size: float) -> str:
    if variable["mean"] is None or variable["sd"] is None:
        return "withheld"
    return f"{number_text(variable['mean'], size)} ({number_text(variable['sd'], size)})"


def _quartile_text(variable: Variable, size: float) -> str:
    if "quartiles" not in variable:
        ranges = [_range_text(*bounds) for bounds in variable.get("quartile_bounds", ())]
        return f"{ranges[1]} [{ranges[0]}, {ranges[2]}]" if ranges else ""
    is_exact, values = variable["has_exact_quartiles"], variable["quartiles"]
    size = min(size, values[2] - values[0]) or size
    known = {low for low, high in variable.get("quartile_bounds", ()) if low == high}
    low, median, high = (
        f"{value:,.12g}"
        if is_exact or value.is_integer() or value in known
        else number_text(value, min(size, 10 * abs(value)))
        for value in map(float, values)
    )
    return f"{'' if is_exact else '~'}{median} [{low}, {high}]"


def _range_text(low: float | None, high: float | None) -> str:
    if high is None:
        return f"beyond {low:,.7g}"
    return f"{low:,.12g}" if low == high else f"{low:,.7g} to {high:,.7g}"


def _balance(balance: BalanceTable) -> ResultTable:
    rows = []
    for one in balance["terms"]:
        values = (one["smd_unweighted"], one["smd_weighted"])
        rows.append([one["term"], *("withheld" if value is None else f"{value:z.3f}" for value in values)])
    (others, treated), effective = balance["rows"], balance["effective_rows"]
    notes = [
        f"SMD: the mean of the {treated:,} rows with {balance['treatment']} minus that of the other {others:,}, in "
        "unweighted pooled standard deviations.",
        f"Effective sample sizes after weighting: {effective[1]:,.0f} and {effective[0]:,.0f}.",
    ]
    headings = ["term", "SMD before weighting", "SMD after weighting"]
    return ResultTable("Covariate balance", headings, rows, "balance", balance["terms"], notes)


def _count_text(variable: Variable, at: int) -> str:
    if variable["is_withheld"]:
        return ""
    rows = variable["levels"][at]["rows"]
    return _SUPPRESSED if rows is None else f"{rows:,} ({100 * rows / (variable['rows'] or 1):.1f})"


def _survival_summary(found: Findings) -> ResultTable:
    curves = [curve for curve in found["curves"] if "median" in curve]
    rows = [[curve_label(curve), f"{curve['points'][0]['at_risk']:,}", *_median_texts(curve)] for curve in curves]
    records = [
        {"column": one["column"], "level": one["level"], "rows": one["points"][0]["at_risk"], **one["median"]}
        | dict(zip(("time_at_least", "time_at_most"), one.get("median_bounds", ()), strict=False))
        for one in curves
    ]
    headings = ["group", "rows", f"median {found['time'] or 'time'}", "95 % CI", "range from binning"]
    notes = [
        "Interpolated between the points of each curve, and so approximate. Exact times give a median in the range."
    ]
    return ResultTable("Median survival", headings, rows, "median-survival", records, notes)


def _median_texts(curve: Curve) -> tuple[str, str, str]:
    median, end = curve["median"], curve["points"][-1]["time"]
    time, low, high = (
        f"beyond {end:g}" if value is None else number_text(value, value or end)
        for value in (median["time"], median["low"], median["high"])
    )
    bounds = _range_text(*curve["median_bounds"]) if "median_bounds" in curve else ""
    return time, "" if median["low"] is None else f"{low} to {high}", bounds


def _log_rank(found: Findings) -> ResultTable:
    tests = [found["log_rank"]] if "log_rank" in found else []
    rows = [[one["term"], f"{one['chi_squared']:,.2f}", str(one["df"]), p_text(one["p"])] for one in tests]
    return ResultTable("Log-rank test, stratified by site", ["by", "chi-squared", "df", "p"], rows, "log-rank", tests)


def _comparison_tables(compared: Sequence[Comparison], title: str, name: str) -> list[ResultTable]:
    is_ratio = any(own["ratio"] is not None for one in compared for own in one["estimates"])
    estimates = [(one["term"], own) for one in compared for own in one["estimates"]]
    rows = [
        [
            term,
            own.get("name", own["label"]),
            f"{own['rows']:,}",
            *effect_texts(own, is_ratio=is_ratio),
            p_text(own["p"]),
        ]
        for term, own in estimates
    ]
    group = next((one["by"] for one in compared), None) or "site"
    headings = ["term", group, "rows", "ratio" if is_ratio else "coefficient", "95 % CI", "p"]
    tests = [(one["term"], test) for one in compared if (test := one["heterogeneity"])]
    test_rows = [
        [
            *(term, f"{one['q']:,.2f}", str(one["df"]), p_text(one["p"]), f"{100 * one['i_squared']:.0f} %"),
            f"{one['tau_squared']:.3g}",
        ]
        for term, one in tests
    ]
    has_names = any("name" in own for _, own in estimates)
    records = [{"term": term, **own, **({"name": own.get("name")} if has_names else {})} for term, own in estimates]
    return [
        ResultTable(title, headings, rows, name, records),
        ResultTable(
            f"Heterogeneity by {group}",
            ["term", "Q", "df", "p", "I²", "τ²"],
            test_rows,
            f"{name}-heterogeneity",
            [{"term": term, **one} for term, one in tests],
            ["τ² is DerSimonian and Laird's, on the scale of the coefficients."],
        ),
    ]
