"""The reasons for which a survival curve is absent, ends early or lacks a report time. States hold their numbers."""

from enum import IntEnum


class Gap(IntEnum):
    """`cautions.gap_notes` has the text of each reason."""

    NONE = 0
    FEW_EVENTS = 1
    WITHHELD = 2
    FEW_AT_RISK = 3
    BINNING = 4
    FEW_POINTS = 5
    FEW_NEW_EVENTS = 6
    MANY_TIMES = 7
    MAIN_STUDY = 8
