"""What a requester writes becomes a task that validators accept, or a message that says what to change."""

import re
from pathlib import Path

import numpy as np
import pytest
import safetensors.torch
import tomli_w
from hypothesis import given
from hypothesis import strategies as st
from PIL import Image

from bflnode.consensus.chain.specification import Similarity, StrategyId
from bflnode.consensus.chain.terms import Election, Pay, seal_of, terms_faults
from bflnode.consensus.chain.transaction import MAX_TRANSACTION_BYTES, TaskPublish
from bflnode.consensus.codec.keys import SecretKey, account_text
from bflnode.consensus.codec.types import TOKEN, BlobId
from bflnode.fl.aggregate.paa_prototypes import SampleLimits, parse_samples
from bflnode.fl.data.samples import LabelledData, Shard, save_shard
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.model_file import ModelDescription
from bflnode.fl.tensors.weights import parse
from bflnode.node.config.home import HomeError
from bflnode.node.config.toml_file import parse_toml
from bflnode.node.duties.acceptance import NO_BLOB, check_files
from bflnode.node.keys.sealing import open_sealed
from bflnode.node.models.model_files import content_id, with_description
from bflnode.node.tasks.publish import Draft, build_draft, read_samples
from bflnode.node.tasks.task_file import TaskFile
from bflnode.storage.blob_store import BlobStore
from tests.node.tasks.task_files import read_order

EXAMPLES = Path(__file__).parents[3] / "examples" / "orders"

PETS = ("cat", "dog", "newt")

