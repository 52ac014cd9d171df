"""Records per second from files to embeddings, in bflnode and in the libraries that one would use instead.

    pip install sentence-transformers timm
    python -m benchmarks.encoder_throughput --banking77 TABLE.csv --cifar10 IMAGE_FOLDER

Fetch the three built-in encoders first. `data add` and `model predict` are the functions that these commands call to
read and encode their input; the former starts with an empty embedding cache, and fills it. Imports and the loading of
weights are not timed. All contenders run on the CPU in float32, with the same weights, threads, token limit and image
size. Each alternative gets the fastest of three batch sizes, and then the contenders take turns.

Short texts are from Banking77, and mixed ones join up to 31 of them. Small images are from CIFAR-10, and large ones are
JPEG mosaics. The recorded runs have 500 short texts, 192 small and 12 large images for ResNet-18, and 16 and 8 for
DINOv2. On 80 mixed texts, `data add` encoded 39 per second (37 to 42) and sentence-transformers 32 (29 to 34). The
libraries' embeddings agree with bflnode's to 4e-6; torchvision's faster resizing would move them by up to 1e-3.
"""

import argparse
import csv
import json
import os
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass
from functools import partial
from importlib.metadata import version
from itertools import islice
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import torch
from numpy.typing import NDArray
from PIL import Image

from bflnode.fl.data.manifest import Preprocessing
from bflnode.fl.data.samples import content_digest
from bflnode.fl.data.splitting import all_records
from bflnode.fl.encoders import Encoder, load_encoder, resolve_encoder
from bflnode.fl.encoders.cache import CACHE_VARIABLE, clear_cache
from bflnode.fl.encoders.side_files import IMAGENET_MEAN, IMAGENET_STD
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.serving.unlabelled import read_unlabelled
from bflnode.fl.tables.loading import TableOptions

Vectors = NDArray[np.float32]
"""(records, dimension), in the order of the input and of any length."""

Alternatives = dict[str, Callable[[int], Vectors]]
"""By name: encodes a case's input with a batch size."""


@dataclass(frozen=True, slots=True)
class Case:
    """An encoder, a kind of input, the default number of records, and the batch sizes that alternatives try."""

    encoder: str
    kind: str
    records: int
    batch_sizes: tuple[int, ...]


CASES = {
    "minilm-short": Case("minilm", "short", 500, (16, 32, 128)),
    "minilm-mixed": Case("minilm", "mixed", 80, (1, 4, 16)),
    "resnet18-small": Case("resnet18", "small", 192, (16, 32, 64)),
    "resnet18-large": Case("resnet18", "large", 12, (2, 4, 12)),
    "dinov2-small": Case("dinov2-small", "small", 16, (2, 4, 16)),
    "dinov2-large": Case("dinov2-small", "large", 8, (2, 4, 8)),
}

MAX_SENTENCES = 32
"""Maximum sentences in a mixed text. The count is log-uniform, and the longest texts exceed the token limit."""

PHOTOGRAPH_SIZE = (4000, 3000)
"""A phone's 12 megapixels."""

MAX_DISTANCE = 1e-4
"""Between embeddings of length 1 that differ only by rounding."""

OTHER_PIXELS = "torchvision decoding"
"""Its resize rounds differently from Pillow's, so its embeddings only have to be within `MAX_OTHER_DISTANCE`."""

MAX_OTHER_DISTANCE = 0.1

PACKAGES = ("torch", "torchvision", "transformers", "sentence-transformers", "timm", "pillow")


@dataclass(frozen=True, slots=True)
class Result:
    """One contender in one case. `distance` is the largest from `model predict`, between embeddings of length 1."""

    case: str
    records: int
    contender: str
    batch_size: int | None
    records_per_s: list[float]
    cpu_ms_per_record: float
    distance: float


def read_column(table: Path) -> list[str]:
    with table.open(newline="") as file:
        return [row["text"] for row in csv.DictReader(file)]


def write_texts(source: Path, case: Case, count: int, folder: Path) -> Path:
    sentences, generator = sorted(set(map(str.strip, read_column(source)))), np.random.default_rng(0)
    if case.kind == "short":
        texts = [sentences[row] for row in generator.permutation(len(sentences))[:count]]
    else:
        lengths = (MAX_SENTENCES ** generator.random(count)).astype(int)
        texts = [" ".join(generator.choice(sentences, length)) for length in lengths]
    with (folder / "texts.csv").open("w", newline="") as file:
        csv.writer(file).writerows([("text", "label"), *((text, "ab"[row % 2]) for row, text in enumerate(texts))])
    return folder / "texts.csv"


