"""Generates the untidy tables on which analyses and trees are compared with their reference implementations."""

import numpy as np

LOAD_LIMIT, ASSAY_LIMIT = 20.0, 1.2
MAIN_STUDY_MONTHS = 24.0


def untidy_table(seed, rows=1200, sites=4):
    """Columns by name. A missing number is NaN and a missing level is "". The treatment `arm` has no effect.

    | column | untidiness |
    |---|---|
    | site | unequal sizes; the last site is a registry of older controls |
    | age, visits | whole numbers with many ties |
    | load | 30 to 70 % at the detection limit, the rest over four orders of magnitude |
    | assay | one decimal, with a detection limit |
    | titre | five orders of magnitude; the risk changes between 2 and 20 |
    | stage | IV is rare, and the first site has never seen it |
    | regimen | the arms share no level |
    | smoker | yes in 8 % |
    | marker | missing in most outpatients; given the marker, `setting` has no effect |
    | albumin | missing more often in the old |
    | ferritin | missing in 3 %, and those rows have a high risk |
    | ward | a missing level |
    | weight | near 1, 1e6 or 1e-9, by seed |
    | months, died | tied; most follow-up ends with the main study; deaths are even, early or late, by seed |
    | entry_age, exit_age | times that differ only by rounding |
    | score, ill, visits | a numeric, a binary and a count outcome |
    """
    draw = np.random.RandomState(seed)  # its streams are frozen, so stored reference results stay valid
    site = draw.choice(sites, rows, p=draw.dirichlet(np.full(sites, 20)))
    is_registry = site == sites - 1
    age = np.round(draw.normal(58, 10, rows) + 9 * is_registry)
    is_treated = ~is_registry & (draw.rand(rows) < 0.55 - 0.005 * (age - 58))
    is_outpatient, is_smoker, lacks_ferritin = (draw.rand(rows) < share for share in (0.3, 0.08, 0.03))
    marker = np.round(draw.normal(8, 1, rows) - 1.5 * is_outpatient, 2)
    albumin = np.round(draw.normal(3.5, 0.5, rows) - 0.01 * (age - 60), 1)
    titre = np.round(10 ** np.where(draw.rand(rows) < 0.6, draw.uniform(0, 1.4, rows), draw.uniform(1.4, 5, rows)), 1)
    stage = draw.choice(["I", "II", "III", "IV"], rows, p=[0.45, 0.3, 0.21, 0.04])
    is_undetected = draw.rand(rows) < (0.7, 0.3)[seed % 2]
    risk = 0.04 * (age - 60) + 0.3 * (marker - 7.5) - 0.4 * (albumin - 3.5)
    logit = risk - 2.2 + 2 * (titre > 6) + 2 * is_smoker + 2.5 * lacks_ferritin
    months, died = _follow_up(draw, risk, ("even", "early", "late")[seed % 3])
    entry_age = age + draw.randint(0, 12, rows) / 12
    return {
        "site": site,
        "arm": np.where(is_treated, "drug", "control"),
        "age": age,
        "load": np.where(is_undetected, LOAD_LIMIT, np.round(10 ** draw.uniform(2, 6, rows))),
        "assay": np.maximum(ASSAY_LIMIT, np.round(draw.lognormal(0, 1.2, rows), 1)),
        "titre": titre,
        "stage": np.where((site == 0) & (stage == "IV"), "III", stage),
        "regimen": np.where(is_treated, "A", draw.choice(["B", "C"], rows)),
        "smoker": np.where(is_smoker, "yes", "no"),
        "setting": np.where(is_outpatient, "outpatient", "inpatient"),
        "marker": np.where(draw.rand(rows) < np.where(is_outpatient, 0.9, 0.1), np.nan, marker),
        "albumin": np.where(draw.rand(rows) < np.where(age > 65, 0.35, 0.1), np.nan, albumin),
        "ferritin": np.where(lacks_ferritin, np.nan, np.round(draw.normal(150, 30, rows))),
        "ward": draw.choice(["east", "west", ""], rows, p=[0.5, 0.4, 0.1]),
        "weight": np.round(draw.uniform(0.5, 3, rows), 2) * (1, 1e6, 1e-9)[seed // 2 % 3],
        "months": months,
        "died": died * 1.0,
        "entry_age": entry_age,
        "exit_age": entry_age + months / 12,
        "score": np.round(marker - albumin + 0.03 * age + draw.normal(0, 1, rows), 2),
        "ill": (draw.logistic(size=rows) < logit) * 1.0,
        "visits": draw.poisson(np.exp(0.5 * risk + draw.normal(0, 0.3, sites)[site])) * 1.0,
    }


def _follow_up(draw, risk, pattern):
    """Months to one decimal, and deaths. A tenth of the patients are followed beyond the main study."""
    rows = len(risk)
    waiting = draw.exponential(np.exp(-risk))
    death = {
        "even": 30 * waiting,
        "early": np.where(waiting < 1, 0.8 * waiting, np.inf),
        "late": 33 * waiting ** (1 / 6),
    }[pattern]
    closing = np.where(draw.rand(rows) < 0.1, draw.uniform(40, 60, rows), MAIN_STUDY_MONTHS)
    censoring = np.minimum(closing, draw.exponential(400, rows))
    return np.ceil(10 * np.minimum(death, censoring)) / 10, death <= censoring
