"""Runs a notebook's cells without Jupyter. As a program, it runs the colon trial's in the current folder.

python notebook.py NOTEBOOK publish    up to the publication, and then gives up waiting for the sites
python notebook.py NOTEBOOK all
"""

import ast
import json
import linecache
import sys
import time
from pathlib import Path


def cells(notebook: Path) -> list[str]:
    content = json.loads(notebook.read_text(encoding="utf-8"))
    return ["".join(cell["source"]) for cell in content["cells"] if cell["cell_type"] == "code"]


def run_cell(source: str, names: dict) -> str:
    """Execute a cell, and return what Jupyter would display for its last expression."""
    body, file = ast.parse(source).body, f"/cell/{hash(source)}.py"
    linecache.cache[file] = (len(source), None, source.splitlines(keepends=True), file)  # as IPython does
    last = body.pop().value if isinstance(body[-1], ast.Expr) else ast.parse("None", mode="eval").body
    exec(compile(ast.Module(body, []), file, "exec"), names)  # noqa: S102 - the project's own notebook
    value = eval(compile(ast.Expression(last), file, "eval"), names)
    rich = getattr(value, "_repr_svg_", None) or getattr(value, "_repr_html_", None)
    return rich() if rich else repr(value)


def main(notebook: Path, part: str) -> None:
    names = {}
    for source in cells(notebook):
        if part == "publish" and ".wait()" in source:
            while names["task"].status == "proposed":
                time.sleep(0.1)
            try:
                names["task"].wait(timeout=0)
            except TimeoutError as error:
                print(error)
            break
        print(run_cell(source, names))
    assert "torch" not in sys.modules


if __name__ == "__main__":
    sys.stderr = sys.stdout
    main(Path(sys.argv[1]), sys.argv[2])
