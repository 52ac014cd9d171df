"""What a person lets a signer do for a while: a file beside its key, read whenever such a thing is asked for."""

import json
import logging
import time
from collections.abc import Collection
from enum import StrEnum
from pathlib import Path

from bflnode.fl.support.text_file import TextFileError, read_text
from bflnode.storage.durable import write_durably

_log = logging.getLogger(__name__)

MAX_FILE_BYTES = 4096


class Act(StrEnum):
    """What a node never does by itself: it moves money, or decides for others."""

    TRANSFER = "transfer"
    BOND = "bond"
    UNBOND = "unbond"
    PUBLISH = "publish"
    CANCEL = "cancel"
    UPGRADE = "upgrade"
    ADMIT = "admit"
    DECIDE = "decide"


class Permissions:
    """The acts that are allowed now."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def allow(self, acts: Collection[Act], minutes: float) -> None:
        """Allow these and no others, from now on and for so long.

        Raises:
            OSError: the file can't be written.
        """
        content = {"acts": sorted(acts), "until_s": int(time.time() + 60 * minutes)}
        write_durably(self._path, json.dumps(content).encode(), mode=0o600)

    def allows(self, act: Act) -> bool:
        """Whether something is allowed now; without a file, or with one that can't be read, nothing is."""
        try:
            content = json.loads(read_text(self._path, MAX_FILE_BYTES))
            return act in content["acts"] and time.time() < content["until_s"]
        except FileNotFoundError:
            return False
        except (OSError, TextFileError, ValueError, KeyError, TypeError, RecursionError) as error:
            _log.warning("cannot read the permissions: %s: give them again, as the user who runs the signer", error)
            return False
