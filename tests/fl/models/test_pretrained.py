"""Published models as a start."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
import safetensors.torch
import torch
from numpy.typing import NDArray
from PIL import Image
from sklearn.datasets import load_sample_images

from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.inference import representations
from bflnode.fl.models.pretrained import DEVIATIONS, LENGTH, MEANS, _directions, adopted

COLOUR = architecture("resnet18/3x32x32/7")


@pytest.fixture(scope="module")
def published() -> dict[str, torch.Tensor]:
    """As torchvision names its tensors, with 40 classes."""
    from torchvision.models import resnet18

    torch.manual_seed(1)
    return resnet18(num_classes=40).state_dict()


def test_a_published_model_sees_here_what_it_saw_normalised(published: dict[str, torch.Tensor]) -> None:
    """But at the edge, beyond which it saw the colours' means and sees black."""
    start = adopted(safetensors.torch.save(published), COLOUR)
    assert start is not None
    images = torch.rand(4, 3, 32, 32)
    normalised = (images - torch.tensor(MEANS)[:, None, None]) / torch.tensor(DEVIATIONS)[:, None, None]
    seen = torch.nn.functional.conv2d(normalised.float(), published["conv1.weight"], stride=2, padding=3)

    network = COLOUR.load(start).eval().representation
    assert torch.allclose(network.bn1(network.conv1(images))[..., 2:-2, 2:-2], seen[..., 2:-2, 2:-2], atol=1e-4)


@pytest.mark.slow
def test_a_model_from_the_hub_tells_photographs_apart_by_codes_of_a_good_length(monkeypatch) -> None:
    hub = pytest.importorskip("huggingface_hub")
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_ETAG_TIMEOUT", 300)  # a mirror's setting may overflow epoll
    try:
        file = hub.hf_hub_download("timm/resnet18.a1_in1k", "model.safetensors")
    except (OSError, hub.errors.HfHubHTTPError, hub.errors.LocalEntryNotFoundError) as error:
        pytest.skip(f"the model hub doesn't answer: {error}")
    chosen = architecture("resnet18/3x128x128/7")
    start = adopted(Path(file).read_bytes(), chosen)
    assert start is not None
    cuts = [
        Image.fromarray(photograph).crop((60 * place, 20 * place, 60 * place + 400, 20 * place + 400))
        for photograph in load_sample_images().images
        for place in range(4)
    ]
    images = np.stack([np.asarray(cut.resize((128, 128)), dtype=np.float32) / 255 for cut in cuts])

    codes = representations(chosen.load(start), images.transpose(0, 3, 1, 2))
    apart = np.linalg.norm(codes[:, None] - codes, axis=2)
    same = np.kron(np.eye(2), np.ones((4, 4))).astype(bool)
    assert apart[same].max() < apart[~same].min() / 1.5
    assert all(4 < length < 9 for length in np.linalg.norm(codes, axis=1))


def test_codes_are_where_published_classes_differ_most(published: dict[str, torch.Tensor]) -> None:
    start = adopted(safetensors.torch.save(published), COLOUR)
    assert start is not None
    kept = COLOUR.load(start).representation.fc.weight.detach().double()
    weights = published["fc.weight"].double()
    weights = weights - weights.mean(dim=0)

    assert kept.shape == (COLOUR.code_length, 512)
    assert torch.allclose(
        kept @ kept.T, torch.diag(torch.linalg.svdvals(weights)[:32] ** 2 * LENGTH**2 / 40), atol=1e-4
    )


def test_directions_are_the_same_whatever_last_digits_and_signs_a_processor_finds(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    decision, plain = np.random.default_rng(1).normal(size=(40, 64)), np.linalg.svd
    found = _directions(decision, 32)

    def elsewhere(matrix: NDArray[np.float64], *, full_matrices: bool) -> Any:
        columns, sizes, rows = plain(matrix, full_matrices=full_matrices)
        return columns, sizes, -rows * (1 + 1e-13)

    monkeypatch.setattr(np.linalg, "svd", elsewhere)
    assert np.array_equal(_directions(decision, 32), found)


def test_grey_images_are_seen_as_colour_images_without_colour(published: dict[str, torch.Tensor]) -> None:
    content, grey = safetensors.torch.save(published), architecture("resnet18/1x32x32/7")
    images = np.random.default_rng(1).random((4, 1, 32, 32), dtype=np.float32)
    starts = adopted(content, grey), adopted(content, COLOUR)
    assert starts[0] is not None
    assert starts[1] is not None

    codes = representations(grey.load(starts[0]), images)
    assert np.allclose(codes, representations(COLOUR.load(starts[1]), images.repeat(3, axis=1)), atol=1e-4)


def test_what_is_no_published_model_for_an_architecture_is_none(published: dict[str, torch.Tensor]) -> None:
    content = safetensors.torch.save(published)

    assert adopted(content, architecture("cnn/3x32x32/7")) is None
    assert adopted(content, architecture("resnet18/4x32x32/7")) is None
    assert adopted(b"pets", COLOUR) is None
    assert adopted(safetensors.torch.save({"fc.weight": published["fc.weight"].bfloat16()}), COLOUR) is None
    for other in published["bn1.running_mean"][:5], published["bn1.running_mean"] * torch.inf:
        assert adopted(safetensors.torch.save(published | {"bn1.running_mean": other}), COLOUR) is None
    incomplete = {name: tensor for name, tensor in published.items() if name != "layer4.1.bn2.bias"}
    assert adopted(safetensors.torch.save(incomplete), COLOUR) is None


def test_a_checkpoint_with_few_classes_fills_the_whole_embedding(published):
    few = published | {name: published[name][:10].clone() for name in ("fc.weight", "fc.bias")}
    weights = COLOUR.load(adopted(safetensors.torch.save(few), COLOUR)).representation.fc.weight
    assert torch.linalg.matrix_rank(weights) == COLOUR.code_length - 1


def test_a_bfloat16_checkpoint_gives_the_same_model_as_its_values_in_float32(
    published: dict[str, torch.Tensor],
) -> None:
    halves = {name: tensor.bfloat16() for name, tensor in published.items()}
    start = adopted(safetensors.torch.save(halves), COLOUR)
    assert start is not None
    assert start == adopted(safetensors.torch.save({name: tensor.float() for name, tensor in halves.items()}), COLOUR)
