"""Encoding through the cache: known records are skipped, and each new batch is stored when it is finished."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from hashlib import sha256
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.support.progress import Progress, RecordsToEncode, silent

from .cache import EmbeddingCache
from .encoder import Embeddings, Encoder, Record, rgb_pixels


def embed_images(
    encoder: Encoder, images: Iterable[NDArray[Any]], count: int, progress: Progress = silent
) -> Embeddings:
    """Encode `count` images. The iterable is consumed while earlier batches run, so it may decode them."""

    def keyed(image: NDArray[Any]) -> tuple[bytes, NDArray[np.uint8]]:
        pixels = rgb_pixels(image)
        if pixels[0].size > encoder.spec.size**2:  # as `decode_shrunk` does, so that an array and its file share a key
            pixels = encoder.resize(pixels)
        return sha256(str(pixels.shape).encode() + pixels.tobytes()).digest(), pixels

    encoder.require_modality("image")
    return _embed(encoder, map(keyed, images), count, progress)


def embed_texts(encoder: Encoder, texts: Sequence[str], progress: Progress = silent) -> Embeddings:
    """Encode texts in batches of similar length; the result is in the given order."""
    encoder.require_modality("text")
    order = np.argsort([len(text) for text in texts], kind="stable")
    records = ((sha256(texts[row].encode()).digest(), texts[row]) for row in order.tolist())
    return _embed(encoder, records, len(texts), progress)[np.argsort(order)]


def _embed(encoder: Encoder, records: Iterable[tuple[bytes, Record]], count: int, progress: Progress) -> Embeddings:
    embeddings = np.empty((count, 1, 1, encoder.spec.dimension), dtype=np.float32)
    pending: dict[bytes, list[int]] = {}
    done, total = 0, RecordsToEncode(count)

    def fill(rows: list[int], embedding: NDArray[np.float32]) -> None:
        nonlocal done
        embeddings[rows] = embedding
        done += len(rows)

    def unknown() -> Iterator[tuple[bytes, Record]]:
        for row, (digest, record) in zip(range(count), records, strict=True):
            if digest in pending:
                pending[digest].append(row)
            elif (known := cache.get(digest)) is not None:
                fill([row], known)
                progress(done, total)
            else:
                pending[digest] = [row]
                yield digest, record

    def store(digests: list[bytes], new: Embeddings) -> None:
        cache.put(digests, new)
        for digest, embedding in zip(digests, new, strict=True):
            fill(pending.pop(digest), embedding)
        progress(done, total)

    progress(0, total)
    with closing(EmbeddingCache(encoder.spec)) as cache:
        encoder.encode_stream(unknown(), store)
    return embeddings
