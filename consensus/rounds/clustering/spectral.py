"""Deterministic spectral clustering of a correlation matrix (BFLN, section 4.2), and its centroids (section 4.3).

This is a consensus rule: every node derives the same clusters and centroids from the matrix in an AGGREGATE
transaction. The matrix's encoding is also defined here; `fl.aggregate` computes the correlations.

The module uses no floating point, even for intermediate values. Numbers are numpy int64, whose sums do not depend on
order, thread count, vector width or numpy's version unless they overflow; each product says why it cannot overflow.

Fixed point: a *fraction* is an integer in units of 2^-30 ("Q30"). The affinity L = D^-1/2 A D^-1/2 has spectral radius
at most 1, so every row of L, every unit vector, every rotation and every row of a matrix with orthonormal columns has
Euclidean norm at most 1 (up to 2^-12 of rounding). By the Cauchy-Schwarz inequality, each partial sum of a product of
two such rows is at most 2^60 * (1 + 2^-11) < 2^63, for any number of clients.
"""

import hashlib
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from math import isqrt
from typing import TypeAlias

import numpy as np
import numpy.typing as npt

from bflnode.consensus.codec.rejection import Reason, Rejection

Integers: TypeAlias = npt.NDArray[np.int64]
SimilarityMatrix: TypeAlias = Integers | Sequence[Sequence[int]]

SIMILARITY_ONE = 10_000
"""A correlation of 1: a correlation r travels as the integer r * 10^4, rounded half to even."""

MAX_MATRIX_CLIENTS = 1024
"""Bounds time and the int64 sums below; an AGGREGATE transaction (128 KiB) can't carry more than 256 clients."""

FRACTION_BITS = 30
"""Two fractions multiply to 60 bits: the most that leaves room for rounding and a sign in int64."""

FRACTION_ONE = 1 << FRACTION_BITS

EXTRA_COLUMNS = 4
"""Columns iterated beyond those asked for, so that a close (C+1)-th eigenvalue doesn't slow convergence down."""

BASIS_PER_COLUMN = 5
"""Size of the Krylov basis in blocks: of 3 to 8, 5 and 6 were fastest where there is structure (1 or 2 restarts)."""

DENSE_LIMIT = 40
"""Up to so many clients the whole matrix is diagonalised: as fast as iterating, and convergence is no question."""

RESIDUAL_TOLERANCE = 1 << (FRACTION_BITS - 18)
"""|Lv - lambda v| <= 2^-18: what rounding correlations to 10^-4 does to L at 256 clients, so less would be noise."""

DEPENDENT_BELOW = 1 << (FRACTION_BITS - 22)
"""A unit vector that is shorter than 2^-22 outside the basis depends on it: rounding alone leaves up to 2^-25."""

RESTART_LIMIT = 24
"""Bounds the time on matrices without structure, where the C-th and the next eigenvalues can be arbitrarily close."""

SWEEP_LIMIT = 16
"""Jacobi converges quadratically: 7 to 11 sweeps were needed, also on random matrices."""

ROTATION_TOLERANCE = 1 << 4
"""Off-diagonal entries up to 2^-26 count as zero: just above what rounding itself leaves."""

POINT_BITS = 24
"""k-means in units of 2^-24: a squared distance is at most 4 * 2^48, and 1,024 of them sum to at most 2^60."""

START_LIMIT = 12
"""Farthest-first starts from so many first points, evenly spaced over the clients, besides the greedy start."""

LLOYD_LIMIT = 50
"""Passes of k-means; integer rounding could cycle, so there must be a bound. Up to 28 were seen at 256 clients."""

MOVE_LIMIT = 250
"""Moves of single clients after that, bounded for the same reason. Up to 182 were seen at 256 clients."""


def upper_triangle(size: int) -> npt.NDArray[np.bool_]:
    """The mask of a square matrix's strict upper triangle, which selects each pair once, row by row."""
    indices = np.arange(size)
    return indices[:, np.newaxis] < indices


