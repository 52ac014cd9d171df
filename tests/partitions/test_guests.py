"""Runs the scenarios in `guests` in a network namespace."""

import pytest

from tests.partitions.test_consortium import run_scenario


@pytest.mark.slow
def test_a_guest_is_paid_after_two_commands_at_the_host_and_one_of_its_own(tmp_path_factory):
    run_scenario("guests", tmp_path_factory.mktemp("lab"), "tutorial")


@pytest.mark.release
def test_guests_outlast_a_wrong_address_restarts_and_a_move_of_the_host(tmp_path_factory):
    run_scenario("guests", tmp_path_factory.mktemp("lab"), "second-time")
