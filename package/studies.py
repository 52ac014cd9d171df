"""Public API for notebooks: testnets, training, and statistical analyses in the style of statsmodels.

    from bflnode.studies import connect

    study = connect("~/.bflnode").study("trial", "dictionary.toml")
    fit = study.cox("Surv(days, status == dead) ~ arm * sex + age").wait()
    fit.summary(), fit.params, fit.conf_int(), fit.wald_test("arm:sex")

It does not import PyTorch, and imports pandas only for a result that needs it. See docs/reference/python-api.md.
"""

from typing import TYPE_CHECKING

from bflnode.fl.analyses.regressions.inference import InferenceError
from bflnode.node.api.errors import UnreachableError
from bflnode.node.reports.analysis_plots import Figure
from bflnode.node.reports.summary import Summary
from bflnode.node.studies.errors import AnalysisFailed, PublicationError, SettingsError, StudyError
from bflnode.node.studies.publication import Quote
from bflnode.node.studies.results import Results, WaldTest
from bflnode.node.studies.study import Node, Plan, Study, connect
from bflnode.node.studies.task import AnalysisTask
from bflnode.node.studies.testnet import Testnet, start_testnet
from bflnode.node.studies.training import TrainingResults, TrainingTask
from bflnode.node.support.result_table import ResultTable

__all__ = [
    "AnalysisFailed",
    "AnalysisTask",
    "Figure",
    "Frame",
    "InferenceError",
    "Node",
    "Plan",
    "PublicationError",
    "Quote",
    "ResultTable",
    "Results",
    "Series",
    "SettingsError",
    "Study",
    "StudyError",
    "Summary",
    "Testnet",
    "TrainingResults",
    "TrainingTask",
    "UnreachableError",
    "WaldTest",
    "connect",
    "start_testnet",
]

if TYPE_CHECKING:
    from pandas import DataFrame as Frame
    from pandas import Series
else:

    def __getattr__(name: str) -> type:
        """`Series` and `Frame` are pandas' `Series` and `DataFrame`."""
        if name not in ("Frame", "Series"):
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        import pandas

        return pandas.Series if name == "Series" else pandas.DataFrame
