"""Retired names of `bflnode.fl.sums.analyses.engine`."""

from typing import TypeAlias

from bflnode.fl.sums.analyses.description import Description
from bflnode.fl.sums.analyses.evaluation import ModelEvaluation
from bflnode.fl.sums.analyses.regression import Regression

Analysis: TypeAlias = Description | Regression | ModelEvaluation