def matrix_from_triangle(triangle: bytes, clients: int) -> Integers:
    """Decodes a similarity matrix from the form that travels in a block.

    Args:
        triangle: the strict upper triangle row by row, each entry a big-endian int16.
        clients: number of clients, at least 1; known from the chain, not from the sender.

    Returns:
        Symmetric matrix (clients, clients) int64 with SIMILARITY_ONE on the diagonal.

    Raises:
        Rejection: MALFORMED where the length isn't that of `clients`, or an entry is outside [-10^4, 10^4].
    """
    assert 1 <= clients <= MAX_MATRIX_CLIENTS, clients
    expected_bytes = clients * (clients - 1)
    if len(triangle) != expected_bytes:
        raise Rejection(Reason.MALFORMED, what="similarity matrix", size_bytes=len(triangle), expected=expected_bytes)
    entries = np.frombuffer(triangle, dtype=">i2").astype(np.int64)
    outside = np.flatnonzero(np.abs(entries) > SIMILARITY_ONE)
    if outside.size:
        first = int(outside[0])
        raise Rejection(
            Reason.MALFORMED, what="similarity", index=first, value=int(entries[first]), limit=SIMILARITY_ONE
        )
    matrix = np.zeros((clients, clients), dtype=np.int64)
    matrix[upper_triangle(clients)] = entries
    matrix += matrix.T
    np.fill_diagonal(matrix, SIMILARITY_ONE)
    return matrix


def triangle_from_matrix(similarity: SimilarityMatrix) -> bytes:
    """Encodes a similarity matrix for an AGGREGATE transaction: the inverse of `matrix_from_triangle`."""
    matrix = _checked(similarity)
    return matrix[upper_triangle(len(matrix))].astype(">i2").tobytes()


def cluster(similarity: SimilarityMatrix, clusters: int) -> tuple[int, ...]:
    """Partitions clients by normalised spectral clustering (Shi and Malik, 2000), for BFLN's section 4.2.

    Clients are placed by the leading eigenvectors of D^-1 A and grouped by k-means. Deviations: the affinity is 1 + r
    with a zero diagonal, since a third of the correlations is negative in early rounds and raw r breaks the method; all
    arithmetic is fixed point; k-means is started deterministically. Rows aren't scaled to length 1 (Ng, Jordan and
    Weiss, 2001), which finds planted clusters less often.

    Where the matrix leaves nothing to decide no arithmetic is done: with `clusters >= clients` every client is its own
    cluster; clients with identical rows (identical models) share one, where that makes at most `clusters` of them; and
    if all pairs are equally similar all clients are one cluster, for any other partition would be arbitrary.

    Args:
        similarity: symmetric (clients, clients) integers in [-10^4, 10^4], SIMILARITY_ONE on the diagonal.
        clusters: how many clusters to look for, at least 1.

    Returns:
        A label for each client, numbered 0, 1, 2... by first appearance; at most `clusters` different ones.
    """
    assert clusters >= 1, clusters
    matrix = _checked(similarity)
    clients = len(matrix)
    if clusters >= clients:
        return tuple(range(clients))
    identical = by_first_appearance([row.tobytes() for row in matrix])
    if max(identical) < clusters:
        return identical
    pairs = matrix[upper_triangle(clients)]
    if clusters == 1 or np.all(pairs == pairs[0]):
        return (0,) * clients
    affinity = _affinity(matrix)
    roots = _root_degrees(affinity)
    eigenvectors = _leading_eigenvectors(_normalised(affinity, roots), clusters)
    return by_first_appearance(_k_means(_points(eigenvectors, roots), clusters).tolist())


