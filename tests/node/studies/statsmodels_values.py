"""Writes statsmodels_values.json: statsmodels' fits of the pooled colon trial, with an intercept for each site.

Run it in this folder, in an environment with statsmodels; the values are from 0.15.0.
"""

import json
from pathlib import Path

import numpy as np
import pandas as pd
import statsmodels.api as sm

table = pd.read_csv("../../data/clinical/colon.csv").dropna(subset="nodes")
arms = pd.get_dummies(table["rx"], drop_first=True, dtype=float)
sites = pd.get_dummies(table["site"], dtype=float)


def design(covariate, *more):
    return np.column_stack([arms, table["sex"], table[covariate], arms.mul(table["sex"], axis=0), *more])


fits = {
    "linear": sm.OLS(table["age"].to_numpy(), design("nodes", sites)).fit(),
    "logistic": sm.Logit(table["status"].to_numpy(), design("nodes", sites)).fit(disp=False),
    "poisson": sm.Poisson(table["nodes"].to_numpy(), design("age", sites)).fit(disp=False),
    "cox": sm.PHReg(
        table["time"].to_numpy(), design("nodes"), table["status"], strata=table["site"], ties="efron"
    ).fit(),
}
restrictions = np.random.default_rng(0).integers(-2, 3, (2, 6))
values = {}
for kind, fit in fits.items():
    chosen = np.eye(len(fit.params))[:6]
    found = {name: getattr(fit, name)[:6] for name in ("params", "bse", "tvalues", "pvalues")}
    found |= {"conf_int": fit.conf_int()[:6], "conf_int_90": fit.conf_int(alpha=0.1)[:6]}
    found |= {"cov_params": fit.cov_params()[:6, :6], "nobs": len(table), "restrictions": restrictions}
    for name, matrix in (("interaction", chosen[4:]), ("matrix", restrictions @ chosen)):
        test = fit.wald_test(matrix, scalar=True)
        found[name] = [test.statistic, test.pvalue]
    test = fit.t_test(restrictions[0] @ chosen)
    found["contrast"] = [np.asarray(one).item() for one in (test.effect, test.sd, test.pvalue)]
    values[kind] = {name: np.asarray(one).tolist() for name, one in found.items()}
Path("statsmodels_values.json").write_text(json.dumps(values) + "\n")
