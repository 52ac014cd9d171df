"""A pytest plugin for CI: with `--require-tools`, a test that skips because software is missing fails instead."""

import re

import pytest

MISSING_TOOL = re.compile(r"\binstalled\b|could not import|is older than|\w: not found|directory: '[\w.-]+'")
"""Matches skip reasons such as "promtool is not installed", and those of `importorskip`, a shell and `subprocess`."""

EXTERNAL_DATA = re.compile(r"\bshared\b")
"""Matches skip reasons about `../shared`, whose datasets and test vectors CI cannot install."""


def pytest_addoption(parser):
    parser.addoption("--require-tools", action="store_true", help="fail tests that skip because software is missing")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    return _fail_if_tool_is_missing((yield), item.config)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    return _fail_if_tool_is_missing((yield), collector.config)


def _fail_if_tool_is_missing(report, config):
    if config.getoption("--require-tools") and report.skipped and isinstance(report.longrepr, tuple):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if MISSING_TOOL.search(reason) and not EXTERNAL_DATA.search(reason):
            report.outcome = "failed"
            report.longrepr = f"{reason}: install it (see .ci/install-tools), or run without --require-tools"
    return report
