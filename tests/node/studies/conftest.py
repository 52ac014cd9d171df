"""Keeps the default folders of `start_testnet` out of the working directory."""

from collections.abc import Iterator, Sequence
from contextlib import chdir, contextmanager
from pathlib import Path

import pytest

from bflnode.node.testnets.one_dataset import trial_folder


@pytest.fixture(autouse=True, scope="module")
def _trial_folders(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    @contextmanager
    def elsewhere(inputs: Sequence[Path]) -> Iterator[Path]:
        with chdir(tmp_path_factory.mktemp("t")), trial_folder(inputs) as made:
            folder = made.absolute()
        folder.mkdir(mode=0o700)  # `trial_folder` has removed it, because it had no testnet yet
        yield folder

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("bflnode.node.studies.testnet.trial_folder", elsewhere)
        yield
