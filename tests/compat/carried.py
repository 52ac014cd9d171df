"""The "carried" archive: model files that have input records and their own code, with inputs but no homes.

    task        model                                       its files have
    builtin     the built-in `mlp` on an `ImageFolder`      a record of Resize, CenterCrop, ToTensor and Normalize
    classifier  an own module on the same data              that record, and the code
    unrecorded  the same module, with a `Lambda` as a step  the code, and a record that refuses raw images
    table       an own loop on a table, with a local head   the code, and the site's schema and layers or `scaling`

Each task's folder has a file per kind of model. `classifier/pickled.pt` is the `torch.save` of a loaded model.
`inputs/` has new images of another size, and a table. `released.json` has each task's code, as `bflnode model code`
shows it, and the result of every call on each file; that is None if the release refused the call.
"""

import numpy as np
import torch
from PIL import Image

from tests.compat.saved_models import draw_images, observe

TASKS = ("builtin", "classifier", "unrecorded", "table")

KINDS = ("global", "personalised")

METHODS = ("predict_labels", "predict_proba", "read")


def input_forms(folder, task):
    """A task's new inputs in each form that a program may give them."""
    if task == "table":
        rows = np.loadtxt(folder / "rows.csv", np.float32, delimiter=",", skiprows=1, usecols=(0, 1))
        records = [{"age": age, "pulse": pulse} for age, pulse in rows.tolist()]
        return {"path": folder / "rows.csv", "records": records, "array": rows}
    paths = sorted(folder.glob("images/*"))
    pictures = [Image.open(path).convert("RGB") for path in paths]
    return {
        "folder": folder / "images",
        "path": str(paths[0]),
        "pictures": pictures,
        "uint8 array": np.stack(pictures),
        "prepared tensor": torch.tensor(draw_images(2, len(paths), None)[0]) / 64 - 1.5,
    }


def results_of(model, forms):
    """The result of every method on every form of input; None if the model refuses it."""
    found = {}
    for call in ("id", "classes_", *(f"{method}: {form}" for method in METHODS for form in forms)):
        try:
            found[call] = observe(model, call, forms)
        except ValueError:
            found[call] = None
    return found
