"""The spent budget is never understated: after a lost ledger, under a new privacy unit, or without noise."""

import pytest

from bflnode.node.privacy import gate
from bflnode.node.privacy.accounting.recovery import recover
from bflnode.node.privacy.budget_text import budget_text

from .sites import Site, patients


def test_a_restore_charges_each_draw_of_a_count_once_even_if_the_numbers_are_equal(tmp_path, monkeypatch):
    monkeypatch.setattr(gate, "noisy_count", lambda *_: 160)
    site = Site(tmp_path)
    backup = site.home.privacy_ledger.read_bytes()
    site.register(0)  # with the count of the member file
    for name in ("march", "april"):
        site.command("data", "add", name, patients(tmp_path, name))
        site.register(site.publish(), name)
    agreed = site.budget()["agreed_epsilon"]
    for ledger in (backup, b""):
        site.home.privacy_ledger.write_bytes(ledger)
        assert site.budget()["agreed_epsilon"] == pytest.approx(agreed)
        recover(site.gate.store, site.context)
        assert site.budget()["agreed_epsilon"] == pytest.approx(agreed)


@pytest.mark.parametrize(("visits", "name"), [(1, "visits"), (4, "visits"), (4, "renamed")])
def test_an_epsilon_per_row_is_not_reported_as_one_per_person(tmp_path, visits, name):
    site, path = Site(tmp_path), patients(tmp_path, "south", 60, visits)
    site.command("data", "add", "visits", path, "--unit", "none")
    site.register(0, "visits")
    site.train(0, 1)
    site.command("data", "remove", "visits")
    warnings = site.command("data", "add", name, path, "--unit", "patient")["warnings"]
    report = site.command("data", "report")["report"]
    found = [(one["dataset"], one["tasks"]) for one in report["findings"] if one["kind"] == "changed-unit"]
    assert found == [(name, [site.task(0).key])] * (visits > 1)
    assert any("was spent per row" in text for text in warnings) == (visits > 1)
    assert [use["units"] for use in report["uses"] if use["dataset"] == "visits"] == [[""]]


def test_the_member_file_is_not_counted_as_a_task(tmp_path):
    site = Site(tmp_path, settings="epsilon = 0")
    assert "the member file used without noise" in budget_text(site.budget())
    site.register(0)
    assert site.budget()["tasks_without_noise"] == [site.task(0).key]
    assert "1 task used without noise" in budget_text(site.budget())
