"""Only numeric test arrays travel from a requester to a recipe."""

import pickle

import numpy as np
import pytest
from safetensors.numpy import save

from bflnode.fl.recipes import RecipeError
from bflnode.fl.recipes.validation import pack_validation, unpack_validation

X = np.arange(6, dtype=np.uint8).reshape(2, 3).T


@pytest.mark.parametrize(
    "arrays", [{"x": X}, {"x_test": X, "x_train": X + 1, "units_test": X, "digests_test": X, "answers": X}]
)
def test_only_test_samples_are_published(tmp_path, arrays):
    np.savez(tmp_path / "own.npz", **arrays)
    with np.load(unpack_validation(pack_validation(tmp_path / "own.npz"), tmp_path / "new")) as found:
        assert {name: (array.dtype, array.tolist()) for name, array in found.items()} == dict.fromkeys(
            ("x_test", "x_train"), (X.dtype, X.tolist())
        )


@pytest.mark.parametrize(
    "content",
    [
        b"",
        pickle.dumps(X),
        save({"../x_test": np.ones(1)}),
        save({"x_test": np.array([np.nan])}),
        save({"x_test": np.ones(1)})[:-1],
    ],
    ids=["empty", "pickle", "path", "nan", "truncated"],
)
def test_other_content_is_never_written(tmp_path, content):
    with pytest.raises(RecipeError, match="validation set"):
        unpack_validation(content, tmp_path)
    assert not list(tmp_path.iterdir())


def test_link_in_the_target_folder_is_not_followed(tmp_path):
    (tmp_path / "validation.npz").symlink_to("other")
    unpack_validation(save({"x_test": np.ones(1)}), tmp_path)
    assert not (tmp_path / "other").exists()


def test_text_and_folders_are_refused_with_the_next_step(tmp_path):
    np.savez(tmp_path / "text.npz", x=np.array(["a"]))
    for path, message in ((tmp_path / "text.npz", "token ids"), (tmp_path, "numpy.savez")):
        with pytest.raises(RecipeError, match=message):
            pack_validation(path)
