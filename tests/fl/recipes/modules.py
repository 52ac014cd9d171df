"""Recipes without a training loop, for the digits. No tensor has a name that built-in networks use."""

CLASSIFIER = """
from torch import nn

def build_model():
    return nn.Sequential(
        nn.Flatten(), nn.Linear(64, 24), nn.BatchNorm1d(24), nn.ReLU(), nn.Dropout(0.1), nn.Linear(24, 10)
    )
"""

SIGNALS = """
import numpy as np, torch
from torch import nn

def build_model():
    return nn.Sequential(nn.Conv1d(8, 8, 3), nn.ReLU(), nn.Flatten(), nn.Linear(48, 10))

class Signals(torch.utils.data.Dataset):
    def __init__(self, arrays, split):
        self.x, self.y = arrays[f"x_{split}"][:, 0], arrays[f"y_{split}"]
        self.noise = 0.05 if split == "train" else 0

    def __len__(self):
        return len(self.y)

    def __getitem__(self, index):
        return self.x[index] + self.noise * np.random.normal(size=(8, 8)), self.y[index]

def load_data(path, split):
    return Signals(np.load(path / "data.npz" if path.is_dir() else path), split)
"""

SEGMENTER = """
import numpy as np, torch
from torch import nn

def build_model():
    return nn.Sequential(nn.Conv2d(1, 4, 3, padding=1), nn.ReLU(), nn.Conv2d(4, 1, 1))

def load_data(path, split):
    images = torch.from_numpy(np.load(path)[f"x_{split}"])
    return images, (images > 0.5).float()

def loss(outputs, targets):
    return nn.functional.binary_cross_entropy_with_logits(outputs, targets)

def evaluate(model, data, config):
    return {"overlap": ((model(data[0]) > 0) == data[1]).float().mean()}
"""


def module_recipe(folder, source=CLASSIFIER):
    folder.mkdir(exist_ok=True)
    (folder / "recipe.py").write_text(source)
    return folder
