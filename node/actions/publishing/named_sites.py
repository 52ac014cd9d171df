"""The setting `sites` on a network: the members that it names, and those that it leaves out."""

from collections.abc import Iterable

from bflnode.consensus.codec.keys import account_text
from bflnode.node.api.errors import InspectionError, RpcError
from bflnode.node.config.account_names import known_names
from bflnode.node.config.home import Home
from bflnode.node.privacy.context import NO_TASK, GateContext, TaskView
from bflnode.node.privacy.disclosure.cohort_rules import masked_sums_text, planned_gap
from bflnode.node.privacy.disclosure.cohorts import names_text
from bflnode.node.privacy.guarantee import is_of_table
from bflnode.node.queries.reader import Reader
from bflnode.node.support.formatting import printable
from bflnode.node.task_profile import profile_of
from bflnode.node.tasks.builder import TaskSettingsError
from bflnode.node.tasks.publish import Draft
from bflnode.node.tasks.task_file import TaskSettings


def with_site_accounts(reader: Reader, home: Home, settings: TaskSettings) -> TaskSettings:
    """The settings with each site's present account in place of its name, id prefix or earlier key.

    Raises:
        TaskSettingsError: a site is not a member, or is listed twice.
    """
    if not settings.sites:
        return settings
    members = reader.decisions()["members"]
    present = {key: one["account"] for one in members for key in (one["account"], *one["earlier_keys"])}
    found: dict[str, str] = {}
    for site in settings.sites:
        try:
            known = reader.account(reference=site)
        except (InspectionError, RpcError) as error:
            raise TaskSettingsError(f"sites: {error}") from error
        if (account := present.get(known["account"])) is None:
            name = next((name for name, key in known_names(home).items() if key == known["account"]), site)
            state = "has been removed from the network" if known["is_removed"] else "is not a member of the network"
            raise TaskSettingsError(
                printable(f"sites: {name} {state}: choose from {names_text(home, set(present.values()))}")
            )
        if account in found:
            raise TaskSettingsError(
                printable(f"sites: {found[account]!r} and {site!r} are the same member: list it once")
            )
        found[account] = site
    return settings.model_copy(update={"sites": tuple(found)})


def site_lists(reader: Reader, order: Draft) -> tuple[list[str], list[str]]:
    """The accounts that a draft names, and the other members. Both are empty if it names none."""
    named = [account_text(site) for site in order.body.terms.sites]
    members = reader.decisions()["members"] if named else []
    return named, [one["account"] for one in members if one["account"] not in named]


def sites_text(home: Home, named: Iterable[str], left_out: list[str]) -> str:
    """A sentence with both `site_lists`."""
    others = f"leaves out {names_text(home, left_out)}" if left_out else "leaves out no member"
    return printable(f"It is only for {names_text(home, named)}, and {others}.")


def masked_site_notes(reader: Reader, home: Home, order: Draft) -> list[str]:
    """The notice that sites will refuse a task without noise, because it leaves out a site of a masked task."""
    if order.body.terms.epsilon_milli:
        return []
    task = TaskView(NO_TASK, order.body.specification, order.body.terms)
    for other in reversed(GateContext.from_json(reader.privacy_context()).tasks):
        is_pair_of_analyses = task.profile.counts_in_pins and other.profile.counts_in_pins  # see `consent_notes`
        if is_pair_of_analyses or is_of_table(other.terms) != is_of_table(task.terms):
            continue
        if gap := planned_gap(home, task, set(map(account_text, other.pinned))):
            return [
                printable(
                    f"Warning: {gap}, {masked_sums_text(other)}. Sites that use the same dataset refuse this task "
                    "until they have accepted that with `--allow other-sites`. A task with an epsilon avoids that."
                )
            ]
    return []


def consent_notes(reader: Reader, home: Home, order: Draft, left_out: list[str]) -> list[str]:
    """The warning that an exact task leaves out sites whose sums are in an earlier result."""
    if not (left_out and profile_of(order.body).counts_in_pins):
        return []
    named = set(order.body.terms.sites)
    earlier = (one for one in GateContext.from_json(reader.privacy_context()).tasks if one.profile.counts_in_pins)
    summed = {account_text(site) for one in earlier if named.intersection(one.pinned) for site in one.pinned}
    if not (absent := summed.intersection(left_out)):
        return []
    return [
        printable(
            f"Warning: an earlier exact result includes {names_text(home, absent)}. Subtracting the two results could "
            "give the totals of a site that is left out, so the named sites refuse this task until each such site has "
            "run `task reject TASK --allow-differencing`. They can approve it after that."
        )
    ]
