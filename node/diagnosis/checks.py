"""The input and the results of the checks of `doctor`."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum

from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.codec.types import AccountId
from bflnode.node.api import chain_types
from bflnode.node.config.home import Home
from bflnode.node.config.proxy import Proxy, choose_proxy
from bflnode.node.config.settings import Configuration
from bflnode.node.p2p.messages import (
    About,
)
from bflnode.node.p2p.network import (
    PeerId,
)


class CheckResult(StrEnum):
    """How a check ended."""

    OK = "ok"
    WARNING = "warning"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class Check:
    """One thing that was looked at.

    Attributes:
        name: what was looked at: a stable word.
        subject: of whom; "this node", an address, or who can end what the node finds wrong with itself.
        verdict: how it ended.
        text: what was found.
        advice: what to do; empty where nothing has to be done.
    """

    name: str
    subject: str
    verdict: CheckResult
    text: str
    advice: str = ""


THIS_NODE = "this node"


@dataclass(frozen=True, slots=True, kw_only=True)
class InspectedNode:
    """The node that `doctor` examines.

    Attributes:
        about: the description that the node would give to peers.
        peer_seed: the seed of its libp2p identity.
        network_key: the pre-shared key, if it is in a private network.
        running: the response of `net_info`; None if the node is stopped.
        findings: the `findings` of the running node's `health`; None if unknown.
        trainer: the status of the running node's worker; None if unknown.
    """

    home: Home
    configuration: Configuration
    genesis: Genesis
    about: About
    account: AccountId
    peer_id: PeerId
    peer_seed: bytes
    network_key: str | None
    running: chain_types.Network | None
    findings: Sequence[chain_types.Finding] | None = None
    trainer: chain_types.Trainer | None = None

    @property
    def proxy(self) -> Proxy | None:
        """The proxy that the node would use in this environment."""
        with suppress(ValueError):  # `machine_checks` reports it
            return choose_proxy(self.configuration.p2p.proxy, self.configuration.p2p.no_proxy)
        return None


def ok(name: str, subject: str, text: str) -> Check:
    """A check that passed."""
    return Check(name, subject, CheckResult.OK, text)


def warning(name: str, subject: str, text: str, advice: str) -> Check:
    """A finding that leaves the exit code at 0."""
    return Check(name, subject, CheckResult.WARNING, text, advice)


def failed(name: str, subject: str, text: str, advice: str) -> Check:
    """A check that failed."""
    return Check(name, subject, CheckResult.FAILED, text, advice)
