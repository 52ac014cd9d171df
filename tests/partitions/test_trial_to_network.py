"""Runs the founding page, as `trial_to_network` does, in a network namespace."""

import pytest

from tests.partitions.test_consortium import run_scenario


@pytest.mark.slow
def test_five_sites_get_their_models_with_five_commands_for_the_founder_and_three_for_each_other(tmp_path):
    run_scenario("trial_to_network", tmp_path, "once")


@pytest.mark.release
@pytest.mark.parametrize("options", ["", "--architecture trees --rounds 6"])
def test_retraining_with_new_rows_and_a_sixth_member_takes_three_commands_each(tmp_path, options):
    run_scenario("trial_to_network", tmp_path, "retrain", *options.split())


@pytest.mark.release
def test_after_a_rejection_the_advice_starts_the_task_without_that_site(tmp_path):
    run_scenario("trial_to_network", tmp_path, "reject", "--architecture", "trees", "--rounds", "6")
