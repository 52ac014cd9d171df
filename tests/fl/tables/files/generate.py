"""Write the synthetic files in this folder. Needs pandas, without which pyreadstat can read but not write."""

import datetime
from pathlib import Path

import pandas as pd
import pyreadstat

if __name__ == "__main__":
    folder = Path(__file__).parent
    frame = pd.DataFrame(
        {
            "town": ["Köln", "Bonn", "Bonn", ""],
            "age": [34.0, 999.0, 71.5, None],
            "sex": [1, 2, 2, 1],
            "pain": [0, 4, 10, 7],
            "day": [datetime.date(1970, 1, 2), datetime.date(1959, 12, 31), datetime.date(2024, 1, 31), None],
            "y": [0, 1, 1, 0],
        }
    )
    labels = {"sex": {1: "male", 2: "female"}, "pain": {0: "no pain", 10: "worst"}, "y": {0: "well", 1: "sick"}}
    ranges = {"age": [{"lo": 900, "hi": 999}]}
    pyreadstat.write_sav(frame, folder / "a.sav", variable_value_labels=labels, missing_ranges=ranges)
    pyreadstat.write_xport(frame, folder / "a.xpt")
    frame["age"] = [34.0, "a", 71.5, None]
    pyreadstat.write_dta(frame, folder / "a.dta", variable_value_labels=labels, missing_user_values={"age": ["a"]})
