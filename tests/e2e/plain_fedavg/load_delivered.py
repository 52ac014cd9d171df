"""Loads a delivered file as the manual says, and saves the whole `state_dict`.

python load_delivered.py FILE RECIPE OUTPUT.npz
"""

import runpy
import sys
from pathlib import Path

import numpy as np
from safetensors.torch import load_file

import bflnode


def delivered_module(file, recipe):
    if "\ndef train(" not in Path(recipe, "recipe.py").read_text():
        return bflnode.load_model(file, recipe=recipe).classifier
    sys.path.append(recipe)
    module = runpy.run_path(f"{recipe}/recipe.py")["build_model"]()
    module.load_state_dict(load_file(file), strict=False)
    return module


if __name__ == "__main__":
    file, recipe, output = sys.argv[1:]
    np.savez(output, **{name: one.numpy() for name, one in delivered_module(file, recipe).state_dict().items()})
