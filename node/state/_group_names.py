"""The names of a group's sites for people, with a mark on those that were absent or left out, or no longer count."""

from bflnode.node.api.learning_types import Group
from bflnode.node.formatting import natural_order


def split_names(group: Group) -> tuple[list[str], list[str], list[str]]:
    """The sorted names of the members, of the sites that no longer count, and of others whose update was left out."""
    named = sorted(zip(group["names"], group["sites"], strict=True), key=lambda pair: natural_order(pair[0]))
    uncounted, left_out = group["uncounted"], group["left_out"]
    return (
        [name for name, site in named if site not in uncounted and site not in left_out],
        [name for name, site in named if site in uncounted],
        [name for name, site in named if site not in uncounted and site in left_out],
    )


def names_text(group: Group, limit: int | None = None) -> str:
    """For example "a, b; no longer counted: c". Each part names at most `limit` sites, and counts the others."""
    members, uncounted, left_out = split_names(group)
    present = {name for name, site in zip(group["names"], group["sites"], strict=True) if site not in group["absent"]}
    absent = [name for name in members if present and name not in present]  # else the model is an earlier round's
    parts = {
        "": [name for name in members if name not in absent],
        "absent from that round: ": absent,
        "update left out: ": left_out,
        "no longer counted: ": uncounted,
    }
    return "; ".join(mark + _listed(names, limit or len(names)) for mark, names in parts.items() if names)


def _listed(names: list[str], limit: int) -> str:
    return ", ".join(names[:limit]) + (f" and {len(names) - limit} more" if len(names) > limit else "")
