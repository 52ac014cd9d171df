"""Encoding through the cache: known records are skipped, and each new batch is stored before the next one starts."""

from collections import deque
from collections.abc import Callable, Generator, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from hashlib import sha256
from typing import Any, TypeVar

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.file_tree import Progress, silent

from .cache import EmbeddingCache
from .encoder import IMAGE_BATCH, TEXT_BATCH, Embeddings, Encoder, rgb_pixels

Record = TypeVar("Record")


def embed_images(
    encoder: Encoder, images: Iterable[NDArray[Any]], count: int, progress: Progress = silent
) -> Embeddings:
    """Encode `count` images. Another thread takes the next batch from the iterable meanwhile, so it may decode them."""

    def keyed(image: NDArray[Any]) -> tuple[bytes, NDArray[np.uint8]]:
        pixels = rgb_pixels(image)
        if pixels[0].size > encoder.spec.size**2:  # so that no batch of photographs waits at full size
            pixels = encoder.resize(pixels)
        return sha256(str(pixels.shape).encode() + pixels.tobytes()).digest(), pixels

    with closing(prefetched(map(keyed, images), IMAGE_BATCH)) as records:
        return _embed(encoder, encoder.encode_images, records, count, progress)


def embed_texts(encoder: Encoder, texts: Sequence[str], progress: Progress = silent) -> Embeddings:
    """Encode texts in batches of similar length; the result is in the given order."""
    order = np.argsort([len(text) for text in texts], kind="stable")
    records = ((sha256(texts[row].encode()).digest(), texts[row]) for row in order)
    return _embed(encoder, encoder.encode_texts, records, len(texts), progress)[np.argsort(order)]


def prefetched(records: Iterable[Record], ahead: int) -> Generator[Record, None, None]:
    """The records, of which a thread computes up to `ahead` in advance. None of them may be None."""
    source, pool = iter(records), ThreadPoolExecutor(1)

    def advance() -> Record | None:
        return next(source, None)

    try:
        waiting = deque(pool.submit(advance) for _ in range(ahead))
        while (record := waiting.popleft().result()) is not None:
            waiting.append(pool.submit(advance))
            yield record
    finally:
        pool.shutdown(cancel_futures=True)


def _embed(
    encoder: Encoder,
    encode: Callable[[list[Record]], Embeddings],
    records: Iterable[tuple[bytes, Record]],
    count: int,
    progress: Progress,
) -> Embeddings:
    embeddings = np.empty((count, 1, 1, encoder.spec.dimension), dtype=np.float32)
    batch_size = TEXT_BATCH if encoder.spec.modality == "text" else IMAGE_BATCH
    batch: dict[bytes, tuple[Record, list[int]]] = {}
    progress(0, count)
    with closing(EmbeddingCache(encoder.spec)) as cache:
        for row, (digest, record) in zip(range(count), records, strict=True):
            if (known := cache.get(digest)) is not None:
                embeddings[row] = known
            else:
                batch.setdefault(digest, (record, []))[1].append(row)
            if batch and (len(batch) == batch_size or row == count - 1):
                new = encode([waiting for waiting, _ in batch.values()])
                cache.put(list(batch), new)
                for embedding, (_, rows) in zip(new, batch.values(), strict=True):
                    embeddings[rows] = embedding
                batch.clear()
            if not batch:
                progress(row + 1, count)
    return embeddings
