"""Between training and release, a journal entry has no model id. Released programs expect one."""

from bflnode.node.journal import Journal
from tests.consensus.harness import opened
from tests.node.command_line import read
from tests.node.stored_homes import home_of


def test_a_running_rounds_entry_appears_together_with_its_model(tmp_path):
    harness = opened(architecture="linear/1x1x2/2")
    home = home_of(tmp_path, harness, 0)
    journal, at = Journal(home.rounds), ("--home", home.root)

    def shown_models():
        entries = [read("status", *at)["accuracy"], *read("round", "current", *at)["own"], *read("journal", *at)]
        return [entry["model"] for entry in entries if entry]

    journal.update(harness.slot, training_s=0.1, post_accuracy=0.9)
    assert shown_models() == []
    journal.update(harness.slot, base="ab" * 32, model="cd" * 32)
    assert shown_models() == ["cd" * 32] * 3