def spectral_partitions(similarity: SimilarityMatrix, max_clusters: int) -> Iterator[tuple[int, ...]]:
    """The labels for `max_clusters` down to two clusters, as in `cluster`, from a single eigendecomposition."""
    if max_clusters <= 1:
        return
    affinity = _affinity(_checked(similarity))
    roots = _root_degrees(affinity)
    eigenvectors = _leading_eigenvectors(_normalised(affinity, roots), max_clusters)
    for count in range(max_clusters, 1, -1):
        yield by_first_appearance(_k_means(_points(eigenvectors[:count], roots), count).tolist())


def centroids(similarity: SimilarityMatrix, labels: Sequence[int]) -> tuple[int, ...]:
    """Finds the client closest to the mean of each cluster: BFLN, eq. 4-6.

    Args:
        similarity: as for `cluster`.
        labels: a label for each client, as `cluster` returns them.

    Returns:
        One client index for each label, in the order of labels; ties go to the lowest index (a pair always ties).
    """
    distances = distances_to_means(similarity, labels)
    clusters = members_by_label(labels, range(len(labels)))
    return tuple(min(members, key=distances.__getitem__) for members in clusters)


def distances_to_means(similarity: SimilarityMatrix, labels: Sequence[int]) -> tuple[int, ...]:
    """Each client's scaled squared distance to the mean of its cluster. Only those of one cluster are comparable.

    A client's point is its row over *all* clients, the diagonal included. With s members, the sum over j of
    (s * S_ij - sum_k S_kj)^2 is s^2 times the squared distance of BFLN's eq. 6: it orders clients alike, exactly.
    """
    matrix = _checked(similarity)
    assert len(labels) == len(matrix), (len(labels), len(matrix))
    assert by_first_appearance(labels) == tuple(labels), labels
    distances = np.zeros(len(matrix), dtype=np.int64)
    label_of = np.asarray(labels, dtype=np.int64)
    for label in range(max(labels) + 1):
        members = np.flatnonzero(label_of == label)
        points = matrix[members]
        # |s*S - sum| <= 2 * 1024 * 10^4 < 2^25; the sum of 1,024 squares is below 2^60.
        offsets = len(members) * points - points.sum(axis=0)
        distances[members] = (offsets * offsets).sum(axis=1)
    return tuple(distances.tolist())


def _checked(similarity: SimilarityMatrix) -> Integers:
    """The matrix as int64. Bytes from a peer come through `matrix_from_triangle`, so a fault here is our own."""
    matrix = np.asarray(similarity)
    assert matrix.dtype.kind == "i", matrix.dtype
    matrix = matrix.astype(np.int64)
    assert matrix.shape == (len(matrix), len(matrix)), matrix.shape
    assert 1 <= len(matrix) <= MAX_MATRIX_CLIENTS, len(matrix)
    assert np.abs(matrix).max() <= SIMILARITY_ONE
    assert np.array_equal(matrix, matrix.T)
    assert (np.diagonal(matrix) == SIMILARITY_ONE).all()
    return matrix


def by_first_appearance(keys: Sequence[object]) -> tuple[int, ...]:
    """Numbers equal keys alike: 0 for the first key, 1 for the first that differs, and so on."""
    numbers: dict[object, int] = {}
    return tuple(numbers.setdefault(key, len(numbers)) for key in keys)


def members_by_label(labels: Sequence[int], members: Iterable[int]) -> list[list[int]]:
    """The members of each cluster, given one label per member."""
    groups: list[list[int]] = [[] for _ in range(max(labels) + 1)]
    for member, label in zip(members, labels, strict=True):
        groups[label].append(member)
    return groups


def _product(left: Integers, right: Integers) -> Integers:
    """Product of fractions, `left @ right.T`, for matrices whose rows have norm at most 1.

    `einsum` sums integers with vector instructions; `@` on integers doesn't, and took twice as long.
    """
    return _rescaled(np.einsum("ij,kj->ik", left, right))


