"""The safeguards that a home gets from its network, and the warnings for a home that lacks them."""

from dataclasses import dataclass

from bflnode.node.config.home import Home
from bflnode.node.config.settings import load_configuration
from bflnode.node.config.toml_file import parse_table, read_bytes
from bflnode.node.privacy.datasets.rebuilt_home import ON_HOLD, is_on_hold
from bflnode.node.state.privacy_ledger import Approval

from ._reachable_testnet import is_reachable_testnet
from .founding_file import FoundingFile, read_founding_file


@dataclass(frozen=True, slots=True)
class Safeguards:
    """The defaults of a new home. `approval` is None where the setting's own default applies."""

    approval: Approval | None = None
    requires_sandbox: bool = False
    hides_metrics: bool = False


def is_by_invitation(founding: FoundingFile | None) -> bool:
    """Whether `found --name` made this network or one that it continues: it has founders, and no admission key."""
    return founding is not None and not (founding.genesis.has_admission_key or is_reachable_testnet(founding.genesis))


def safeguards_of(founding: FoundingFile | None, *, is_invited: bool = False) -> Safeguards:
    """The safeguards of every new home of a network. An invited home has them in any network.

    Testnets and networks that were founded by files have none, since scripts rely on that.
    """
    if is_invited or is_by_invitation(founding):
        return Safeguards(Approval.MANUAL, requires_sandbox=True, hides_metrics=True)
    return Safeguards()


def safeguard_warnings(home: Home) -> list[str]:
    """A hold, and each safeguard that the home lacks without its owner's choice, as "cause: next step".

    Raises:
        HomeError: the settings or the genesis file cannot be read.
    """
    expected, settings = safeguards_of(read_founding_file(home.genesis_file)), load_configuration(home)
    file = home.configuration_file
    chosen = parse_table(read_bytes(file, "settings"), file) if file.exists() else {}
    lacks_approval = settings.tasks.automatic and "automatic" not in chosen.get("tasks", {})
    lacks_sandbox = not settings.training.sandbox and "sandbox" not in chosen.get("training", {})
    warnings = [ON_HOLD] if is_on_hold(home) else []
    if expected.approval is Approval.MANUAL and lacks_approval:
        warnings.append(
            "this home approves tasks automatically, unlike new homes of its network: set tasks.automatic to false in "
            f"{file} and restart the node, or to true to keep that"
        )
    if expected.requires_sandbox and lacks_sandbox:
        warnings.append(
            "this home runs recipes without the sandbox, unlike new homes of its network: set training.sandbox to true "
            f"in {file} and add approved recipes again with --sandbox, or to false to keep that"
        )
    return warnings
