"""The names of a group's sites for people, with a mark on those that no longer count towards a majority."""

from bflnode.node.api.learning_types import Group
from bflnode.node.formatting import natural_order


def split_names(group: Group) -> tuple[list[str], list[str]]:
    """The sorted names of the sites that count, and of those that do not."""
    named = sorted(zip(group["names"], group["sites"], strict=True), key=lambda pair: natural_order(pair[0]))
    uncounted = group.get("uncounted", [])
    return [name for name, site in named if site not in uncounted], [name for name, site in named if site in uncounted]


def names_text(group: Group, limit: int | None = None) -> str:
    """For example "a, b; no longer counted: c". Each part names at most `limit` sites, and counts the others."""
    counted, uncounted = (_listed(names, limit or len(names)) for names in split_names(group))
    return "; ".join(filter(None, (counted, uncounted and f"no longer counted: {uncounted}")))


def _listed(names: list[str], limit: int) -> str:
    return ", ".join(names[:limit]) + (f" and {len(names) - limit} more" if len(names) > limit else "")
