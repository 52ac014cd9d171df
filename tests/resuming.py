"""A pytest plugin that records the passed tests in pytest's cache; `--resume` runs only the others.

`--last-failed` would omit the tests that an interrupted run never reached, and learns nothing from a killed run.
"""

import pytest


def pytest_addoption(parser):
    parser.addoption(
        "--resume", action="store_true", help="deselect the tests that passed when they were last selected"
    )


def pytest_configure(config):
    if hasattr(config, "cache"):
        config.pluginmanager.register(Outcomes(config))
    elif config.getoption("--resume"):
        raise pytest.UsageError("--resume needs pytest's cache: remove `-p no:cacheprovider`")


class Outcomes:
    """Keeps the file of passed tests, with one id per line. Under xdist, the workers only read it."""

    def __init__(self, config):
        self._file = config.cache.mkdir("resume") / "passed"
        self._is_resumed = config.getoption("--resume")
        self._is_writer = not hasattr(config, "workerinput") and not config.getoption("--collect-only")
        self._not_passed = set()

    def _passed(self):
        return set(self._file.read_text(encoding="utf-8").splitlines()) if self._file.exists() else set()

    def _forget(self, ids):
        if self._is_writer and not self._is_resumed:
            self._file.write_text("".join(f"{one}\n" for one in self._passed().difference(ids)), encoding="utf-8")

    def pytest_collection_modifyitems(self, config, items):
        if self._is_resumed:
            passed = self._passed()
            config.hook.pytest_deselected(items=[item for item in items if item.nodeid in passed])
            items[:] = [item for item in items if item.nodeid not in passed]

    def pytest_collection_finish(self, session):
        self._forget(item.nodeid for item in session.items)

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, ids):
        self._forget(ids)

    def pytest_runtest_logreport(self, report):
        if not report.passed:
            self._not_passed.add(report.nodeid)
        elif report.when == "teardown" and report.nodeid not in self._not_passed and self._is_writer:
            with self._file.open("a", encoding="utf-8") as file:
                file.write(f"{report.nodeid}\n")

    def pytest_sessionfinish(self, session):
        if self._is_resumed and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK

    def pytest_terminal_summary(self, terminalreporter):
        if self._is_resumed:
            terminalreporter.write_line("Resumed: tests that had passed did not run, even if their code has changed.")
