"""Refuses a home with a broken symbolic link, which would otherwise count as an absent file, and so as a default."""

import os
from contextlib import suppress
from pathlib import Path

from .home import HomeError
from .home_layout import HomeLayout


def require_intact_links(home: HomeLayout) -> None:
    """Raise `HomeError` for a broken link among the home's settings, keys, datasets, records and stores."""
    if home.root.resolve().parent.parts[-2:] == ("data", "previous"):  # its links follow the files of the next home
        return
    folders = (home.root, home.configuration_file.parent, home.chain.parent, home.privacy_ledger.parent, home.data_sets)
    for folder in folders:
        with suppress(OSError), os.scandir(folder) as entries:  # each file's reader reports other faults
            for entry in entries:
                is_ours = not entry.name.startswith(".")  # an editor's lock is a hidden link to nowhere
                if is_ours and entry.is_symlink() and not os.access(entry, os.F_OK):
                    raise HomeError(
                        f"{entry.path} is a broken link to {Path(entry).readlink()}: restore that target, mount its "
                        "disk, or correct the link"
                    )