def write_images(source: Path, case: Case, count: int, folder: Path) -> Path:
    """Small images are CIFAR-10's own files. A large one is an enlarged mosaic of 32 by 24 of them, of about 2 MB."""
    files, generator = sorted(source.rglob("*.jpg")), np.random.default_rng(0)
    chosen = [files[row] for row in generator.permutation(len(files))]
    tiles = np.stack([np.asarray(Image.open(file)) for file in chosen[:768]])
    for number in range(count if case.kind == "large" else min(count, len(chosen))):
        target = folder / "images" / "ab"[number % 2] / f"{number:06}.jpg"
        target.parent.mkdir(parents=True, exist_ok=True)
        if case.kind == "small":
            target.write_bytes(chosen[number].read_bytes())
        else:
            mosaic = tiles[generator.integers(len(tiles), size=(24, 32))].transpose(0, 2, 1, 3, 4).reshape(768, 1024, 3)
            Image.fromarray(mosaic).resize(PHOTOGRAPH_SIZE).save(target, quality=90)
    return folder / "images"


def text_alternatives(encoder: Encoder, table: Path) -> Alternatives:
    from sentence_transformers import SentenceTransformer
    from transformers import AutoModel, AutoTokenizer

    sentence_model = SentenceTransformer(str(encoder.folder), device="cpu", local_files_only=True)
    sentence_model.max_seq_length = encoder.spec.size
    tokenizer, model = AutoTokenizer.from_pretrained(encoder.folder), AutoModel.from_pretrained(encoder.folder)

    def loop(batch_size: int) -> Vectors:
        texts, parts = read_column(table), []
        for start in range(0, len(texts), batch_size):
            batch = texts[start : start + batch_size]
            inputs = tokenizer(batch, padding=True, truncation=True, max_length=encoder.spec.size, return_tensors="pt")
            parts.append((model(**inputs).last_hidden_state * inputs["attention_mask"][..., None]).sum(dim=1))
        return torch.cat(parts).numpy()

    return {
        "sentence-transformers": lambda size: sentence_model.encode(read_column(table), batch_size=size),
        "transformers loop": torch.inference_mode()(loop),
    }


def image_model(encoder: Encoder) -> tuple[str, Callable[[torch.Tensor], torch.Tensor]]:
    """The library in which a checkpoint was published, and its model."""
    if encoder.spec.name == "resnet18":
        import timm

        resnet = timm.create_model("resnet18", checkpoint_path=str(encoder.folder / "model.safetensors"))
        resnet.reset_classifier(0)
        return "timm", resnet.eval().to(memory_format=torch.channels_last)
    from transformers import AutoModel

    dinov2 = AutoModel.from_pretrained(encoder.folder)
    return "transformers", lambda pixels: dinov2(pixels).pooler_output


def image_alternatives(encoder: Encoder, folder: Path, kind: str) -> Alternatives:
    from torchvision.io import decode_image
    from torchvision.transforms.v2.functional import normalize, resize

    (library, model), side = image_model(encoder), encoder.spec.size

    def with_pillow(file: Path) -> torch.Tensor:
        with Image.open(file) as image:
            return torch.from_numpy(np.array(image.resize((side, side), Image.Resampling.BICUBIC)))

    def with_torchvision(file: Path) -> torch.Tensor:
        return resize(decode_image(str(file)), [side, side], Image.Resampling.BICUBIC).permute(1, 2, 0)

    @torch.inference_mode()
    def loop(read: Callable[[Path], torch.Tensor], is_threaded: bool, batch_size: int) -> Vectors:
        with ThreadPoolExecutor(torch.get_num_threads()) as pool:
            images, parts = (pool.map if is_threaded else map)(read, sorted(folder.glob("*/*"))), []
            while batch := list(islice(images, batch_size)):
                pixels = torch.stack(batch).permute(0, 3, 1, 2) / 255
                parts.append(model(normalize(pixels, IMAGENET_MEAN, IMAGENET_STD)))
        return torch.cat(parts).numpy()

    return {
        f"{library} loop": partial(loop, with_pillow, False),
        f"{library}, decoding threads": partial(loop, with_pillow, True),
        **({f"{library}, {OTHER_PIXELS} threads": partial(loop, with_torchvision, True)} if kind == "large" else {}),
    }


def own_paths(encoder: Encoder, path: Path) -> dict[str, Callable[[], Vectors]]:
    is_text, preprocessing = encoder.spec.modality == "text", Preprocessing(encoder=encoder.spec)
    columns: dict[str, Any] = {"text": "text", "table": TableOptions(target="label")} if is_text else {}
    contents = map(str.encode, read_column(path)) if is_text else map(Path.read_bytes, sorted(path.glob("*/*")))
    digests = list(map(content_digest, contents))

    def add() -> Vectors:
        clear_cache()
        with patch("bflnode.fl.loaders.encoded.load_encoder", lambda _: encoder):
            shard = load(
                "table" if is_text else "imagefolder", path, LoadOptions(preprocessing=preprocessing, **columns)
            )
        data = all_records(shard)
        rows = {digest: row for row, digest in enumerate(data.digests.tolist())}
        return data.inputs[[rows[digest] for digest in digests], 0, 0]

    def predict() -> Vectors:
        shape = (1, 1, encoder.spec.dimension)
        return read_unlabelled(path, shape, preprocessing=preprocessing, encoder=encoder).inputs[:, 0, 0]

    return {"bflnode data add": add, "bflnode model predict": predict}


