"""A site's own images of handwritten digits."""

from PIL import Image

from bflnode.fl.loaders.datasets import load_digits


def write_digits(folder, classes, count=40):
    """One subfolder per class, with PNG files that are larger than the model's input."""
    digits = load_digits().train
    for label in classes:
        (folder / str(label)).mkdir(parents=True)
        for number, pixels in enumerate(digits.inputs[digits.labels == label][:count]):
            image = Image.fromarray((255 * pixels[0]).astype("uint8"))
            image.resize((32, 32)).save(folder / str(label) / f"{number}.png")
    return folder
