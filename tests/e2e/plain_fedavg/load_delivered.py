"""Loads a delivered file, and saves the module's whole `state_dict`: load_delivered.py FILE RECIPE OUTPUT.npz."""

import sys

import numpy as np

import bflnode

if __name__ == "__main__":
    file, recipe, output = sys.argv[1:]
    state = bflnode.load_model(file, recipe=recipe).classifier.state_dict()
    np.savez(output, **{name: tensor.numpy() for name, tensor in state.items()})
