"""A task file says how long its task waits, and for how many participants."""

from pathlib import Path

import pytest

from bflnode.consensus.chain.transaction import TaskPublish
from bflnode.node.config.toml_file import TomlFileError
from bflnode.node.tasks.publish import build_draft, waiting_text
from tests.node.tasks.task_files import read_order


def published(folder: Path, settings: str = "") -> TaskPublish:
    (folder / "task.toml").write_text(f'name = "t"\narchitecture = "mlp/1x2x2/2"\nreward = 1\n{settings}')
    return build_draft(read_order(folder / "task.toml"), folder).body


def test_settings_reach_the_chain_and_the_plan(tmp_path: Path) -> None:
    plain, patient = published(tmp_path), published(tmp_path, "min_participants = 5\ntimes.approval = 259200")
    assert (plain.specification.clients_min, plain.terms.approval_ms) == (4, 0)
    assert (patient.specification.clients_min, patient.terms.approval_ms) == (5, 259_200_000)
    assert "cancelled after 7.0 days" in waiting_text(plain)
    assert "cancelled after 3.0 days" in waiting_text(patient)


@pytest.mark.parametrize(
    ("settings", "fault"), [("min_participants = 6", "above participants"), ("times.approval = 7", "at least as long")]
)
def test_contradictory_settings_are_refused(tmp_path: Path, settings: str, fault: str) -> None:
    with pytest.raises(TomlFileError, match=fault):
        published(tmp_path, settings)
