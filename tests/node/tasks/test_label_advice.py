"""The trial before publication explains labels and images that do not suit a recipe, and its advice works."""

import pytest
from PIL import Image

from bflnode.fl.recipes.installation import RecipeError
from bflnode.node.tasks.builder import TaskSettingsError
from bflnode.node.tasks.recipe_task import RecipeSite, described_model, start_recipe
from bflnode.node.tasks.task_file import parse_settings

pytestmark = [pytest.mark.usefixtures("forked_recipes"), pytest.mark.slow]

RGB_MODEL = """from torch import nn

def build_model():
    return nn.Sequential(nn.Conv2d(3, 2, 3), nn.Flatten(), nn.Linear(32, 2))
"""

OWN_LOOP = """
import torch
from torchvision.datasets import ImageFolder
from torchvision.transforms import ToTensor

CLASSES = ["white", "black"]

def load_data(path, split):
    return ImageFolder(path, ToTensor())

def train(model, data, config):
    with torch.no_grad():
        model[0].bias += 1
"""


@pytest.fixture
def publish(tmp_path):
    """Tries a recipe's source on a folder of grey images."""
    for name in ("black", "white"):
        (tmp_path / "images" / name).mkdir(parents=True)
        for index in range(5):
            Image.new("L", (6, 6), name).save(tmp_path / "images" / name / f"{index}.png")
    (tmp_path / "model").mkdir()

    def publish(source, **settings):
        (tmp_path / "model" / "recipe.py").write_text(source)
        task = parse_settings({"name": "task", "reward": 1, "recipe": "model", **settings})
        return start_recipe(task, tmp_path, RecipeSite(data=tmp_path / "images", tries_loop=True))

    return publish


def test_grey_images_for_an_rgb_model_give_a_short_error_that_names_the_input_shape(publish):
    with pytest.raises(TaskSettingsError) as raised:
        publish(RGB_MODEL)

    assert isinstance(failure := raised.value.__cause__, RecipeError)
    assert "the model takes RGB images, but these are grey: set INPUT_SHAPE = (3, 6, 6) in recipe.py" in failure.output
    assert "Traceback" not in failure.output
    assert publish(RGB_MODEL + "INPUT_SHAPE = (3, 6, 6)").spec.module.input_shape == (3, 6, 6)


def test_an_own_loops_renumbered_folder_is_reported_also_when_a_task_continues(publish, tmp_path):
    start, warning = publish(RGB_MODEL + OWN_LOOP), "the dataset's class folders have another order than CLASSES"
    (tmp_path / "initial.safetensors").write_bytes(described_model(start.spec, start.weights))

    assert warning in " ".join(start.declaration.notes)
    assert warning in " ".join(publish(RGB_MODEL + OWN_LOOP, initial="initial.safetensors").warnings)