def timed(run: Callable[[], Vectors]) -> tuple[float, float, Vectors]:
    """Wall seconds, CPU seconds, and the embeddings scaled to length 1."""
    wall_s, cpu_s = time.perf_counter(), time.process_time()
    vectors = run()
    wall_s, cpu_s = time.perf_counter() - wall_s, time.process_time() - cpu_s
    return wall_s, cpu_s, vectors / np.linalg.norm(vectors, axis=1, keepdims=True)


def measure(name: str, given: argparse.Namespace, folder: Path) -> Iterator[Result]:
    case = CASES[name]
    encoder, count = load_encoder(resolve_encoder(case.encoder)), given.records or round(case.records * given.scale)
    if encoder.spec.modality == "text":
        path = write_texts(given.banking77, case, count, folder)
        alternatives = text_alternatives(encoder, path)
    else:
        path = write_images(given.cifar10, case, count, folder)
        alternatives = image_alternatives(encoder, path, case.kind)
    contenders, sizes = own_paths(encoder, path), {}
    expected = timed(contenders["bflnode model predict"])[2]  # also the warm-up, as the search is for the others
    for title, run in alternatives.items():
        trials = ((timed(partial(run, size))[0], size) for size in given.batch_sizes or case.batch_sizes)
        sizes[title] = min(trials)[1]
        contenders[title] = partial(run, sizes[title])
    titles, runs = list(contenders), {title: [] for title in contenders}
    for repeat in range(given.repeats):
        for title in np.roll(titles, -repeat):
            runs[title].append(timed(contenders[title]))
    for title, own in runs.items():
        distance = float(np.max([np.linalg.norm(vectors - expected, axis=1) for _, _, vectors in own]))
        if not distance <= (MAX_OTHER_DISTANCE if OTHER_PIXELS in title else MAX_DISTANCE):
            raise SystemExit(f"{name}: embeddings of {title} are up to {distance:.1e} from those of model predict")
        rates = [len(expected) / wall_s for wall_s, _, _ in own]
        cpu_ms = 1000 * statistics.median(cpu_s for _, cpu_s, _ in own) / len(expected)
        yield Result(name, len(expected), title, sizes.get(title), rates, cpu_ms, distance)


def table_rows(results: Sequence[Result]) -> Iterator[str]:
    best = max(statistics.median(result.records_per_s) for result in results if result.batch_size)
    for result in results:
        rates = result.records_per_s
        yield (
            f"| {result.case}, {result.records} | {result.contender} | {result.batch_size or ''} "
            f"| {statistics.median(rates):.1f} ({min(rates):.1f} to {max(rates):.1f}) "
            f"| {statistics.median(rates) / best:.2f} | {result.cpu_ms_per_record:.1f} | {result.distance:.0e} |"
        )


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--banking77", type=Path, help="CSV file with a column `text`, for the text cases")
    parser.add_argument("--cifar10", type=Path, help="folder with 32 px .jpg files at any depth, for the image cases")
    parser.add_argument("--cases", nargs="+", choices=CASES, default=list(CASES), help="default: all that have data")
    parser.add_argument("--scale", type=float, default=1.0, help="factor for each case's number of records")
    parser.add_argument("--records", type=int, help="number of records in every case, instead of --scale")
    parser.add_argument("--batch-sizes", type=int, nargs="+", help="batch sizes that the alternatives try")
    parser.add_argument("--repeats", type=int, default=3, help="timed runs of each contender")
    parser.add_argument("--threads", type=int, default=torch.get_num_threads(), help="torch's threads")
    parser.add_argument("--json", type=Path, help="also write every run's figures to this file")
    given = parser.parse_args()
    given.cases = [name for name in given.cases if (given.banking77 if "minilm" in name else given.cifar10)]
    if not given.cases:
        parser.error("no case has data: give --banking77 or --cifar10")
    return given


def main() -> None:
    from transformers import logging

    logging.disable_progress_bar()
    os.environ["CUDA_VISIBLE_DEVICES"] = ""
    given, results = arguments(), []
    torch.set_num_threads(given.threads)
    setting = {
        "threads": given.threads,
        "load": round(os.getloadavg()[0], 2),
        **{name: version(name) for name in PACKAGES},
    }
    print(", ".join(f"{key} {value}" for key, value in setting.items()))
    print("\n| case, records | contender | batch | records/s | to best alternative | CPU ms/record | distance |")
    print("|---|---|---|---|---|---|---|")
    for name in given.cases:
        with tempfile.TemporaryDirectory() as folder:
            os.environ[CACHE_VARIABLE] = str(Path(folder, "cache"))
            own = list(measure(name, given, Path(folder)))
        print(*table_rows(own), sep="\n", flush=True)
        results += own
    if given.json:
        given.json.write_text(json.dumps({**setting, "results": list(map(asdict, results))}, indent=2) + "\n")


if __name__ == "__main__":
    main()
