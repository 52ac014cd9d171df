"""`model predict --model` writes the last release's bytes, for every kind of table model and form of output."""

import json
import runpy
from itertools import product
from pathlib import Path

import pytest

from bflnode.fl.data.class_rates import ClassRates
from bflnode.fl.serving import predictions
from bflnode.fl.support import json_text
from tests.fl.models.gam_models import schema_of
from tests.fl.serving.table_files import COLUMNS, write_model, write_table

from .released import LAST_RELEASE, has
from .shared_releases import preloaded_release

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not has(LAST_RELEASE), reason="needs the repository's history")]

RUN_COMMANDS = """
import json, sys
from contextlib import redirect_stdout
from pathlib import Path
from bflnode.node.cli.root import bflnode

folder = Path(sys.argv[1])
for name, words in json.loads((folder.parent / "commands.json").read_text()).items():
    is_file = name.endswith((".csv", ".json"))
    with open(folder / ("log" if is_file else name), "w", encoding="utf-8") as file, redirect_stdout(file):
        bflnode.main([*words, *("-o", str(folder / name)) * is_file], standalone_mode=False)
(folder / "log").unlink()
"""


def commands(folder: Path) -> dict[str, list[str]]:
    """The arguments of each case, by the name of its output."""
    untidy, tidy = write_table(folder / "untidy.csv", 300), write_table(folder / "tidy.csv", 9, is_tidy=True)
    found = {}
    for name, classes in [*product(("linear", "splines", "gam", "trees"), (1, 2, 3)), ("mlp", 2)]:
        about = {"origin": "=north;-1", "unfinished": "round 2 of 8", "class_rates": ClassRates.equal(3)}
        case, schema = f"{name}-{classes}", schema_of(classes, COLUMNS)
        model = write_model(folder / case, name, schema, **(about if classes == 3 else {}))
        options = {2: ["--threshold", "0.3"], 3: ["--class-rates", "class 0=0.7,class 1=0.2,class 2=0.1"]}
        words = ["model", "predict", "--model", str(model), *options.get(classes, ())]
        kept = [*words, str(untidy), "--keep", "=id", "--keep", "age"]
        found |= {f"{case}.csv": kept, f"{case}.json": kept, f"{case}.stdout": [*kept, "--json"], f"{case}.txt": kept}
        found |= {f"{case}-tidy{suffix}": [*words, str(tidy)] for suffix in (".csv", ".json")}
    return found


def test_every_output_has_the_released_bytes(tmp_path, monkeypatch):
    cases, script, old, new = commands(tmp_path), tmp_path / "run.py", tmp_path / "old", tmp_path / "new"
    (tmp_path / "commands.json").write_text(json.dumps(cases))
    script.write_text(RUN_COMMANDS)
    old.mkdir()
    new.mkdir()
    monkeypatch.setattr(predictions, "_BLOCK_ROWS", 64)
    monkeypatch.setattr(json_text, "_BLOCK_VALUES", 50)
    monkeypatch.setattr("sys.argv", [str(script), str(new)])

    preloaded_release(LAST_RELEASE).python(script, old)
    runpy.run_path(str(script))

    assert [name for name in cases if (old / name).read_bytes() != (new / name).read_bytes()] == []
    assert all(text in (new / "gam-1.csv").read_text("utf-8") for text in ("'=1+1", "a;'=b", "'-income", "age 530"))
    assert "notes" not in (new / "gam-2-tidy.csv").read_text("utf-8")
