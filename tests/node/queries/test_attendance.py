"""A task expects the network's members, and commands name those that are missing."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.task import Phase
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.state.tables import ABSTENTIONS, PARTICIPANTS, Abstention, participant_key
from bflnode.consensus.state.tree import StateView
from bflnode.node.api.attendance_types import absence_groups
from bflnode.node.cli.console.members import Labels
from bflnode.node.cli.console.waiting_text import awaited_text, missing_text
from bflnode.node.config.account_names import add_names
from bflnode.node.queries.analyses import with_site_names
from bflnode.node.queries.tasks import Roster
from bflnode.node.reports.analysis_files import result_files
from bflnode.node.reports.sections import report_sections
from bflnode.node.tasks.builder import default_minimum, with_network_defaults
from bflnode.node.tasks.task_file import parse_settings
from tests.consensus.deciding import decision, member, new_actor
from tests.consensus.economy.contract_harness import accept, network, ordered, publish
from tests.node.command_line import read, run
from tests.node.dashboard.test_analysis_files import analysis, rows
from tests.node.stored_homes import home_of
from tests.node.tasks.test_sums import table

from .test_tasks import inspector

NAMES = ("north", "east", "south", "west")


def named_home(folder, harness):
    home = home_of(folder, harness)
    add_names(home, {name: account_text(harness.account(actor)) for actor, name in enumerate(NAMES)})
    return home.root


def printed(*arguments):
    return " ".join(run(*arguments).output.split())


@pytest.mark.parametrize(
    ("given", "counts", "expected"),
    [
        ({}, (1, 1, 1), (1, 1)),
        ({}, (3, 3, 3), (3, 3)),
        ({}, (3, 3, 1), (2, 3)),
        ({}, (2, 1, 1), (1, 1)),
        ({}, (4, 4, 2), (2, 4)),
        ({}, (30, 30, 30), (4, 30)),
        ({"min_participants": 1}, (3, 3, 1), (1, 3)),
        ({"participants": 1}, (3, 3, 3), (1, 1)),
        ({"max_participants": 1}, (3, 3, 1), (1, 1)),
        ({"analysis": "describe"}, (3, 3, 1), (3, 3)),
        ({"analysis": "describe"}, (9, 9, 7), (7, 9)),
        ({"secure_aggregation": True}, (9, 9, 7), (5, 9)),
    ],
)
def test_a_task_waits_for_all_sites_but_idle_ones_do_not_block_it(given, counts, expected):
    counts = dict(zip(("members", "sites", "active_sites"), counts, strict=True))
    found = with_network_defaults(parse_settings(table(given)), counts)
    assert (found.min_participants or default_minimum(found.participants), found.participants) == expected


def test_a_waiting_task_names_the_awaited_members_and_changes_no_default(tmp_path):
    harness = network()
    harness.registers = False
    harness.block(decision(harness, member(harness, new_actor(harness), 10)))
    publish(harness)
    accept(harness, 0, 1, 2, 3)
    harness.block(harness.register(0, task=harness.task_id))

    assert Roster(harness.tree, harness.genesis, {}).counts() == {"members": 5, "sites": 5, "active_sites": 5}
    shown = printed("task", "show", "1", "--home", named_home(tmp_path, harness))
    assert "The task waits for 2 more sites: 1 of 3 has registered" in shown
    assert "not registered yet east, site4, south, west" in shown
    waiting, label = read("task", "show", "1", "--home", named_home(tmp_path / "again", harness)), Labels({})
    assert awaited_text(waiting, label).startswith("any 2 of ")
    own = account_text(harness.account(1))
    assert awaited_text(waiting, label, own) == f"any 1 of {missing_text(waiting, label, own)}"
    assert awaited_text(waiting | {"clients": 2}, label, own) == ""

    east, state = harness.account(1), StateView(harness.tree)
    ABSTENTIONS.put(state, participant_key(harness.task_id, east), Abstention(east))
    found = Roster(state, harness.genesis, {}).attendance(harness.task)
    assert (found["declined"], len(found["awaited"])) == ([account_text(east)], 3)


def test_a_member_that_skipped_a_task_is_named_and_expected_again(tmp_path):
    harness = ordered(clients=(0, 1, 2), rounds=1)
    harness.play_round()
    home = named_home(tmp_path, harness)
    dry_run = ("task", "publish", "--name", "next", "--set", "architecture=mlp/1x8x8/2", "--dry-run", "--home", home)

    assert "took no part west" in printed("task", "show", "1", "--home", home)
    assert read(*dry_run)["participants"] == [3, 4, 20]
    assert "waits for 4 of 4 members; after 10.0 min it starts with 3." in printed(*dry_run)


def test_a_member_whose_updates_were_all_excluded_took_part():
    harness = ordered(clients=(0, 1, 2), rounds=2)
    harness.play_round()
    state, key = StateView(harness.tree), participant_key(harness.task_id, harness.account(1))
    PARTICIPANTS.put(state, key, replace(PARTICIPANTS.get(state, key), included=0))
    assert absence_groups(Roster(state, harness.genesis, {}).attendance(harness.task)) == {
        "took no part": [account_text(harness.account(3))],
        "had no update accepted": [account_text(harness.account(1))],
    }


@pytest.mark.parametrize(("rounds", "phrase"), [(3, "had no round yet"), (2, "took no part")])
def test_a_site_that_approved_late_has_had_no_update_refused(rounds, phrase):
    def groups():
        return absence_groups(Roster(harness.tree, harness.genesis, {}).attendance(harness.task))

    harness = ordered(clients=(0, 1, 2), rounds=rounds)
    harness.play_round()
    harness.play_to(Phase.REVEAL)
    harness.block(harness.register(3, task=harness.task_id))
    assert groups() == {"had no round yet": [account_text(harness.account(3))]}
    harness.play_round()
    assert groups() == {phrase: [account_text(harness.account(3))]}


def test_founders_without_data_and_later_members_are_not_missed():
    harness = ordered(clients=(0, 1, 2), rounds=1)
    harness.play_round()
    roster = Roster(harness.tree, harness.genesis, {harness.account(2): 0, harness.account(3): 0})
    assert roster.counts() == {"members": 4, "sites": 3, "active_sites": 3}
    harness.block(decision(harness, member(harness, new_actor(harness), 10)))
    assert replace(roster, state=harness.tree).attendance(harness.task)["absent"] == []


@pytest.mark.slow
def test_estimates_have_their_sites_names_and_keep_their_labels(tmp_path):
    harness = network()
    named = new_actor(harness)
    harness.block(decision(harness, member(harness, named)))
    cohort = [account_text(harness.account(actor)) for actor in (0, named, 1, 2)]
    with inspector(tmp_path, harness) as asked:
        found = with_site_names(asked, {**analysis("centres"), "cohort": cohort})

    shown = next(one for one in report_sections(found)[0].tables if one.name == "sites")
    assert [row[1] for row in shown.rows[:2]] == ["site 1", "site4"]
    files = result_files(found)
    records = rows(next(content for name, content in files.items() if name.endswith("sites.csv")))
    assert [(one["label"], one["name"]) for one in records[:2]] == [("site 1", ""), ("site 2", "site4")]
    assert any(b">site4<" in content for content in files.values())
