"""Four validators follow the printed commands. During a task, each in turn stops, moves and loses its disk.

Every command that changes a home or the membership is taken from output or `--help`, with its placeholders filled in
and its prompts answered. The test only observes with `--json`. `test_consortium` runs this module in a namespace.
"""

import re
import shutil
import sys
from pathlib import Path
from typing import Any

from bflnode.node.config.settings import load_configuration
from bflnode.node.privacy.policy import load_policies
from tests.partitions.consortium import PATIENCE_S, POLL_S, Party, four_parties
from tests.waiting import eventually

TASK = "--name risk --set outcome=ill --set solver=gradient --set rounds=5000"
"""More rounds than the test can take."""


def printed(output: str, start: str, **placeholders: str) -> str:
    """The first printed command that begins with `start`: in backticks, or up to the end of its line."""
    found = re.search(rf"`(?:bflnode )?({start}[^`]*)`", " ".join(output.split()))
    found = found or re.search(rf"bflnode ({start}.*)", output)
    assert found, f"no command `{start}` in: {output}"
    words = (word.strip("[]") for word in found[1].split())
    return " ".join(placeholders.get(word.replace("-", "_"), word) for word in words)


def wait_for_text(party: Party, line: str, text: str) -> str:
    def look() -> str | None:
        output = party.type(line, may_fail=True)
        return output if text in " ".join(output.split()) else None

    return eventually(f"{party.name}: `{line}` prints {text}", look, PATIENCE_S, POLL_S)


def join_command(party: Party, mail: str) -> str:
    invitation = re.findall(r"bfl1\w+", mail)[0]
    return printed(mail, "start --join", INVITATION=invitation, ITS_DATA="patients.csv", ITS_ADDRESS=party.address)


def join(party: Party, mail: str, inviter: Party) -> str:
    """Follow an invitation; both sides read the result of the dial-back."""
    shown = party.start(join_command(party, mail).removeprefix("start "), "y\n", is_terminal=True)
    assert f"reached this node at {party.address}:26656" in shown, shown
    assert f"{party.address}:26656 (reached" in " ".join(inviter.type(printed(mail, "decision list")).split())
    return shown


def found(parties: list[Party]) -> None:
    """One approval admits all three guests."""
    founder, *guests = parties
    first_steps = founder.type("start", may_fail=True)
    founded = founder.type(printed(first_steps, "found", NAME=founder.name, HOST=founder.address, FILE="patients.csv"))
    mails = {guest.name: founder.type(printed(founded, "invite NAME --val", NAME=guest.name)) for guest in guests}
    for guest in guests:
        join(guest, mails[guest.name], founder)
    founder.type(printed(founder.type("decision list"), r"decision approve \w+ \w+ \w+"))
    wait_until_whole(parties)


def wait_until_whole(parties: list[Party]) -> None:
    """All validate, and none depends on a relay."""
    for party in parties:
        party.wait("status", lambda status: status["standing"] == "active" and status["has_vote"])
        party.wait("members", lambda table: [one["connection"] for one in table["members"]].count("direct") == 3)


def approve_task(party: Party) -> None:
    shown = wait_for_text(party, "status", "task approve ID")
    party.type(printed(shown, "task approve ID", ID="risk"))


def wait_for_pay(party: Party, rounds: int = 1) -> None:
    """Wait until a node in the foreground has printed further rounds in which it trained and was paid."""

    def count() -> int:
        return len(re.findall(r"round \d+.*accuracy.*paid", (party.folder / "node.log").read_text()))

    wanted = count() + rounds
    eventually(f"{party.name} is paid", lambda: count() >= wanted, PATIENCE_S)


def safeguards(party: Party) -> dict[str, Any]:
    settings = load_configuration(party.home)
    return {"tasks": settings.tasks, "training": settings.training, "policies": load_policies(party.home)}


def stop_and_move(party: Party, witness: Party) -> None:
    party.type(printed(party.type("stop --help"), r"stop(?=\n)"))
    wait_for_pay(witness, 2)  # the first may have ended before the stop
    party.address = party.machine.move()
    warned = party.type(printed(party.type("health", may_fail=True), "start") + " --background")
    assert f"{party.machine.address} is no longer an address of this machine" in warned, warned
    party.type(printed(warned, "stop"))
    assert "warning" not in party.type(printed(warned, "start --background --address", NEW_ADDRESS=party.address))
    witness.wait("peers", lambda peers: f"/{party.address}/" in str(peers))


def lose_disk(party: Party, others: list[Party]) -> None:
    """The inviter first tries an ordinary invitation, and is told the right command."""
    inviter, before = others[0], party.ask("status")
    party.kill()
    shutil.rmtree(party.home.root)
    refusal = inviter.type(f"invite {party.name}", may_fail=True)
    shown = join(party, inviter.type(printed(refusal, f"invite {party.name} --replace")), inviter)
    approval = printed(shown, "decision approve")
    for member in others:
        wait_for_text(member, "decision list", approval.split()[-1][:4])
        member.type(approval)
    party.wait("status", lambda status: status["stake"] == before["stake"] and not status["syncing"])
    assert party.ask("journal") == [], "a rebuilt home waits for its owner"
    party.type(printed(shown, "data withdraw --confirm-list"))
    approve_task(party)
    after = party.ask("status")
    assert (after["name"], after["account"] != before["account"]) == (before["name"], True)
    # The lost ledger may have been ahead of the chain: it charges an update before the node commits to it.
    released = {one["account"]: one["epsilon"] for one in inviter.ask("task show risk")["participants"]}
    spent = after["privacy"]["epsilon"]
    assert spent + 1e-9 >= released[before["account"]] > 0, (spent, released)


def main(root: Path, victims: int) -> None:
    with four_parties(root) as parties:
        found(parties)
        expected = safeguards(parties[0])
        assert (expected["tasks"].automatic, expected["training"].sandbox) == (False, True)
        parties[0].type(f"task publish {TASK}")
        for party in parties:
            approve_task(party)
        wait_for_pay(parties[1])

        for index, party in enumerate(parties[:victims]):
            others = [*parties[index + 1 :], *parties[:index]]
            stop_and_move(party, others[0])
            lose_disk(party, others)
            wait_for_pay(party)
            wait_until_whole([party])
            assert [safeguards(one) for one in parties] == [expected] * len(parties)
        for party in parties:
            eventually(f"{party.name}: doctor", party.is_healthy, PATIENCE_S, POLL_S)


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]))
