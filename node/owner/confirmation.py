"""The settings that the owner of a restored or rebuilt home confirms, besides its withdrawal list."""

from bflnode.node.config.settings import load_configuration
from bflnode.node.privacy.context import GateContext
from bflnode.node.privacy.datasets.lost_exports import lost_exports, lost_text
from bflnode.node.privacy.datasets.offered_columns import load_offers
from bflnode.node.privacy.datasets.rebuilt_home import load_former_use
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.gate import Gate

from .audit_report import policy_json
from .descriptions import policy_facts

_SHOWN = ("policy", "requesters", "exact sums", "privacy unit")


def safeguard_lines(store: DatasetStore, context: GateContext) -> list[str]:
    """The approval mode, the sandbox, the privacy limit and each dataset's policy, and how to change them."""
    home, offers = store.home, load_offers(store.home)
    lines = [
        f"Approval of tasks: {'automatic' if context.is_automatic else 'manual'} (tasks.automatic).",
        f"Sandbox for recipes: {'on' if load_configuration(home).training.sandbox else 'off'} (training.sandbox).",
        f"Privacy limit: {f'epsilon {context.limit:g}' if context.limit else 'none'} (training.epsilon).",
        "Rejections may have been lost: `bflnode task pending` will list the open tasks that need a new approval.",
    ]
    if (use := load_former_use(home)) is not None:
        lines.append(f"Earlier key: {use.text}.")
    if lost := lost_exports(store, context):
        lines.append(f"No new privacy budget can start yet, because {lost_text(store, lost)}.")
    for name in store.names():
        facts = dict(policy_facts(home, policy_json(Gate(store), context, name)))
        lines += [f"Dataset {name}:", *(f"  {label}: {facts[label]}" for label in _SHOWN)]
        if name in offers:
            lines.append(f"  offers: {', '.join(offers[name])}")
    lines.append(
        f"To change these first, edit {home.configuration_file} and restart the node, or run `bflnode data policy` or "
        "`bflnode data add NAME FILE --exclude COLUMN --force`."
    )
    return lines
