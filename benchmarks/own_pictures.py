"""Compare learning from uncurated image folders with learning from cleaned copies.

    python benchmarks/own_pictures.py                       # scikit-learn's handwritten digits
    python benchmarks/own_pictures.py --pictures FOLDER     # small, square pictures in a folder for each class

Three sites have a third of the images each, in the form of phone photographs, scans, and plates of several sizes. Each
spells the classes in its own way, and has duplicates, corrupt files and unrelated files. They train with `bflnode
testnet run --sites`, then again with upright .png files in consistently named folders, and finally with those files
cropped.

POST is the last round's accuracy on the sites' own images. GLOBAL is that of their final models on clean images that
nobody trained on.
"""

import json
import os
import statistics
import subprocess
import sys
import tempfile
import unicodedata
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

import click
import numpy as np
from PIL import Image
from pillow_heif import register_heif_opener

import bflnode
from bflnode.fl.data.class_names import number_of
from bflnode.fl.images.folder import load_image_folder

register_heif_opener()

DIGITS = ("zero", "eins", "zwei", "drei", "vier", "fünf", "sechs", "sieben", "acht", "neun")
"""Names of scikit-learn's digits. One has an umlaut, and none is "null", which an import takes for a missing label."""

PHONE_SIDE = 960
"""Pixels of a phone's photograph on its shorter side."""

PLAIN_SIDE = 64
"""Pixels of a side of a picture that was cleaned."""

TESTS = 0.15
"""Share of all pictures that nobody trains on."""

Pictures = list[tuple[int, Image.Image]]
"""Label and picture."""


def digits() -> tuple[Pictures, tuple[str, ...]]:
    """scikit-learn's handwritten digits as ink on paper."""
    from sklearn.datasets import load_digits

    pixels, labels = load_digits(return_X_y=True)
    inked = (255 - pixels.reshape(-1, 8, 8) * 255 / 16).astype(np.uint8)
    return [(int(label), Image.fromarray(ink)) for label, ink in zip(labels, inked, strict=True)], DIGITS


def pictures_in(folder: Path) -> tuple[Pictures, tuple[str, ...]]:
    """All training pictures of a folder or archive."""
    data = load_image_folder(folder).train
    pixels = np.broadcast_to(data.inputs, (len(data), 3, *data.inputs.shape[2:])).transpose(0, 2, 3, 1)
    found = [(int(label), Image.fromarray(each.copy())) for label, each in zip(data.labels, pixels, strict=True)]
    return found, data.class_names


def with_edges(picture: Image.Image, size: tuple[int, int], sideways: int, upwards: int) -> Image.Image:
    """The picture in another size, with its edges drawn out by so many pixels to both sides, and above and below."""
    pixels = np.asarray(picture.resize(size, Image.Resampling.BICUBIC))
    margins = ((upwards, upwards), (sideways, sideways), (0, 0))
    return Image.fromarray(np.pad(pixels, margins[: pixels.ndim], mode="edge"))


