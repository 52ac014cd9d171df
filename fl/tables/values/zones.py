"""The two conventions for times with a zone, and the zones of written times."""

import re

from .table import Reading, setting_for

UTC = "UTC"
"""A time counts as its instant: 12:00+02:00 is 10:00."""

LOCAL = "local"
"""A time counts as written, and its zone is ignored."""

ZONE = r"(?:Z|[ ]?(?:UTC|GMT)|[ ]?([-+])([01]\d|2[0-3])(?::?([0-5]\d))?)"
"""The pattern of a zone after a time. Its groups are the offset's sign, hours and minutes; PostgreSQL omits minutes."""

_ZONE = re.compile(rf":\d\d(?:[.,]\d+)? ?(?:[AaPp][Mm])?{ZONE}\Z")


def utc_offset_s(text: str) -> int | None:
    """The seconds by which a written time is ahead of UTC; None if it has no zone."""
    if (found := _ZONE.search(text)) is None:
        return None
    sign, hours, minutes = found.groups()
    return int(f"{sign}{int(hours) * 3600 + int(minutes or 0) * 60}") if sign else 0


def stated_convention(reading: Reading, name: str) -> str | None:
    """A column's `time_zone` entry, for this file or an earlier one."""
    stated = setting_for(name, reading.time_zone)
    return stated_convention(reading.usual, name) if stated is None and reading.usual is not None else stated
