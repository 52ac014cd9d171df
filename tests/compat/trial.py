"""Makes the "trial" archive: the folder that `testnet run --sites` leaves, and the models that one site has exported.

`freeze.py` runs this with the packages and tests of the version to be frozen. South codes its wards differently, and
has a column mapping. Many patients share each of the `WARD_CODES`. From format 10 on, the mapping also has a
`RARE_WARD`, which a global model's file must omit.

`sites/` has the sources, `results/` south's exported models, and `released.json` the release's JSON output for south's
stopped home and for `testnet report`.
"""

import json
import sys
from pathlib import Path

from tests.compat.invited import output
from tests.compat.skewed import KINDS
from tests.compat.studies import do, patients, save_table
from tests.node.command_line import read

SITES, ROWS = ("north", "south"), 200

WARD_CODES = {"cardiology": "K1", "surgery": "K2", "other": "K3"}

RARE_WARD = "annex"
"""Two patients have it."""

PREDICT = "model predict FOLDER/sites/south.csv --which"

COMMANDS = (
    *("status", "chain head", "journal", "data list", "data policy shard", "task show 0", "rounds", "reward audit"),
    *("model list --scores", "model eval"),
    *(f"{PREDICT} {kind}" for kind in KINDS),
)


def save_sources(folder: Path) -> None:
    """Write each site's synthetic table, and south's column mapping."""
    folder.mkdir()
    for seed, site in enumerate(SITES):
        columns = patients(seed, ROWS)
        if site == "south":
            columns["ward"] = [WARD_CODES[ward] for ward in columns["ward"]]
            columns["ward"][:2] = RARE_WARD, RARE_WARD
        save_table(folder / f"{site}.csv", patient=[f"{site}-{row}" for row in range(ROWS)], **columns)
    codes = (*WARD_CODES.items(), ("other", RARE_WARD))
    (folder / "south.toml").write_text("".join(f'value.ward.{code} = "{ward}"\n' for ward, code in codes))


def main(folder: Path) -> None:
    """Make the archive's contents in a new folder."""
    save_sources(sources := folder.with_name("sites"))
    do("testnet", "run", "--sites", sources, "--outcome", "state", "--unit", "patient", "--rounds", 3, "--keep", folder)
    sources.rename(folder / "sites")
    (folder / "results").mkdir()
    for kind in KINDS:
        output(folder, "south", f"model export --which {kind} -o FOLDER/results/{kind}.safetensors")
    recorded = {
        "south": {line: output(folder, "south", line) for line in COMMANDS},
        "report": read("testnet", "report", folder),
    }
    (folder / "released.json").write_text(json.dumps(recorded).replace(str(folder), "FOLDER"))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
