"""CPU seconds of one client's secure aggregation, beside the client stages of Flower's SecAgg+.

    python -m benchmarks.masking --flower .venv/flower/bin/python

Both sides generate keys, encode a vector and mask it for all other clients, in memory. Flower also shares its keys and
adds a self-mask, which let it recover from drop-outs; its unmasking stage is not counted. Its words have 32 bits,
ours 64. Flower runs this file in its own environment, so each side imports its library only when it runs.
"""

import argparse
import json
import secrets
import statistics
import subprocess
import sys
from importlib import import_module
from time import process_time

import numpy as np


def bflnode_seconds(clients: int, numbers: int) -> float:
    """Draw a key, encode, mask, and hash the result."""
    from bflnode.consensus.chain.transaction import Slot
    from bflnode.consensus.codec.blob import manifest_of
    from bflnode.consensus.codec.types import AccountId, BlobId, ChainId, Hash
    from bflnode.consensus.rounds.duties import CohortMember
    from bflnode.fl.sums.ring import encode
    from bflnode.node.privacy.outputs.masks import masked, public_key, view_of

    def member(index: int, secret: bytes) -> CohortMember:
        return CohortMember(AccountId(index.to_bytes(32)), public_key(secret), 1)

    values, zero = np.random.default_rng(0).normal(size=numbers), Hash(bytes(32))
    others = [member(index, secrets.token_bytes(32)) for index in range(1, clients)]
    started_s, secret = process_time(), secrets.token_bytes(32)
    cohort = [member(0, secret), *others]
    view = view_of(ChainId(zero), Slot(zero, 1, 0), BlobId(zero), BlobId(zero), cohort)
    manifest_of(masked([encode(values)], cohort[0].account, secret, cohort, view))
    return process_time() - started_s


def flower_seconds(clients: int, numbers: int) -> float:
    """The stages setup, share keys and collect masked vectors of the first client."""
    mod = import_module("flwr.client.mod.secure_aggregation.secaggplus_mod")
    key, states = mod.Key, [mod.SecAggPlusState(nid=node) for node in range(clients)]
    settings = {key.SAMPLE_NUMBER: clients, key.SHARE_NUMBER: clients, key.THRESHOLD: clients // 2 + 1}
    settings |= {key.CLIPPING_RANGE: 8, key.TARGET_RANGE: 2**22, key.MOD_RANGE: 2**32, key.MAX_WEIGHT: 1000}
    values = np.random.default_rng(0).normal(size=numbers).astype(np.float32)
    parameters = import_module("flwr.common").ndarrays_to_parameters([values])
    for state in states[1:]:
        mod._setup(state, settings)
    started_s = process_time()
    mod._setup(states[0], settings)
    keys = {str(state.nid): (state.pk1, state.pk2) for state in states}
    mod._share_keys(states[0], keys)
    seconds = process_time() - started_s
    shares = [mod._share_keys(state, keys)[key.CIPHERTEXT_LIST][0] for state in states[1:]]
    received = {key.CIPHERTEXT_LIST: shares, key.SOURCE_LIST: list(range(1, clients))}
    started_s = process_time()
    mod._collect_masked_vectors(states[0], received, 100, parameters)
    return seconds + process_time() - started_s


def main() -> None:
    """Print the median and the range of each side."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clients", type=int, default=20, help="size of the cohort")
    parser.add_argument("--numbers", type=int, default=1_000_000, help="length of the vector")
    parser.add_argument("--repeats", type=int, default=5, help="measurements of each side")
    parser.add_argument("--flower", metavar="PYTHON", help="an interpreter that has Flower 1.42")
    parser.add_argument("--as-flower", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    measure = flower_seconds if options.as_flower else bflnode_seconds
    own = [measure(options.clients, options.numbers) for _ in range(options.repeats)]
    if options.as_flower:
        print(json.dumps(own))
        return
    sides = {"bflnode": own}
    if options.flower:
        command = [options.flower, "-P", __file__, *sys.argv[1:], "--as-flower"]
        sides["Flower"] = json.loads(subprocess.check_output(command, env={"FLWR_TELEMETRY_ENABLED": "0"}))
    for name, seconds in sides.items():
        print(f"{name}: {statistics.median(seconds):.3f} CPU s ({min(seconds):.3f} to {max(seconds):.3f})")


if __name__ == "__main__":
    main()