def _rescaled(products: Integers) -> Integers:
    """Takes sums of products of two fractions back to fractions, rounding to nearest."""
    return (products + (FRACTION_ONE >> 1)) >> FRACTION_BITS


def _affinity(matrix: Integers) -> Integers:
    """10^4 + S with a zero diagonal; a client without affinity to anybody (-1 with everybody) keeps its own.

    So no degree is zero, and such a client is a component like any other: it has an eigenvalue 1 of its own.
    """
    affinity = matrix + SIMILARITY_ONE
    np.fill_diagonal(affinity, 0)
    isolated = np.flatnonzero(affinity.sum(axis=1) == 0)
    affinity[isolated, isolated] = 2 * SIMILARITY_ONE
    return affinity


def _root_degrees(affinity: Integers) -> Integers:
    """Square roots of the row sums in units of 2^-16: row sums are in [1, 2^25), so these are in [2^16, 2^29)."""
    return np.array([isqrt(degree << 32) for degree in affinity.sum(axis=1).tolist()], dtype=np.int64)


def _normalised(affinity: Integers, roots: Integers) -> Integers:
    """D^-1/2 A D^-1/2 as fractions, exactly symmetric."""
    # A_ij < 2^15, so A_ij << 44 < 2^59; A_ij <= D_ii, so the quotient is at most 2^28 * sqrt(D_ii) < 2^41.
    halfway = (affinity << 44) // roots[:, np.newaxis]
    # halfway << 18 < 2^59; A_ij <= sqrt(D_ii D_jj), so the quotient is at most 2^30.
    upper = np.triu((halfway << 18) // roots[np.newaxis, :])
    return upper + np.triu(upper, k=1).T


def _leading_eigenvectors(matrix: Integers, count: int) -> Integers:
    """The eigenvectors of the `count` largest eigenvalues, as rows (count, clients) of fractions.

    Block Krylov iteration with Rayleigh and Ritz's projection (Saad, Numerical Methods for Large Eigenvalue Problems,
    2011, ch. 6): a basis is grown from a block by multiplying with the matrix, the matrix is diagonalised within that
    basis, and the best vectors start the next one. It needs no shift and no bound on the spectrum, which peers choose.
    """
    clients = len(matrix)
    columns = count + EXTRA_COLUMNS
    basis_size = columns * BASIS_PER_COLUMN
    if clients <= max(DENSE_LIMIT, basis_size):
        return _eigen(matrix)[1][:count]
    block = _start_block(columns, clients)
    for _ in range(RESTART_LIMIT):
        basis, images = _krylov_basis(matrix, block, basis_size)
        projected = _product(images, basis)
        values, rotations = _eigen((projected + projected.T) >> 1)
        block = _product(rotations[:columns], np.ascontiguousarray(basis.T))
        block_images = _product(rotations[:columns], np.ascontiguousarray(images.T))
        residuals = block_images[:count] - _rescaled(values[:count, np.newaxis] * block[:count])
        # A residual's entries are at most 2^31 and its norm at most 2^31: the sum of squares is at most 2^62.
        if int((residuals * residuals).sum(axis=1).max()) <= RESIDUAL_TOLERANCE**2:
            break
    return block[:count]


def _start_block(columns: int, clients: int) -> Integers:
    """Fixed pseudo-random rows (columns, clients), below 2^20: any will do that no eigenvector is orthogonal to."""
    stream = hashlib.shake_256(b"bfl1:spectral-start").digest(columns * clients * 4)
    return (np.frombuffer(stream, dtype=">i4").astype(np.int64) >> 11).reshape(columns, clients)


def _krylov_basis(matrix: Integers, block: Integers, size: int) -> tuple[Integers, Integers]:
    """Grows an orthonormal basis from the rows of `block`; returns it and its images under `matrix`, both by rows.

    The basis ends early where the block spans an invariant subspace: then nothing is left to add.
    """
    basis = np.empty((0, len(matrix)), dtype=np.int64)
    images = np.empty((0, len(matrix)), dtype=np.int64)
    while len(basis) < size:
        grown = _extended(basis, block[: size - len(basis)])
        fresh = grown[len(basis) :]
        if not len(fresh):
            break
        block = _product(fresh, matrix)
        basis, images = grown, np.concatenate((images, block))
    return basis, images


def _extended(basis: Integers, vectors: Integers) -> Integers:
    """Appends to orthonormal rows what is new in `vectors`, by Gram and Schmidt's method run twice on each.

    The second run removes what rounding left (Giraud et al., 2005: twice is enough). What a vector
    has of its own must be more than rounding, or it is dropped.
    """
    rows = list(basis)
    for vector in vectors:
        candidate = _unit(vector)
        for _ in range(2):
            if candidate is None or not rows:
                break
            known = np.stack(rows)
            shares = _rescaled(known @ candidate)
            candidate = _unit(candidate - _rescaled(shares @ known), minimum=DEPENDENT_BELOW)
        if candidate is not None:
            rows.append(candidate)
    return np.stack(rows) if rows else basis


def _unit(vector: Integers, minimum: int = 1) -> Integers | None:
    """Scales a vector of norm at most 2^31 to norm 1, or gives None where its norm is below `minimum`."""
    norm = isqrt(int(vector @ vector))
    return None if norm < minimum else (vector << FRACTION_BITS) // norm


def _eigen(matrix: Integers) -> tuple[Integers, Integers]:
    """All eigenvalues, largest first, and eigenvectors by rows, of a symmetric matrix of fractions of norm at most 1.

    Jacobi's method with the rotations of a round-robin tournament: the pairs of one round are disjoint, so that they
    are applied together (Golub and Van Loan, Matrix Computations, 2013, section 8.5).
    """
    size = len(matrix)
    both = np.stack((matrix, np.eye(size, dtype=np.int64) * FRACTION_ONE))
    rounds = _tournament(size)
    for _ in range(SWEEP_LIMIT):
        if not sum(_rotate(both, *pairs) for pairs in rounds):
            break
    eigenvalues = np.diagonal(both[0])
    order = np.argsort(-eigenvalues, kind="stable")
    return eigenvalues[order], both[1][order]


@lru_cache(maxsize=4)
def _tournament(size: int) -> list[tuple[list[tuple[int, int]], Integers, Integers]]:
    """Rounds of disjoint pairs that together hold each pair of `size` indices once (the circle method).

    Returns:
        For each round: its pairs, their positions in a flattened matrix, and each index's partner (itself if none).
    """
    seats = list(range(size + size % 2))
    rounds = []
    for _ in range(len(seats) - 1):
        half = len(seats) // 2
        seated = zip(seats[:half], reversed(seats[half:]), strict=True)
        pairs = [(min(pair), max(pair)) for pair in seated if max(pair) < size]
        partners = np.arange(size)
        for first, second in pairs:
            partners[first], partners[second] = second, first
        rounds.append((pairs, np.array([first * size + second for first, second in pairs]), partners))
        seats = [seats[0], seats[-1], *seats[1:-1]]
    return rounds


def _rotate(both: Integers, pairs: list[tuple[int, int]], positions: Integers, partners: Integers) -> bool:
    """Applies in place, to the stacked values and vectors, the rotations that make the pairs' values zero.

    Whole matrices take fewer NumPy calls than selected rows. A cosine of 1 leaves a row exactly as it is.

    Returns:
        Whether any pair needed a rotation.
    """
    values = both[0]
    offs = values.take(positions).tolist()
    active = [(pair, off) for pair, off in zip(pairs, offs, strict=True) if abs(off) > ROTATION_TOLERANCE]
    if not active:
        return False
    diagonal, cosines, sines = values.diagonal().tolist(), [FRACTION_ONE] * len(values), [0] * len(values)
    for (first, second), off in active:
        cosines[first], sines[first] = _rotation(diagonal[first], diagonal[second], off)
        cosines[second], sines[second] = cosines[first], -sines[first]
    cosine, sine = np.array((cosines, sines), dtype=np.int64)
    # cosine * a + sine * b <= sqrt(2) * 2^60, as |a| and |b| are at most 2^30 and (cosine, sine) has norm 2^30.
    _combine(both, cosine[:, np.newaxis], sine[:, np.newaxis], partners)
    _combine(values, cosine, sine, partners)
    return True


def _combine(array: Integers, cosine: Integers, sine: Integers, partners: Integers) -> None:
    """Sets each slice along axis 1 to `_rescaled(cosine * itself + sine * its partner)`, in place."""
    others = array.take(partners, axis=1)
    others *= sine
    array *= cosine
    array += others
    array += FRACTION_ONE >> 1
    array >>= FRACTION_BITS


def _rotation(upper: int, lower: int, off: int) -> tuple[int, int]:
    """Cosine and sine, as fractions, of the smaller rotation that diagonalises [[upper, off], [off, lower]].

    With d = upper - lower, h = sqrt(d^2 + 4 off^2): cos^2 = (1 + |d| / h) / 2 and sin = off / (h cos), with d's sign.
    """
    difference = upper - lower
    hypotenuse = isqrt((difference * difference + 4 * off * off) << 2 * FRACTION_BITS)
    cosine = isqrt((FRACTION_ONE * FRACTION_ONE + (abs(difference) << 3 * FRACTION_BITS) // hypotenuse) >> 1)
    sine = (off << 3 * FRACTION_BITS) // (hypotenuse * cosine)
    return cosine, sine if difference >= 0 else -sine


def _points(eigenvectors: Integers, roots: Integers) -> Integers:
    """The clients as points (clients, columns): D^-1/2 times the eigenvectors, in units of 2^-POINT_BITS.

    One common factor, the smallest root of a degree, makes every factor at most 1. Columns of a matrix with orthonormal
    rows have norm at most 1, so the points have too.
    """
    # Both factors are below 2^30.
    scaled: Integers = eigenvectors.T * roots.min() // roots[:, np.newaxis]
    return scaled >> (FRACTION_BITS - POINT_BITS)


def _k_means(points: Integers, clusters: int) -> Integers:
    """Labels (clients,) of the best of several k-means runs: the lowest inertia, of equal ones the earliest.

    The runs are independent, but advance together along the first axis of each array: at these sizes, a NumPy call
    costs more than its arithmetic.
    """
    distances = _squared_distances(points, points[np.newaxis])[0]
    count = len(points)
    firsts = sorted({index * count // START_LIMIT for index in range(START_LIMIT)})
    starts = np.vstack((_greedy_start(distances, clusters), _farthest_first(distances, np.array(firsts), clusters)))
    inertias, labels = _moved_singly(points, _lloyd(points, points[starts]), clusters)
    best: Integers = labels[inertias.argmin()]
    return best


def _squared_distances(points: Integers, centres: Integers) -> Integers:
    """Squared Euclidean distances (runs, centres, points) in units of 2^-48, at most 4 * 2^48.

    `centres` is (runs, centres, columns). |c|^2 + |p|^2 - 2 c.p is exact in integers, and no term exceeds 2^50.
    """
    products = np.einsum("rcd,pd->rcp", centres, points)
    found: Integers = (centres * centres).sum(axis=2, keepdims=True) + (points * points).sum(axis=1) - 2 * products
    return found


def _farthest_first(distances: Integers, firsts: Integers, clusters: int) -> Integers:
    """Start centres (runs, clusters): each next is farthest from those chosen, ties to the lowest (Gonzalez, 1985)."""
    chosen = [firsts]
    nearest = distances[firsts]
    while len(chosen) < clusters:
        chosen.append(nearest.argmax(axis=1))
        nearest = np.minimum(nearest, distances[chosen[-1]])
    return np.stack(chosen, axis=1)


def _greedy_start(distances: Integers, clusters: int) -> list[int]:
    """Indices of start centres: each next one lowers the inertia most; ties to the lowest index."""
    chosen = [int(np.argmin(distances.sum(axis=1)))]
    nearest = distances[chosen[0]]
    while len(chosen) < clusters:
        chosen.append(int(np.argmin(np.minimum(distances, nearest).sum(axis=1))))
        nearest = np.minimum(nearest, distances[chosen[-1]])
    return chosen


def _means(points: Integers, labels: Integers, wanted: Integers) -> tuple[Integers, Integers]:
    """The centres, rounded down, and the sizes of some clusters of each run. An empty cluster's centre is zero.

    Args:
        points: (clients, columns).
        labels: (runs, clients).
        wanted: the clusters' labels: (clusters,) for all runs, or (runs, clusters).
    """
    members = (labels[:, np.newaxis] == wanted[..., np.newaxis]).astype(np.int64)
    sizes = members.sum(axis=2)
    sums = np.einsum("rcp,dp->rcd", members, np.ascontiguousarray(points.T))
    return sums // np.maximum(1, sizes)[..., np.newaxis], sizes


def _lloyd(points: Integers, centres: Integers) -> Integers:
    """Labels (runs, clients) by Lloyd's k-means from given centres. A cluster left empty keeps its centre."""
    centres, running = centres.copy(), np.arange(len(centres))
    labels: Integers = _squared_distances(points, centres).argmin(axis=1)
    for _ in range(LLOYD_LIMIT):
        previous = labels[running]
        means, sizes = _means(points, previous, np.arange(centres.shape[1]))
        centres[running] = np.where(sizes[..., np.newaxis] > 0, means, centres[running])
        labels[running] = _squared_distances(points, centres[running]).argmin(axis=1)
        running = running[(labels[running] != previous).any(axis=1)]
        if not len(running):
            break
    return labels


def _moved_singly(points: Integers, labels: Integers, clusters: int) -> tuple[Integers, Integers]:
    """Improves each run's partition by the best move of one client until none helps (Hartigan, 1975).

    Moving a client from a cluster of s to one of t members changes the inertia by t / (t + 1) times its squared
    distance to the new centre less s / (s - 1) times that to its own. It also fills clusters that Lloyd's method left
    empty.

    Returns:
        The inertias (runs,) and the labels (runs, clients).
    """
    everyone, runs = np.arange(len(points)), np.arange(len(labels))[:, np.newaxis]
    labels, running = labels.copy(), runs[:, 0]
    means, sizes = _means(points, labels, np.arange(clusters))
    distances = _squared_distances(points, means)
    for _ in range(MOVE_LIMIT):
        rows, own = running[:, np.newaxis], labels[running]
        own_sizes, target_sizes = sizes[rows, own], sizes[running, :, np.newaxis]
        # Squared distances are at most 2^50 and sizes at most 2^10.
        savings = distances[rows, own, everyone] * own_sizes // np.maximum(1, own_sizes - 1)
        changes = distances[running] * target_sizes // (target_sizes + 1) - savings[:, np.newaxis]
        changes[runs[: len(running)], own, everyone] = 0
        by_client = changes.swapaxes(1, 2).reshape(len(running), -1)  # ties go to the lowest client, then label
        helps = by_client.min(axis=1) < 0
        if not helps.any():
            break
        running, (client, label) = running[helps], np.divmod(by_client.argmin(axis=1)[helps], clusters)
        outdated = np.stack((labels[running, client], label), axis=1)
        labels[running, client] = label
        means, sizes[rows[helps], outdated] = _means(points, labels[running], outdated)
        distances[rows[helps], outdated] = _squared_distances(points, means)
    return distances[runs, labels, everyone].sum(axis=1), labels
