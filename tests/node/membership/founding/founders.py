"""Organisations that found a network in a test, each with a home and a little data of its own."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from bflnode.consensus.codec.keys import SecretKey
from bflnode.consensus.codec.types import Hash
from bflnode.fl.data.samples import LabelledData, Shard, save_shard
from bflnode.node.ingest.source import DataSource
from bflnode.node.membership.founding.introducing import Introduced, NewFounder, introduce
from bflnode.node.membership.founding.member import Member, SignedMember
from bflnode.node.membership.founding.network_file import Agreement, read_agreement

NOW_MS = 1_700_000_000_000

NETWORK = """
name = "clinics"
founders = ["north", "south", "east"]
architecture = "mlp/1x2x2/2"
classes = ["healthy", "ill"]
rounds = 3
"""

SCHEMA = """\
[schema]
target = "num"

[schema.classes]
healthy = [0]
ill = { at_least = 1 }

[schema.columns]
age = { unit = "years", low = 0, high = 120, centre = 54, scale = 9 }
cp = { levels = [1, 2, 3, 4] }
"""


TABLES = NETWORK.replace('architecture = "mlp/1x2x2/2"\nclasses = ["healthy", "ill"]\n', "") + SCHEMA
"""The same founders with tables."""


def agreement(folder: Path, text: str = NETWORK) -> Agreement:
    """What founders agree on, from a file in a folder."""
    path = folder / "network.toml"
    path.write_text(text, encoding="utf-8")
    return read_agreement(path)


def key_of(name: str) -> SecretKey:
    """An account's key."""
    return SecretKey.from_seed(name.encode().ljust(32, b"."))


def member(agreed: Hash, name: str, /, **changes: Any) -> SignedMember:
    """What an organisation signs with its own key, with what a test wants otherwise."""
    key, number = key_of(name), sum(name.encode())
    plain = Member(
        agreed=agreed,
        name=name,
        account=key.account,
        peer_key=Hash(number.to_bytes(32, "big")),
        host="192.0.2.7",
        port=number,
        rows=10,
        time_ms=NOW_MS,
    )
    return SignedMember.sign(replace(plain, **changes), key)


def introduced(folder: Path, name: str, port: int, text: str = NETWORK, *, time_ms: int = NOW_MS) -> Introduced:
    """Make a founder's home in a folder."""
    agreement(folder, text)
    labels = np.array([0, 1, 0, 1])
    data = LabelledData(np.full((4, 1, 2, 2), 0.5, np.float32), labels, ("healthy", "ill"))
    shard = folder / f"{name}.npz"
    save_shard(shard, Shard(data, data))
    wanted = NewFounder(
        root=folder / name, network=folder / "network.toml", name=name, source=DataSource(shard=shard), port=port
    )
    return introduce(wanted, time_ms)
