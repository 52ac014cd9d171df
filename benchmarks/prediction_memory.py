"""The peak memory of `LoadedModel.predict` on a folder of generated images, beyond the images themselves.

python -m benchmarks.prediction_memory [--images 20000] [--architecture convnet/3x64x64/5] [--read]
"""

import argparse
import math
import resource
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from PIL import Image

import bflnode
from bflnode.fl.models.architectures import architecture


def peak_mb() -> float:
    """This process's highest resident memory so far, on Linux."""
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024 / 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--images", type=int, default=20_000)
    parser.add_argument("--architecture", default="convnet/3x64x64/5")
    parser.add_argument("--read", action="store_true", help="predict from the float tensor of `read`, not the path")
    options = parser.parse_args()
    network = architecture(options.architecture)
    model = bflnode.load_model(network.initial_weights(0), architecture=network.id)
    _, height, width = network.input_shape
    with TemporaryDirectory() as folder:
        for index in range(options.images):
            Image.new("RGB", (width, height), index).save(Path(folder, f"{index}.jpg"))
        loaded, start = peak_mb(), time.process_time()
        count = len(model.predict(model.read(folder) if options.read else folder))
        seconds = time.process_time() - start
    pixels = count * math.prod(network.input_shape) * (4 if options.read else 1) / 1e6
    print(f"{count} images of {pixels:.0f} MB in {seconds:.0f} CPU s; peak {peak_mb():.0f} MB")
    print(f"beyond the images: {peak_mb() - pixels:.0f} MB, of which {loaded:.0f} are Python, torch and the model")


if __name__ == "__main__":
    main()
