"""The results of an analysis or a plan, with the names that statsmodels uses."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any

from bflnode.fl.analyses.notes import Note
from bflnode.fl.analyses.regressions import inference
from bflnode.fl.analyses.regressions.inference import Estimate, InferenceError
from bflnode.fl.analyses.results import INTERCEPT, Findings, JointTest, add_notes, analysis_label, combined
from bflnode.node.config.home import expanded
from bflnode.node.reports import analysis_plots
from bflnode.node.reports.analysis_export import export_tables
from bflnode.node.reports.analysis_files import result_files, write_files
from bflnode.node.reports.analysis_plots import Figure
from bflnode.node.reports.analysis_tables import RATIOS, title
from bflnode.node.reports.cautions import notes_of
from bflnode.node.reports.naming import members
from bflnode.node.reports.sections import report_sections
from bflnode.node.reports.summary import Summary
from bflnode.node.support.formatting import printable
from bflnode.node.support.result_table import ResultTable

from .errors import AnalysisFailed, StudyError, translated

if TYPE_CHECKING:
    from pandas import DataFrame, Series

_ESTIMATE_KEYS = ("coef", "se", "coef_low", "coef_high", "p")
_RATIO_KEYS = ("ratio", "ratio_low", "ratio_high")


@dataclass(frozen=True, slots=True)
class WaldTest:
    """A joint test. With `df_denom`, as in least squares, `statistic` is F; otherwise it is chi-squared."""

    statistic: float
    pvalue: float
    df_num: int
    df_denom: float | None


class Results:
    """The results of one analysis, or of several: `results["adjusted"]` then selects one.

    Nothing here contacts the node or costs a round.

    Attributes:
        findings: all figures, as in `task result --json`.
        name: the name of the task, or the label of the selected analysis.
    """

    def __init__(self, findings: Findings, name: str) -> None:
        self.findings, self.name = findings, name

    # Several analyses

    def keys(self) -> list[str]:
        """The names of the analyses, including failed ones; for the subgroups of one analysis, their levels."""
        return list(self._groups())

    def __iter__(self) -> Iterator[str]:
        return iter(self.keys())

    def __contains__(self, key: object) -> bool:
        return key in self.keys()

    def __getitem__(self, key: str | tuple[str, str]) -> "Results":
        """An analysis by its name, or a subgroup by name and level. Raises `AnalysisFailed` if it has no result."""
        groups = self._groups()
        if isinstance(key, tuple) and len(key) == 2:
            return self[key[0]][key[1]]
        if key not in groups:
            raise KeyError(f"{self.name} has no analysis {key!r}: choose from {', '.join(groups)}")
        each = groups[str(key)]
        if each[0] is self.findings:
            return self
        if each[0]["by"] is None or isinstance(self, _Subgroups):
            selected = Results(each[0], analysis_label(each[0]["name"], each[0]["by"], each[0]["level"]))
        else:
            found = combined(each, successful_rounds=max(one["rounds"] + one["stages"] for one in each))
            found["subgroups"] = [one for one in self.findings.get("subgroups", ()) if one["analysis"] == key]
            add_notes(found, (one for one in notes_of(self.findings) if key in one["subjects"]))
            selected = _Subgroups(found, str(key))
        require_success(selected.findings, selected.name)
        return selected

    def _groups(self) -> dict[str, list[Findings]]:
        groups: dict[str, list[Findings]] = {}
        for _, one in members(self.findings):
            groups.setdefault(self._key(one), []).append(one)
        return groups

    def _key(self, found: Findings) -> str:
        return found.get("name") or found["analysis"]

    @property
    def failures(self) -> dict[str, str]:
        """The cause of each failed analysis, by its label."""
        return {label: one["message"] for label, one in members(self.findings) if one["status"] == "failed"}

    @property
    def cautions(self) -> dict[str, list[Note]]:
        """The notes that qualify estimates, intervals or tests, by the heading of their section in `summary()`."""
        return {
            section.heading: [one for one in section.notes if one["severity"] == "caution"]
            for section in report_sections(self.findings)
            if section.cautions
        }

    @property
    def rounds(self) -> int:
        """The successful rounds, without the stages of disclosure checks."""
        return self.findings.get("rounds", 0)

    @property
    def stages(self) -> int:
        """The stages of disclosure checks, which the chain runs and pays like rounds."""
        return self.findings.get("stages", 0)

    # One analysis

    @property
    def nobs(self) -> int:
        """The rows used, over all sites. With an epsilon, a noisy count of persons."""
        return self._single["rows_used"]

    @property
    def metrics(self) -> dict[str, float]:
        """Such as `log_likelihood`, `concordance` or `r_squared`."""
        return dict(self._single["metrics"])

    @property
    def params(self) -> "Series":
        """The coefficients, in the columns' units. Site intercepts stay at the sites."""
        return self._series("coef")

    @property
    def bse(self) -> "Series":
        """The standard errors."""
        return self._series("se")

    @property
    def tvalues(self) -> "Series":
        """The Wald statistics, t or z."""
        return self.params / self.bse

    @property
    def pvalues(self) -> "Series":
        """The two-sided p-values."""
        return self._series("p")

    def conf_int(self, alpha: float = 0.05) -> "DataFrame":
        """The coefficients' intervals with confidence 1 - `alpha`, in the columns 0 and 1."""
        model, params = self._model, self.params
        margins = (
            inference.interval_quantile(model, alpha, one.get("df")) * one["se"] for one in model["coefficients"]
        )
        pairs = zip(params, margins, strict=True)
        return _frame([[one - margin, one + margin] for one, margin in pairs], params.index, (0, 1))

    def cov_params(self) -> "DataFrame":
        """The covariance matrix of the coefficients."""
        return _frame(self._with_covariance["covariance"], self.params.index, self.params.index)

    def wald_test(self, *hypotheses: Any) -> WaldTest:
        """The joint test that all hypotheses hold.

        Args:
            hypotheses: each is the name of a term ("arm:sex") or a coefficient, whose coefficients are 0; a contrast
                that is 0, as a dictionary of weights; or a restriction matrix with a column for each of `params`.
        """
        found = self._with_covariance
        if all(isinstance(one, str) for one in hypotheses):
            test = inference.wald_test(found, *hypotheses)
        else:
            test = inference.restriction_test(found, [row for one in hypotheses for row in self._restrictions(one)])
        freedom = test.get("denominator_df", found["metrics"].get("degrees_of_freedom"))
        return WaldTest(test["chi_squared"] / (1 if freedom is None else test["df"]), test["p"], test["df"], freedom)

    def wald_test_terms(self) -> "DataFrame":
        """The joint test of each term of the formula."""
        terms = [one["term"] for one in self._with_covariance["term_groups"] if one["term"] != INTERCEPT]
        rows = [[test.statistic, test.pvalue, test.df_num] for test in map(self.wald_test, terms)]
        return _frame(rows, terms, ("statistic", "pvalue", "df_constraint"))

    def contrast(self, weights: Mapping[str, float]) -> "Series":
        """A weighted sum of coefficients, with its standard error, 95 % interval, p-value and ratio."""
        estimates = self._estimates({0: inference.contrast(self._with_covariance, dict(weights))})
        return estimates.iloc[0].rename(None)

    def with_reference(self, column: str, level: str) -> "DataFrame":
        """The effects of a categorical column's other levels against `level`."""
        return self._estimates(inference.with_reference(self._with_covariance, column, level))

    def spline_curve(self, column: str, values: Iterable[float], reference: float) -> "DataFrame":
        """The effect of each value of a column against `reference`, from its spline."""
        points = [float(value) for value in dict.fromkeys(values)]
        curve = inference.spline_curve(self._with_covariance, column, points, reference)
        return self._estimates(dict(zip(points, curve, strict=True)))

    def hazards_test(self) -> "DataFrame":
        """A Cox model's tests of proportional hazards for each term and for all, as R's `cox.zph` against log time."""
        tests: list[JointTest] = self._model.get("hazards_tests", [])
        if not tests:
            raise InferenceError(
                f"{self.name} has no test of proportional hazards: it needs a Cox model without `hazard_cuts`, "
                "imputations or sampling weights, and no event at time 0; see the notes in summary()"
            )
        rows = [[one["chi_squared"], one["p"], one["df"]] for one in tests]
        return _frame(rows, [one["term"] for one in tests], ("statistic", "pvalue", "df_constraint"))

    # Tables, figures and files

    def summary(self) -> Summary:
        """The tables and notes of all analyses."""
        return Summary(self.findings)

    @property
    def tables(self) -> dict[str, ResultTable]:
        """All tables, by the names of their CSV files."""
        return export_tables(self.findings)

    def table_one(self) -> ResultTable:
        """The baseline characteristics by group, from an exact `describe` with `by`."""
        found = {stem: table for stem, table in self.tables.items() if table.name == "table1"}
        if not found:
            raise StudyError(f'{self.name} has no Table 1: it needs describe(..., by="COLUMN") without an epsilon')
        if len(found) > 1:
            raise StudyError(f"{self.name} has {len(found)} such tables: select an analysis, such as {self._example}")
        return next(iter(found.values()))

    def figures(self, terms: Sequence[str] = ()) -> dict[str, Figure]:
        """All figures, by the names of their SVG files. `terms` chooses the rows of forest plots."""
        with translated():
            return analysis_plots.figures(self.findings, terms)

    def plot(self, kind: str, subject: str | None = None, *, terms: Sequence[str] = ()) -> Figure:
        """One figure, such as `plot("forest")`, `plot("survival", "arm")` or `plot("spline", "age")`.

        Args:
            kind: "forest", "subgroups", "sites", "survival", "spline", "calibration" or "histogram".
            subject: its column or coefficient; needed if there are several. "" selects the curve of all rows.
            terms: the rows of a forest plot: terms, columns or coefficients.
        """
        figures = list(self.figures(terms).values())
        chosen = [one for one in figures if one.kind == kind and subject in (None, one.subject)]
        if len(chosen) == 1:
            return chosen[0]
        if len({one.analysis for one in chosen}) > 1:
            raise StudyError(f"several analyses have such a figure: select one, such as {self._example}")
        with_subjects = {one.kind for one in figures if one.subject}
        calls = dict.fromkeys(
            f"plot({one.kind!r}, {one.subject!r})" if one.kind in with_subjects else f"plot({one.kind!r})"
            for one in chosen or figures
        )
        advice = f"choose from {', '.join(calls)}" if calls else "it has none at all"
        raise StudyError(f"{self.name} has {'several such figures' if chosen else 'no such figure'}: {advice}")

    def save(
        self, folder: str | PathLike[str], *, figures: bool = True, terms: Sequence[str] = (), force: bool = False
    ) -> list[Path]:
        """Write all tables as CSV and all figures as SVG, as `task result --csv --figures` does.

        Raises:
            FileExistsError: a file exists with other content, and `force` is false. Nothing was written.
        """
        with translated():
            files = result_files(self.findings, figures=figures, terms=terms)
        return write_files(expanded(Path(folder)), files, force=force)

    def __repr__(self) -> str:
        content = ", ".join(self.keys()) if self.findings.get("analyses") else title(self.findings)
        return f"<Results of {self.name}: {content}>"

    @property
    def _example(self) -> str:
        return f"results[{self.keys()[0]!r}]"

    @property
    def _single(self) -> Findings:
        if self.findings.get("analyses"):
            choices = ", ".join(self.keys())
            raise StudyError(f"{self.name} has several results ({choices}): select one, such as {self._example}")
        return self.findings

    @property
    def _model(self) -> Findings:
        if not self._single["coefficients"]:
            raise InferenceError(f"{self.name} is not a regression, and has no coefficients: see summary()")
        return self.findings

    @property
    def _with_covariance(self) -> Findings:
        if not self._model.get("covariance"):
            raise InferenceError(f"{self.name} has no covariance matrix: that needs a chain with edition 5 or later")
        return self.findings

    def _series(self, key: str) -> "Series":
        terms: Sequence[Mapping[str, Any]] = self._model["coefficients"]
        return _frame([[one[key]] for one in terms], [one["term"] for one in terms], [key])[key].rename(None)

    def _estimates(self, estimates: Mapping[Any, Estimate]) -> "DataFrame":
        keys = (*_ESTIMATE_KEYS, *(_RATIO_KEYS if self.findings["analysis"] in RATIOS else ()))
        records: list[Mapping[str, Any]] = list(estimates.values())
        return _frame([[one[key] for key in keys] for one in records], estimates, keys)

    def _restrictions(self, hypothesis: Any) -> list[Mapping[str, float]]:
        if isinstance(hypothesis, str):
            return [{name: 1.0} for name in inference.coefficient_names(self.findings, hypothesis)]
        if hasattr(hypothesis, "iterrows"):
            return [dict(row) for _, row in hypothesis.iterrows()]
        if hasattr(hypothesis, "keys"):
            return [dict(hypothesis)]
        rows, names = hypothesis.tolist() if hasattr(hypothesis, "tolist") else hypothesis, self.params.index
        if _is_numbers(rows, len(names)):
            return [dict(zip(names, rows, strict=True))]
        if not isinstance(rows, list | tuple) or not rows:
            raise InferenceError(
                f"a hypothesis is a term, a dictionary of weights, or a matrix whose rows have {len(names)} numbers, "
                "in the order of params: correct it"
            )
        return [restriction for row in rows for restriction in self._restrictions(row)]


class _Subgroups(Results):
    """The repetitions of one analysis for the levels of `by`."""

    def _key(self, found: Findings) -> str:
        return str(found["level"])


def _frame(rows: Sequence[Sequence[float | None]], index: Iterable[Any], columns: Iterable[Any]) -> "DataFrame":
    """Numbers by label, with NaN for None. Labels come from the task's requester."""
    from pandas import DataFrame  # takes a third of a second, which only these results need

    labels = ([printable(one) if isinstance(one, str) else one for one in axis] for axis in (index, columns))
    return DataFrame(rows, *labels, dtype=float)


def _is_numbers(row: object, count: int) -> bool:
    return isinstance(row, list | tuple) and len(row) == count and all(isinstance(one, int | float) for one in row)


def require_success(found: Findings, name: str) -> None:
    """Raise `AnalysisFailed` with every cause if there is no result at all."""
    if found["status"] == "failed":
        causes = [f"\n  {label}: {one['message']}" for label, one in members(found) if label and one["message"]]
        raise AnalysisFailed(f"analysis {name} failed: {found['message']}{''.join(causes)}", found["failure"])