SMALLEST = 'name = "pets"\narchitecture = "mlp/1x6x5/3"\nreward = 0.25\n'
VALUED = 'name = "pets"\narchitecture = "cnn"\nreward = 2\npay = "shapley"\nvalidation = "pets.npz"\n'


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A folder with 30 samples of three classes."""
    generator = np.random.default_rng(1)
    data = LabelledData(generator.random((15, 1, 6, 5), dtype=np.float32), np.arange(15) % 3, PETS)
    save_shard(tmp_path / "pets.npz", Shard(data, data))
    return tmp_path


def write(folder: Path, text: str) -> Path:
    file = folder / "order.toml"
    file.write_text(text, encoding="utf-8")
    return file


def drafted(folder: Path, text: str) -> Draft:
    return build_draft(read_order(write(folder, text)), folder)


def refusal(folder: Path, text: str) -> str:
    with pytest.raises(HomeError) as caught:
        drafted(folder, text)
    return str(caught.value)


def require_acceptable(made: Draft, scratch: Path) -> None:
    """See that a validator with the files would accept the task."""
    specification, terms = made.body.specification, made.body.terms
    assert list(terms_faults(specification, terms)) == []
    blobs = BlobStore(scratch / "blobs")
    stored = {blobs.put(content) for content in made.files}
    named = {specification.initial_model, specification.probe_set, specification.validation_set}
    assert stored == named - {NO_BLOB}
    check_files(blobs, specification, made.model.network)


@pytest.mark.parametrize("path", sorted(EXAMPLES.glob("*.toml")), ids=lambda path: path.stem)
def test_every_example_makes_a_task_that_validators_accept(path: Path, tmp_path: Path) -> None:
    require_acceptable(build_draft(read_order(path), path.parent), tmp_path)


def test_name_architecture_and_reward_are_enough(folder: Path) -> None:
    made = drafted(folder, SMALLEST)
    specification, terms = made.body.specification, made.body.terms
    assert (specification.reward, specification.rounds, specification.classes) == (TOKEN // 4, 10, 3)
    assert (specification.clients_min, specification.clients_start) == (4, 5)
    assert (specification.rule, specification.similarity) == (StrategyId.PRIOR_ROWS, Similarity.UPDATES)
    assert (terms.pay, terms.election, terms.class_names) == (Pay.BFLN, Election.CACC, ())
    assert made.files == (architecture("mlp/1x6x5/3").initial_weights(1),)
    require_acceptable(made, folder)


def test_own_samples_say_shape_and_classes_and_are_sealed(folder: Path) -> None:
    made = drafted(folder, VALUED)
    specification, terms = made.body.specification, made.body.terms
    assert (specification.architecture, terms.class_names) == ("cnn/1x6x5/3", PETS)
    assert made.key is not None
    assert terms.seal == seal_of(made.key)
    _, sealed = made.files
    opened = parse_samples(open_sealed(sealed, made.key), SampleLimits((1, 6, 5), 3))
    assert sorted(opened.histogram()) == [10, 10, 10], "all samples of the file"
    require_acceptable(made, folder)


def test_photographs_of_several_sizes_say_shape_and_classes(folder: Path) -> None:
    for place, size in (("probe/Frösche", (40, 30)), ("probe/Vögel", (30, 40)), ("more/VOGEL", (9, 9))):
        (folder / place).mkdir(parents=True)
        for number in range(3):
            Image.new("RGB", size, (number, size[0], 0)).save(folder / place / f"{number}.png")
    body = drafted(folder, VALUED.replace("pets.npz", "more") + 'probe = "probe"\n').body

    assert (body.specification.architecture, body.terms.class_names) == ("cnn/3x64x64/2", ("Froesche", "Voegel"))


def test_a_requester_may_choose_who_values_models_and_what_each_part_is(folder: Path) -> None:
    centre = SecretKey.from_seed(bytes(32)).account
    text = f'{VALUED}valued = 3\ncentres = ["{account_text(centre)}"]\n[split]\nvalue = 80.5\nreputation = 9.5\n'
    terms = drafted(folder, text).body.terms
    assert (terms.value, terms.reputation, terms.aggregator, terms.centre) == (8_050, 950, 500, 500)
    assert (terms.valued_rounds, terms.centres) == (3, (centre,))


def test_each_draft_is_sealed_with_another_key(folder: Path) -> None:
    first, second = drafted(folder, VALUED), drafted(folder, VALUED)
    assert first.key != second.key
    assert first.body.specification.validation_set != second.body.specification.validation_set


def test_with_a_probe_set_models_are_compared_on_it(folder: Path) -> None:
    made = drafted(folder, f'{SMALLEST}rule = "paa"\nprobe = "pets.npz"\nclasses = ["cat", "dog", "newt"]\n')
    assert made.body.specification.similarity is Similarity.PROTOTYPES
    assert made.body.specification.probe_set != BlobId(bytes(32))
    require_acceptable(made, folder)


def test_learning_goes_on_from_a_model_that_is_named(folder: Path) -> None:
    start = architecture("mlp/1x6x5/3").initial_weights(7)
    (folder / "start.safetensors").write_bytes(start)
    assert drafted(folder, f'{SMALLEST}initial = "start.safetensors"\n').files == (start,)
    about = ModelDescription(content_id(start), "mlp/1x6x5/3", ("cat", "dog", "newt"))
    (folder / "start.safetensors").write_bytes(with_description(start, about))
    assert drafted(folder, f'{SMALLEST}initial = "start.safetensors"\n').files == (start,)


def test_a_published_model_is_a_start_for_private_learning_from_images(folder: Path) -> None:
    from torchvision.models import resnet18

    safetensors.torch.save_file(resnet18(num_classes=40).state_dict(), folder / "published.safetensors")
    text = 'name = "pets"\nreward = 1\narchitecture = "resnet18/3x32x32/3"\nepsilon = 2\n'
    made = drafted(folder, f'{text}initial = "published.safetensors"\n')

    assert parse(made.files[0], architecture("resnet18/3x32x32/3").table)
    assert (made.body.specification.learning_rate_micro, made.body.specification.clusters) == (1_000_000, 1)
    assert "needs pretrained weights: name a model in `initial`" in refusal(folder, text)


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ('name = "pets"\nreward = 1\n', "architecture: it is missing, and has no default: add it"),
        (SMALLEST.replace("0.25", '"much"'), "reward: give a number, it is 'much'"),
        (f"{SMALLEST}prize = 3\n", "prize: there is no such setting"),
        (SMALLEST.replace("/1x6x5/3", ""), "give a full id such as mlp/3x64x64/7"),
        (SMALLEST.replace("mlp", "gpt"), "there is no architecture 'gpt'"),
        (f'{SMALLEST}classes = ["cat", "dog"]\n', "has 3 classes, but 2 are named"),
        (f'{SMALLEST}classes = ["cat", "cat", "dog"]\n', "classes: cat is named 2 times"),
        (f'{SMALLEST}classes = ["", "cat", "dog"]\n', "classes: '' is not a class name"),
        pytest.param(f"{SMALLEST}classes = {[*map(str, range(1001))]}", "1001 classes are named, the max", id="1001"),
        (f"{SMALLEST}intensity = [4, 4]\n", "intensity: give the values that become black and white"),
        (SMALLEST.replace('"pets"', '"Käfer"'), "Käfer has a character that the chain does not accept"),
        (f'{SMALLEST}pay = "shapley"\n', 'pay = "shapley" needs a validation set: name a file'),
        (f'{SMALLEST}validation = "pets.npz"\n', "leave it out, or set pay"),
        (f"{VALUED}[split]\nvalue = 70\n", "split: its parts add up to 105 percent: make it 100"),
        (f"{SMALLEST}valued = 3\n", 'valued is for pay = "shapley"'),
        (f'{VALUED}centres = ["3fa9"]\n', "centres.0: "),
        (f'{SMALLEST.replace("1x6x5", "1x1x30")}rule = "paa"\n', "name a file or folder in probe"),
        (VALUED.replace("pets.npz", "none.npz"), r"none\.npz does not exist"),
        (VALUED.replace('"cnn"', '"cnn/1x8x8/3"'), "the samples are (1, 6, 5) with 3 classes"),
        (f'{SMALLEST}initial = "pets.npz"\n', "is not a model of mlp/1x6x5/3"),
        (f'{SMALLEST}initial = "none"\n', "No such file or directory: put the file there, or name another one"),
        (f'{SMALLEST}initial = "."\n', "Is a directory: put the file there, or name another one in `initial`"),
        (f'{SMALLEST}initial = "/dev/zero"\n', "zero is not a model of mlp/1x6x5/3 (more than "),
        (f"{VALUED}rounds = 1000\n", "evaluate fewer rounds, or allow fewer clients"),
    ],
)
def test_what_is_wrong_with_an_order_is_said_with_what_to_do(folder: Path, text: str, said: str) -> None:
    assert re.search(said if "\\" in said else re.escape(said), refusal(folder, text))


LINES = st.fixed_dictionaries(
    {"architecture": st.sampled_from(["mlp/1x6x5/3", "cnn/3x8x8/2", "mlp/1x2x2/1000", "cnn/1x1x1/3"])},
    optional={
        "name": st.text(max_size=70),
        "classes": st.lists(st.text(max_size=45), max_size=4),
        "rounds": st.integers(-1, 2_000_000),
        "reward": st.floats(allow_nan=False, allow_infinity=False) | st.integers(0, 10**30),
        "participants": st.integers(0, 300),
        "election": st.sampled_from(["cacc", "race", "none"]),
        "seed": st.integers(-1, 2**64),
    },
)


@given(LINES)
def test_whatever_is_written_makes_a_transaction_or_a_message(lines: dict[str, object]) -> None:
    """What is accepted here is read again by every node."""
    content = tomli_w.dumps({"name": "order", "reward": 1, **lines}).encode()
    try:
        made = build_draft(parse_toml(TaskFile, content, Path("order.toml")), Path())
    except HomeError:
        return
    assert TaskPublish.from_bytes(made.body.to_bytes(), max_bytes=MAX_TRANSACTION_BYTES) == made.body


def test_labels_of_both_sample_sets_mean_the_same(folder: Path) -> None:
    data = LabelledData(np.zeros((4, 1, 6, 5), np.uint8), np.array([0, 0, 1, 1]), ("Newt", "cat"))
    save_shard(folder / "others.npz", Shard(data, data))
    text = f'{VALUED}rule = "paa"\nprobe = "pets.npz"\n'.replace('validation = "pets', 'validation = "others')
    samples = read_samples(read_order(write(folder, text)), folder)
    assert samples.validation is not None
    assert samples.validation.class_names == PETS
    assert samples.validation.histogram() == (4, 0, 4)
