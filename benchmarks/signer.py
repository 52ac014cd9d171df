"""What a vote takes with the key in the node, and with the key at a signer on the same machine.

    python benchmarks/signer.py

Each vote is on disk before it counts: in the node's log, and with a signer in that one's log before.
"""

import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median, quantiles

from bflnode.consensus.chain.block import NIL, VoteKind
from bflnode.consensus.codec.keys import AccountKey
from bflnode.consensus.tendermint.messages import SignVote
from bflnode.node.config.home import Home
from bflnode.node.signing.moving import move_key
from bflnode.node.signing.service import socket_path
from bflnode.node.testnets.folder import TestnetOptions
from bflnode.node.testnets.homes import make_testnet
from bflnode.storage.signer_wal import SignerWal

VOTES = 1000


def milliseconds(key: AccountKey, home: Home) -> list[float]:
    """How long each of many votes took."""
    taken = []
    with SignerWal(home.signer_wal, key, home.load_genesis().chain_id) as wal:
        first = wal.mark[0] + 1
        for height in range(first, first + VOTES):
            begin = time.perf_counter()
            wal.sign_vote(SignVote(VoteKind.PREVOTE, height, 0, NIL))
            taken.append(1000 * (time.perf_counter() - begin))
    return taken


def main() -> None:
    """Measure both, and print medians and 95th percentiles."""
    with tempfile.TemporaryDirectory(prefix="t") as folder:
        home = make_testnet(Path(folder) / "net", TestnetOptions(validators=1, samples=100)).homes[0]
        signer = Home(Path(folder) / "signer")
        found = {"in the node": milliseconds(home.load_account_key(), home)}
        move_key(home, signer)
        command = [sys.executable, "-P", "-m", "bflnode.node.cli", "signer", "start", "--home", str(signer.root)]
        with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
            while not socket_path(signer).exists():
                time.sleep(0.1)
            found["at a signer"] = milliseconds(home.load_account_key(), home)
            process.terminate()
    for where, taken in found.items():
        print(f"key {where}: median {median(taken):.2f} ms, 95 % within {quantiles(taken, n=20)[-1]:.2f} ms a vote")


if __name__ == "__main__":
    main()
