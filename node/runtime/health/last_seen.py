"""When each member was last online, kept in the home for restarts and for commands on a stopped node."""

import logging
from dataclasses import dataclass
from typing import Annotated

from pydantic import Field, TypeAdapter, ValidationError

from bflnode.node.config.home import Home
from bflnode.storage.durable import atomic_file

_log = logging.getLogger(__name__)

MAX_TIME_MS = 2**47
"""A time that can still be printed as a date."""


@dataclass(frozen=True, slots=True)
class Sighting:
    """A member as it was last seen."""

    time_ms: Annotated[int, Field(ge=0, le=MAX_TIME_MS)]
    version: str = ""


_SIGHTINGS = TypeAdapter(dict[str, Sighting])


def load_sightings(home: Home) -> dict[str, Sighting]:
    """The stored sightings, by account. A damaged file counts as empty, and the node replaces it."""
    try:
        return _SIGHTINGS.validate_json(home.last_seen_file.read_bytes())
    except FileNotFoundError:
        return {}
    except OSError, ValidationError:
        _log.warning("%s is unreadable, so it is unknown when members were last seen", home.last_seen_file)
        return {}


def store_sightings(home: Home, sightings: dict[str, Sighting]) -> None:
    """Replace the file. A failure is logged, and does not stop the node."""
    try:
        with atomic_file(home.last_seen_file, is_durable=False) as file:
            file.write(_SIGHTINGS.dump_json(sightings))
    except OSError as error:
        _log.warning("cannot store when members were last seen: %s", error)
