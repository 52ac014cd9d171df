"""A pytest plugin that derives a home's keys and its privacy noise from the test's name.

The data key decides the train/test split, so with random keys a test on a small table fails now and then: twenty
persons leave no test data once in 87 runs. `--key-seed N` draws other keys. Child processes keep random ones.
"""

import importlib
import os
import random
import secrets

import pytest

MODULES = (
    "config.home",
    "privacy.datasets.store",
    "privacy.gate",
    "privacy.outputs.masking",
    "privacy.outputs.metric_reports",
)
MODULES += ("testnets.one_dataset", "testnets.holdout.validation")
UNPATCHED = secrets.token_bytes


class SeededSecrets:
    """Stands in for the `secrets` module, unless a test has patched that itself."""

    def __init__(self, seed):
        self._random, self._process = random.Random(seed), os.getpid()

    def token_bytes(self, count):
        is_seeded = os.getpid() == self._process and secrets.token_bytes is UNPATCHED
        return self._random.randbytes(count) if is_seeded else secrets.token_bytes(count)

    def __getattr__(self, name):
        return getattr(secrets, name)


def pytest_addoption(parser):
    parser.addoption("--key-seed", default="0", metavar="N", help="draw other keys and privacy noise")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    """A hook and no fixture, so that it precedes the fixtures of modules and sessions."""
    seeded = SeededSecrets(f"{item.config.getoption('key_seed')} {item.path.name} {item.name}")
    for name in MODULES:
        importlib.import_module(f"bflnode.node.{name}").secrets = seeded