def photographed(picture: Image.Image, number: int) -> Image.Image:
    """4:3, each second one upright."""
    margins = (0, PHONE_SIDE // 6) if number % 2 else (PHONE_SIDE // 6, 0)
    return with_edges(picture, (PHONE_SIDE, PHONE_SIDE), *margins)


def save_photograph(seen: Image.Image, stem: Path, number: int) -> Path:
    """As the phone was held, in one of three ways; some are .heic."""
    turned, orientation = ((None, 1), (Image.Transpose.ROTATE_90, 6), (Image.Transpose.ROTATE_180, 3))[number % 3]
    exif = Image.Exif()
    exif[0x0112] = orientation
    kind, suffix = ("HEIF", ".HEIC") if number % 20 == 0 else ("JPEG", ".JPG")
    path = stem.with_suffix(suffix)
    (seen if turned is None else seen.transpose(turned)).save(path, kind, exif=exif.tobytes(), quality=85)
    return path


def scanned(picture: Image.Image, _number: int) -> Image.Image:
    """Just the picture."""
    return picture.resize((240, 240), Image.Resampling.BICUBIC)


def save_scan(seen: Image.Image, stem: Path, number: int) -> Path:
    """With 16 bits, with 1 bit, as ink on a transparent ground, with a palette, or in the colours of print."""
    path = stem.with_suffix((".tif", ".tiff", ".png", ".gif", ".jpeg")[number % 5])
    match number % 5:
        case 0:
            Image.fromarray(np.asarray(seen).astype(np.uint16) * 257).save(path)
        case 1:
            seen.convert("1").save(path, compression="group4")
        case 2:
            ink = Image.fromarray(255 - np.asarray(seen))
            Image.merge("LA", (Image.new("L", seen.size), ink)).save(path)
        case 3:
            seen.convert("P").save(path)
        case _:
            seen.convert("RGB").convert("CMYK").save(path, quality=90)
    return path


def exposed(picture: Image.Image, number: int) -> Image.Image:
    """Of another size and other sides each time."""
    side = 200 + 37 * (number % 9)
    return with_edges(picture, (side, side), 0, 10 * (number % 5))


def save_plate(seen: Image.Image, stem: Path, number: int) -> Path:
    """A .png with 8 or 16 bits."""
    path = stem.with_suffix(".png")
    (Image.fromarray(np.asarray(seen).astype(np.uint16) * 257) if number % 2 else seen).save(path)
    return path


def typed(name: str) -> str:
    """In capitals, by somebody whose keyboard has no umlauts."""
    for letter, written in (("ä", "ae"), ("ö", "oe"), ("ü", "ue")):
        name = name.replace(letter, written)
    return name.upper()


@dataclass(frozen=True, slots=True)
class Site:
    """How the people of a site do it.

    Attributes:
        mode: Pillow's, for colours or greys.
        taken: what a picture shows when they have taken it.
        save: write that to a file; its path.
        spelt: what they call a class.
    """

    mode: str
    taken: Callable[[Image.Image, int], Image.Image]
    save: Callable[[Image.Image, Path, int], Path]
    spelt: Callable[[str], str]


SITES = {
    "phones": Site("RGB", photographed, save_photograph, str),
    "scans": Site("L", scanned, save_scan, typed),
    "plates": Site("L", exposed, save_plate, lambda name: unicodedata.normalize("NFD", name.capitalize())),
}


def taken(site: str, pictures: Pictures) -> Iterator[tuple[int, Image.Image]]:
    """What the site's pictures show."""
    return ((label, SITES[site].taken(picture, number)) for number, (label, picture) in enumerate(pictures))


def in_mode(site: str, pictures: Pictures) -> Pictures:
    """In the colours that the site has."""
    return [(label, picture.convert(SITES[site].mode)) for label, picture in pictures]


def write_as_found(folder: Path, site: str, names: tuple[str, ...], pictures: Pictures) -> None:
    """A site's pictures as its people have them, with what lies among them."""
    way = SITES[site]
    for number, (label, picture) in enumerate(taken(site, pictures)):
        place = folder / way.spelt(names[label])
        place.mkdir(parents=True, exist_ok=True)
        path = way.save(picture, place / f"{number:05}", number)
        content = path.read_bytes()
        if number % 20 == 7:
            path.with_stem(f"{path.stem} (1)").write_bytes(content)
        if number % 20 == 13:
            path.with_stem(f"{path.stem}-part").write_bytes(content[: len(content) // 3])
    for name in ("Thumbs.db", ".DS_Store", "notes.txt", f"{way.spelt(names[pictures[0][0]])}/list.xlsx"):
        (folder / name).write_bytes(b"no picture")


def write_cleaned(folder: Path, names: tuple[str, ...], pictures: Iterable[tuple[int, Image.Image]]) -> None:
    """The same pictures as somebody with much patience would prepare them."""
    for number, (label, picture) in enumerate(pictures):
        place = folder / names[label]
        place.mkdir(parents=True, exist_ok=True)
        picture.resize((PLAIN_SIDE, PLAIN_SIDE), Image.Resampling.BICUBIC).save(place / f"{number:05}.png")


def run(*arguments: str | Path) -> str:
    """What a command answers."""
    command = [sys.executable, "-P", "-m", "bflnode.node.cli", *map(str, arguments)]
    environment = {**os.environ, "OMP_NUM_THREADS": "1"}
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, env=environment, check=False)
    if done.returncode:
        raise click.ClickException(f"bflnode {' '.join(command[4:])} ended with {done.returncode}: {done.stdout}")
    return done.stdout


def learnt(folder: Path, tests: Path, options: list[str]) -> tuple[float, float]:
    """POST and GLOBAL of a network of the sites in a folder; the latter on pictures in class folders."""
    files = sorted(tests.rglob("*.png"))
    with tempfile.TemporaryDirectory(prefix="own-pictures-") as made:
        net = Path(made, "net")
        report = json.loads(run("testnet", "run", "--sites", folder, "--keep", net, "--no-control", "--json", *options))
        known = []
        for site in SITES:
            file = Path(made, f"{site}.safetensors")
            run("model", "get", "--described", "-o", file, "--home", net / site)
            model = bflnode.load_model(file)
            guesses = {path: int(model(model.read(path)).argmax()) for path in files}
            hits = [guess == number_of(path.parent.name, model.class_names) for path, guess in guesses.items()]
            known.append(statistics.mean(hits))
    return report["rounds"][-1]["post_accuracy"], statistics.mean(known)


@click.command()
@click.option("--pictures", "source", type=click.Path(path_type=Path, exists=True), help="Default: digits.")
@click.option("--model", help="Default: mlp/1x16x16 for digits, cnn/3x32x32 for others.")
@click.option("--seeds", type=click.IntRange(2), default=3, show_default=True)
@click.option("--rounds", default=10, show_default=True, help="Learning rounds.")
@click.option("--learning-rate", default=0.003, show_default=True)
@click.option("--limit", default=1_500, show_default=True, help="Pictures in all.")
def main(source: Path | None, model: str | None, seeds: int, rounds: int, learning_rate: float, limit: int) -> None:
    """Print accuracies for each seed, and their means."""
    pictures, names = digits() if source is None else pictures_in(source)
    model = model or f"{'mlp/1x16x16' if source is None else 'cnn/3x32x32'}/{len(names)}"
    options = ["--architecture", model, "--rounds", str(rounds), "--learning-rate", str(learning_rate)]
    found: dict[str, list[tuple[float, float]]] = {"as found": [], "cleaned": [], "cleaned and cut": []}
    for seed in range(1, seeds + 1):
        chosen = [pictures[place] for place in np.random.default_rng(seed).permutation(len(pictures))[:limit]]
        held = round(TESTS * len(chosen))
        with tempfile.TemporaryDirectory(prefix="own-pictures-") as made:
            folder = Path(made)
            for place, site in enumerate(SITES):
                own = in_mode(site, chosen[held + place :: len(SITES)])
                write_as_found(folder / "as found" / site, site, names, own)
                write_cleaned(folder / "cleaned" / site, names, taken(site, own))
                write_cleaned(folder / "cleaned and cut" / site, names, own)
            write_cleaned(folder / "tests", names, chosen[:held])
            for way, results in found.items():
                results.append(learnt(folder / way, folder / "tests", options))
                click.echo(f"seed {seed}, {way}: POST {results[-1][0]:.3f}, GLOBAL {results[-1][1]:.3f}")
    for way, results in found.items():
        texts = [f"{np.mean(part):.3f} ± {np.std(part, ddof=1):.3f}" for part in zip(*results, strict=True)]
        click.echo(f"{way}: POST {texts[0]}, GLOBAL {texts[1]} ({seeds} seeds)")


if __name__ == "__main__":
    main()
