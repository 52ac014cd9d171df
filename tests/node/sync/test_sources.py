"""The choice of a follower's sources and probes."""

from collections import Counter
from random import Random

from bflnode.node.sync.sources import Sources, Timing

VALIDATORS = dict.fromkeys("abcd", 2)


def test_followers_spread_evenly_over_validators_whichever_they_met_first() -> None:
    chosen = Counter()
    for seed in range(256):
        sources = Sources(Random(seed), Timing(), 0)
        sources.choose({"a": 2, "b": 2, "stranger": 0}, 0, 0)
        chosen.update(sources.choose(VALIDATORS | {"stranger": 0}, 0, 1))
    assert set(chosen) == set(VALIDATORS)
    assert all(100 < count < 156 for count in chosen.values())


def test_a_source_that_claims_a_height_which_never_comes_is_replaced() -> None:
    sources = Sources(Random(1), Timing(), 0)
    liar, honest = sources.choose(VALIDATORS, 0, 0)
    sources.delivered(liar, 10**9)
    assert sources.choose(VALIDATORS, 0, 1) == (liar, honest)
    assert liar not in sources.choose(VALIDATORS, 0, 2 + Timing().claim_s)


def test_a_source_that_falls_ever_further_behind_is_replaced_and_a_slightly_late_one_is_not() -> None:
    sources = Sources(Random(1), Timing(), 0)
    slow, late = sources.choose(VALIDATORS, 0, 0)
    for height in range(1, 40):
        sources.delivered(slow, height // 2)
        sources.delivered(late, height - 1)
        assert late in sources.choose(VALIDATORS, height, height)
    assert slow not in sources.current


def test_many_strangers_do_not_keep_validators_from_being_probed() -> None:
    sources, peers = Sources(Random(1), Timing(), 0), VALIDATORS | dict.fromkeys(range(60), 0)
    chosen = sources.choose(peers, 0, 0)
    probed = [sources.probe(peers, 0, second, is_block_due=False) for second in range(33)]
    assert sum(peer is not None for peer in probed) == 4
    assert set(probed) & set(VALIDATORS) == set(VALIDATORS) - set(chosen)


def test_probes_start_sooner_when_a_block_is_due_and_then_slow_down() -> None:
    sources = Sources(Random(1), Timing(), 0)
    times = [tick / 2 for tick in range(50) if sources.probe(VALIDATORS, 0, tick / 2, is_block_due=True)]
    assert times == [2, 6.5, 14.5, 22.5]
