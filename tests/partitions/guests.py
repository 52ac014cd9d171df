"""Guests join a testnet by the tutorial's commands, each party in its own folder and network namespace.

Only invitations pass between them. `test_guests` runs this module in a namespace.
"""

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from bflnode.node.config.home import Home
from bflnode.node.config.settings import load_configuration
from tests.e2e.manual import SECOND_MACHINE, shape
from tests.e2e.tutorial import ROOT
from tests.node.testnets.digit_images import write_digits
from tests.partitions.consortium import Party
from tests.partitions.namespaces import PEERS, Switch, is_inside

NODES = ["node0", "node1", "node2", "node3"]
DOCUMENTED_ADDRESS = "192.0.2.7"


def documented_blocks(page: str, heading: str) -> list[str]:
    """The console blocks of a section."""
    section = (ROOT / page).read_text(encoding="utf-8").split(heading)[1].split("\n## ")[0]
    return re.findall(r"(?s)```console\n(.*?)```", section)


def type_block(party: Party, block: str, address: str = "") -> list[str]:
    """Run a block's commands at a terminal, compare its sample output, and return the commands."""
    commands = re.findall(r"(?m)^\$ (.*)", block)
    lines = (line.removeprefix("bflnode ").replace(DOCUMENTED_ADDRESS, address) for line in commands)
    printed = shape("".join(map(party.type, lines)))
    assert [line for line in block.splitlines() if line[0] != "$" and shape(line) not in printed] == [], printed
    return commands


def hand_over(host: Party, guest: Party) -> None:
    shutil.copy(host.folder / f"{guest.name}.invitation", guest.folder)


def invite(host: Party, guest: Party) -> None:
    host.type(f"invite {guest.name} --home lab -o {guest.name}.invitation --force")
    hand_over(host, guest)


def until_paid(guest: Party) -> None:
    """Wait for a further round in which the guest has trained and was paid."""
    guest.wait("status", lambda status: status["balance"] and status["accuracy"])
    before = guest.ask("status")
    guest.wait("status", lambda now: now["balance"] > before["balance"] and now["accuracy"] != before["accuracy"])


def member_names(party: Party, options: str = "") -> list[str]:
    return sorted(re.findall(r"(?m)^ (\w+) +(?:validator|member,)", party.run(f"members {options}")))


def listening(party: Party) -> set[tuple[str, int]]:
    listed = subprocess.check_output(party.machine.command("ss", "-Hltn"), text=True)
    return {(host, int(port)) for host, _, port in (line.split()[3].rpartition(":") for line in listed.splitlines())}


@contextmanager
def parties(root: Path, *guests: str) -> Iterator[list[Party]]:
    assert is_inside(), "this must not change the machine's own network"
    with Switch(1 + len(guests)) as switch, ExitStack() as stack:
        host, *others = (Party(*pair, root) for pair in zip(("host", *guests), switch.machines, strict=True))
        stack.callback(host.run, "testnet down lab", may_fail=True)
        for guest in others:
            stack.callback(guest.stop)
        yield [host, *others]


def tutorial(root: Path) -> None:
    at_host, at_guest, inspection = documented_blocks("docs/tutorials/testnet.md", SECOND_MACHINE)
    with parties(root, "alice") as (host, alice):
        assert len(type_block(host, at_host, host.address)) == 2
        hand_over(host, alice)
        assert len(type_block(alice, at_guest)) == 1

        until_paid(alice)

        type_block(alice, inspection)
        assert member_names(alice) == member_names(host, "--home lab") == ["alice", *NODES]
        settings = [load_configuration(Home(host.folder / "lab" / node)) for node in NODES]
        for_peers = {("0.0.0.0", one.p2p.port) for one in settings}
        assert listening(host) == for_peers | {("127.0.0.1", one.rpc.port) for one in settings}
        assert {address for address, _ in listening(alice)} == {"127.0.0.1"}


def second_time(root: Path) -> None:
    """A wrong address, own images, a later guest, restarts on both sides, and a removal."""
    heading = "## Joining a testnet from another machine"
    at_host, at_guest = documented_blocks("docs/how-to/joining.md", heading)
    with parties(root, "alice", "bob") as (host, alice, bob):
        write_digits(alice.folder / "photos", (1, 3, 7))
        type_block(host, at_host, f"{PEERS}.99")
        hand_over(host, alice)
        assert "does not answer" in alice.type("start --join alice.invitation --data photos", may_fail=True)
        warning = " ".join(host.type("invite bob --home lab").split())
        for command in re.findall(r"`bflnode (testnet .*?)`", warning):
            host.type(command.replace("HOST", host.address))
        invite(host, alice)
        type_block(alice, at_guest)
        until_paid(alice)

        host.wait("task list --home lab", lambda tasks: len(tasks) > 1)
        invite(host, bob)
        snapshot = host.ask("snapshot create --home lab")
        bob.type(f"start --join bob.invitation --background --state-sync {snapshot['height']}:{snapshot['block']}")
        until_paid(bob)
        assert member_names(alice) == member_names(bob) == ["alice", "bob", *NODES]

        alice.stop()
        host.type("testnet down lab")
        host.type("testnet up lab")
        alice.type("start --join alice.invitation --background")
        until_paid(alice)
        until_paid(bob)

        bob.stop()
        code = host.ask("decision draft --remove bob --send --home lab")["code"]
        for node in NODES[1:3]:
            host.wait(f"decision list --home lab/{node}", lambda chain: chain["pending"])
            host.type(f"decision approve {code[:4]} --home lab/{node}")
        alice.wait("decision list", lambda chain: chain["removed"])

        alice.stop()
        host.type("testnet down lab")
        printed = host.type(f"testnet up lab --address {host.machine.move()}")
        alice.type(re.findall(r"bflnode (start --background\s+--peer\s+\S+)", printed)[0])
        until_paid(alice)


if __name__ == "__main__":
    {"tutorial": tutorial, "second-time": second_time}[sys.argv[2]](Path(sys.argv[1]))
