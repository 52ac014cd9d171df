import io

import numpy as np
import pytest
from numpy.typing import NDArray
from PIL import Image
from pillow_heif import register_heif_opener

from bflnode.fl.images.file import UnreadableImage, decode_image

GREY = np.arange(12, dtype=np.uint8).reshape(3, 4) * 20
"""Another value for each pixel, three rows of four."""

INK = np.array([[0, 1, 1], [1, 0, 0]], dtype=bool)


def saved(image: Image.Image, kind: str = "PNG", **options: object) -> bytes:
    buffer = io.BytesIO()
    image.save(buffer, kind, **options)
    return buffer.getvalue()


def drawn(colour: int, mode: str) -> Image.Image:
    """Ink on a transparent ground."""
    alpha = Image.fromarray(np.where(INK, 255, 0).astype(np.uint8))
    grey = Image.new("L", alpha.size, colour)
    return Image.merge(mode, (*[grey] * (len(mode) - 1), alpha))


@pytest.mark.parametrize("kind", ["PNG", "WEBP", "TIFF"])
@pytest.mark.parametrize(
    ("orientation", "stored"),
    [
        (1, GREY),
        (2, GREY[:, ::-1]),
        (3, GREY[::-1, ::-1]),
        (4, GREY[::-1]),
        (5, GREY.T),
        (6, np.rot90(GREY)),
        (7, GREY[::-1, ::-1].T),
        (8, np.rot90(GREY, -1)),
    ],
)
def test_photograph_is_the_right_way_up_however_the_camera_was_held(
    kind: str, orientation: int, stored: NDArray[np.uint8]
) -> None:
    exif = Image.Exif()
    exif[0x0112] = orientation
    options = {"lossless": True} if kind == "WEBP" else {}
    content = saved(Image.fromarray(np.ascontiguousarray(stored)).convert("RGB"), kind, exif=exif, **options)
    assert decode_image(content, (1, 3, 4)).pixels.tolist() == [GREY.tolist()]
    assert decode_image(content, None).pixels.shape == (3, 3, 4)


def test_phones_photograph_is_read_the_right_way_up() -> None:
    register_heif_opener()
    exif = Image.Exif()
    exif[0x0112] = 6
    seen = np.repeat(np.repeat(GREY, 16, axis=0), 16, axis=1)
    stored = Image.fromarray(np.ascontiguousarray(np.rot90(seen))).convert("RGB")
    pixels = decode_image(saved(stored, "HEIF", exif=exif.tobytes(), quality=-1), None).pixels
    assert np.abs(pixels[:, 8::16, 8::16].astype(int) - GREY).max() <= 3


def test_photograph_with_damaged_exif_data_is_read_as_it_lies() -> None:
    content = saved(Image.fromarray(GREY), "PNG", exif=b"Exif\0\0no header")
    assert decode_image(content, None).pixels.tolist() == [GREY.tolist()]


@pytest.mark.parametrize("kind", ["PNG", "TIFF", "PPM"])
@pytest.mark.parametrize("channels", [1, 3])
def test_greys_of_16_bits_keep_their_brightness(kind: str, channels: int) -> None:
    content = saved(Image.fromarray(GREY.astype(np.uint16) * 257), kind)
    assert decode_image(content, (channels, 3, 4)).pixels.tolist() == [GREY.tolist()] * channels
    assert decode_image(content, None).pixels.shape == (1, 3, 4)


def test_greys_of_16_bits_are_read_in_both_orders_of_bytes() -> None:
    content = saved(Image.fromarray((GREY.astype(np.uint16) * 257).astype(">u2")), "TIFF")
    assert content[:2] == b"MM"
    assert decode_image(content, None).pixels.tolist() == [GREY.tolist()]


def test_pixels_whose_black_and_white_are_unknown_are_refused() -> None:
    with pytest.raises(UnreadableImage, match="32-bit pixels, whose value range is unknown: save it with 8 or"):
        decode_image(saved(Image.fromarray(GREY.astype(np.float32)), "TIFF"), None)


@pytest.mark.parametrize("mode", ["LA", "RGBA"])
@pytest.mark.parametrize(("ink", "ground"), [(0, 255), (90, 255), (255, 0)])
@pytest.mark.parametrize("channels", [1, 3])
def test_ink_on_a_transparent_ground_can_be_seen(mode: str, ink: int, ground: int, channels: int) -> None:
    expected = np.where(INK, ink, ground).tolist()
    assert decode_image(saved(drawn(ink, mode)), (channels, 2, 3)).pixels.tolist() == [expected] * channels


@pytest.mark.parametrize("kind", ["PNG", "GIF"])
def test_transparent_colour_of_a_palette_is_ground(kind: str) -> None:
    image = Image.fromarray(np.where(INK, 1, 0).astype(np.uint8), "P")
    image.putpalette([0, 0, 0, 200, 0, 0])
    pixels = decode_image(saved(image, kind, transparency=0), None).pixels
    assert pixels[0].tolist() == np.where(INK, 200, 255).tolist()
    assert pixels[1].tolist() == np.where(INK, 0, 255).tolist()


def test_empty_drawing_is_white() -> None:
    assert decode_image(saved(Image.new("RGBA", (2, 1))), None).pixels.tolist() == [[[255, 255]]] * 3


def test_opaque_image_with_transparency_keeps_its_bytes() -> None:
    colours = np.random.default_rng(0).integers(0, 256, (5, 6, 3), dtype=np.uint8)
    image = Image.fromarray(colours)
    for shape in ((3, 5, 6), (1, 5, 6), (3, 2, 2)):
        plain = decode_image(saved(image), shape).pixels
        image.putalpha(255)
        assert np.array_equal(decode_image(saved(image), shape).pixels, plain)
        image = image.convert("RGB")
