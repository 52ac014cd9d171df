"""A killed import leaves no unpacked copy of a table."""

import gzip
import os
import signal
import subprocess
import sys
import zipfile

import pytest

from bflnode.fl.support.anonymous_file import anonymous_file

KILLED_WHILE_PARSING = """
import os, signal, sys
from pathlib import Path
from bflnode.fl.images import label_table, listing
from bflnode.fl.tables.readers import reading

def kill(path, *_):
    assert b"SECRET" in path.read_bytes()
    os.kill(os.getpid(), signal.SIGKILL)

reading.parquet_columns = label_table.read_table = kill
path = Path(sys.argv[1])
(listing.list_images if path.suffix == ".zip" else reading.read_table)(path)
"""


def test_a_child_process_reads_the_file_and_nothing_remains(tmp_path):
    with anonymous_file(tmp_path / "table.csv") as path:
        path.write_text("SECRET")
        assert subprocess.check_output(["cat", path]) == b"SECRET"
    assert not path.exists()


@pytest.mark.slow
@pytest.mark.parametrize("name", ["table.parquet.gz", "images.zip"])
def test_a_killed_import_leaves_no_unpacked_table(tmp_path, name):
    (tmp_path / "table.parquet.gz").write_bytes(gzip.compress(b"PAR1\x15\x00SECRET\0PAR1"))
    with zipfile.ZipFile(tmp_path / "images.zip", "w") as archive:
        archive.writestr("1.png", b"")
        archive.writestr("labels.csv", "image,label,patient\n1.png,ill,SECRET\n")
    (scratch := tmp_path / "tmp").mkdir()
    command = [sys.executable, "-c", KILLED_WHILE_PARSING, tmp_path / name]
    assert subprocess.run(command, env=os.environ | {"TMPDIR": str(scratch)}, check=False).returncode == -signal.SIGKILL
    assert [path for path in scratch.rglob("*") if path.is_file()] == []
