"""Test vectors of the screening and clustering rules of editions 7 and 8. `models` lists the cases."""

from collections.abc import Iterator
from itertools import combinations_with_replacement, product
from pathlib import Path

import numpy as np

from bflnode.consensus.chain.label_grades import label_verdicts
from bflnode.consensus.chain.screen_records import ScreenContext, SiteContext
from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.rounds.clustering.cluster_count import choose_clusters
from bflnode.consensus.rounds.screening.verdicts import screen_updates
from bflnode.consensus.state.task_tables import ClusterHistory
from tests.consensus.economy.contract_harness import TERMS, accept, network, publish
from tests.consensus.rounds.screening.test_opposition import play

from .inputs import integers


def _verdicts(updates) -> bytes:
    """Named fields, so that a later field changes no vector."""
    fields = ("is_opposed", "is_confirmed", "is_omitted", "disagrees", "fails_label_check", "agreement_sum")
    return repr([[getattr(update, field) for field in fields] for update in updates]).encode()


def _sketch(values: np.ndarray) -> bytes:
    return bytes.fromhex("".join(f"{value + 8:x}" for value in np.clip(values, -7, 7)))


def _random_round(seed: str, count: int, shared: int) -> bytes:
    """The first site, and in large rounds also the second, has any direction, norm and history."""
    common, sites, measurements = integers(seed, 128, 2), [], []
    for position in range(count):
        name, is_odd = f"{seed} {position}", position <= count // 7
        lean, turn, rounds, episode, length, kind = integers(f"{name} choices", 6, 3).tolist()
        update = (lean if is_odd else shared) * common + integers(f"{name} update", 128, 4)
        site = SiteContext(
            position,
            samples=100,
            previous_base=NO_BLOB,
            has_trivial_labels=kind == 3,
            label_report=17 if is_odd and kind == 2 else 0,
            sketch=_sketch((turn if is_odd else 3) * update // 6 + integers(f"{name} reference", 128, 5)),
            accepted_rounds=max(0, rounds),
            is_opposed=is_odd and episode >= 0,
            is_confirmed=is_odd and episode >= 2,
        )
        agreement = int(integers(f"{name} agreement", 1, 4000)[0]) + (0 if is_odd else 4000)
        sites.append(site)
        measurements.append((200 + 30 * length if is_odd else 100, agreement, 0, _sketch(update)))
    return _verdicts(
        screen_updates(ScreenContext(tuple(sites), screens_mistakes=True), *zip(*measurements, strict=True))
    )


def opposition(_folder: Path) -> Iterator[bytes]:
    """The verdicts of single rounds, with measurements on both sides of each threshold."""
    for count, shared in ((3, 2), (4, 1), (4, 2), (7, 1), (7, 2)):
        yield b"".join(_random_round(f"{count} {shared} {number}", count, shared) for number in range(120))


def _start(harness, rounds: int) -> None:
    harness.registers = False
    publish(harness, TERMS, rounds=rounds)
    accept(harness)
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in range(4)))


def _updates(number: int, factor: int) -> np.ndarray:
    """Four updates with a common direction, of which the first is scaled."""
    updates = integers("common", 200, 9) + integers(f"round {number}", 800, 5).reshape(4, -1)
    updates[0] *= factor
    return updates


def opposition_history(_folder: Path) -> Iterator[bytes]:
    """The verdicts and stored history of a site that flips its updates twice, the second time until confirmation."""
    factors, harness = (-1, -1, 1, 1, -3, -3, -1, 1), network(edition=7)
    _start(harness, len(factors))
    for number, factor in enumerate(factors):
        settled, site = play(harness, _updates(number, factor)), harness.participant(0)
        history = bytes([site.accepted_rounds, site.is_opposed, site.is_confirmed])
        yield _verdicts(settled.aggregation.screened) + site.sketch + history


def label_rule(_folder: Path) -> Iterator[bytes]:
    """The failures and strikes for all sets of three reports, and for each proportion of confused sites."""
    for count, reports in ((3, (*range(12), *range(17, 28))), (4, range(12)), (14, (0, 9, 25))):
        rounds = product(combinations_with_replacement(reports, count), range(4))
        yield b"".join(bytes(one) for chosen, strikes in rounds for one in label_verdicts(chosen, [strikes] * count))


def label_bits(_folder: Path) -> Iterator[bytes]:
    """The verdicts of edition 8 for all sets of one-bit reports, also if the first site has inputs on another scale."""
    for count in range(3, 7):
        rounds = []
        for reports, exponent in product(product((0, 16), repeat=count), (0, 5, 6)):
            sites = tuple(SiteContext(index, 100, NO_BLOB, label_report=one) for index, one in enumerate(reports))
            context = ScreenContext(sites, screens_mistakes=True, checks_labels=True, is_second_version=True)
            exponents = (exponent, *[0] * (count - 1))
            rounds.append(_verdicts(screen_updates(context, [100] * count, [5000] * count, exponents, ())))
        yield b"".join(rounds)


def stored_sketches(_folder: Path) -> Iterator[bytes]:
    """The sketch hashes and reference sketches that edition 8 stores while a site flips its updates."""
    factors, harness = (-1, -1, 1, 1), network(edition=8)
    _start(harness, len(factors))
    for number, factor in enumerate(factors):
        settled = play(harness, _updates(number, factor))
        updates, sites = settled.aggregation.screened, settled.screen.sites
        stored = [(one.sketch, one.sketch_hash) for one in updates], [site.sketch for site in sites]
        yield _verdicts(updates) + repr(stored).encode() + harness.participant(0).sketch


def agreement_without_sketches(_folder: Path) -> Iterator[bytes]:
    """The verdicts of edition 8 for a small model, in which one site disagrees, before and after convergence."""
    sites = tuple(SiteContext(index, 100, NO_BLOB, expected_sum=20_000 * (index == 0)) for index in range(4))
    for is_strict in (False, True):
        context = ScreenContext(sites, screens_mistakes=True, is_strict=is_strict, is_second_version=True)
        rounds = ((-3000, typical, typical + 1, typical + 2) for typical in range(0, 6000, 100))
        yield b"".join(_verdicts(screen_updates(context, [100] * 4, agreements, (), ())) for agreements in rounds)


def cluster_choice(_folder: Path, max_clusters: int = 8, **kind: bool) -> Iterator[bytes]:
    """Labels and mean similarities while three groups appear and fade, with an outlier and an absent site."""
    for level, contrast in ((1500, 600), (2500, 3000), (3000, 1500), (4000, 2000), (6000, 1500), (6000, 3000)):
        history, rounds = ClusterHistory(**kind), []
        for number in range(14):
            sites = np.array([site for site in range(10) if site != number and (site < 9 or number in (0, 13))])
            strength = contrast if number < 6 else 0
            matrix = level + strength * np.equal.outer(sites % 3, sites % 3)
            matrix[:, sites == 8] = level - strength
            pairs = matrix[np.triu_indices(len(sites), 1)]
            triangle = (pairs + integers(f"round {number}", len(pairs), 500)).astype(">i2").tobytes()
            labels, history = choose_clusters(
                history, tuple(bytes([site]) * 32 for site in sites), triangle, max_clusters
            )
            rounds.append(bytes(labels) + history.triangle)
        yield b"".join(rounds)
