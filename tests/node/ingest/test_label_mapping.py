from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.data.class_names import in_ascii, number_of
from bflnode.fl.data.samples import DatasetError, LabelledData, Shard, numbered_classes, save_shard
from bflnode.fl.models.architectures import architecture
from bflnode.node.ingest.label_mapping import in_network_classes

TREES = ("ash", "birch", "cedar")


def some_data(names: tuple[str, ...], labels: list[int]) -> Shard:
    data = LabelledData(np.zeros((len(labels), 1, 4, 4), np.uint8), np.array(labels), names)
    return Shard(data, data)


def joined(
    folder: Path, shard: Shard, network: tuple[str, ...], *, is_ordered: bool = False, in_terms: bool = False
) -> tuple[list[int], tuple[str, ...]]:
    """Labels and class names of who joins a network whose test set or terms say its names."""
    if not in_terms:
        save_shard(folder / "test.npz", some_data(network, [0]))
    task = architecture(f"mlp/1x4x4/{len(network)}"), network if in_terms else ()
    found = in_network_classes(shard, [task], [folder / "none.npz", folder / "test.npz"], is_ordered=is_ordered)
    return found.train.labels.tolist(), found.train.class_names


@pytest.mark.parametrize("in_terms", [False, True])
@pytest.mark.parametrize(
    ("own", "labels", "expected"),
    [
        (TREES, [0, 1, 2], [0, 1, 2]),
        (("Cedar", "ash", "birch"), [0, 1, 2], [2, 0, 1]),
        (("ash", "cedar"), [0, 1], [0, 2]),
        (("ash", "birch", "cedar", "unused"), [0, 1, 2], [0, 1, 2]),
    ],
)
def test_labels_are_those_of_the_networks_names(
    tmp_path: Path, own: tuple[str, ...], labels: list[int], expected: list[int], in_terms: bool
) -> None:
    assert joined(tmp_path, some_data(own, labels), TREES, in_terms=in_terms) == (expected, TREES)


@pytest.mark.parametrize(
    ("name", "network", "expected"),
    [
        ("VÖGEL", ("Frösche", "Vögel"), 1),
        ("Vögel ", ("Frösche", "Vögel"), 1),
        ("Healthy lung", ("healthy_lung", "ill"), 0),
        ("Vo\u0308gel", ("Frösche", "Vögel"), 1),
        ("voegel", ("Frösche", "Vögel"), 1),
        ("Vogel", ("Frösche", "Vögel"), 1),
        ("Vögel", ("frosche", "voegel"), 1),
        ("GROSSE", ("Größe", "Maß"), 0),
        ("cafe", ("café", "thé"), 0),
        ("Vogel", ("vogel", "Vögel"), 0),
        ("voegel", ("Vögel", "vöGel"), None),
        ("Vogel", ("Voegel", "Frosch"), None),
        ("かき", ("がき", "もも"), None),
    ],
)
def test_a_class_may_be_written_as_another_keyboard_has_it(
    name: str, network: tuple[str, ...], expected: int | None
) -> None:
    assert number_of(name, network) == expected


@pytest.mark.parametrize(
    ("name", "expected"), [("Größe Ä", "Groesse Ae"), ("Noe\u0308l é", "Noeel e"), ("cat_1", "cat_1"), ("猫", "猫")]
)
def test_a_class_is_found_under_the_name_that_the_chain_takes(name: str, expected: str) -> None:
    assert in_ascii(name) == expected
    assert number_of(name, ("other", expected)) == 1


def test_folders_called_by_numbers_are_the_classes_of_these_numbers(tmp_path: Path) -> None:
    names = tuple(sorted(numbered_classes(12)))
    assert joined(tmp_path, some_data(names, [1, 2, 4]), numbered_classes(12)) == ([1, 10, 2], numbered_classes(12))


@pytest.mark.parametrize(
    ("own", "network"), [(numbered_classes(3), TREES), (TREES, numbered_classes(3)), (("a", "b"), ("0", "1"))]
)
def test_data_stay_as_they_are_where_one_side_has_no_names(
    tmp_path: Path, own: tuple[str, ...], network: tuple[str, ...]
) -> None:
    assert joined(tmp_path, some_data(own, [0, 1]), network) == ([0, 1], own)


@pytest.mark.parametrize("own", [("Birke", "Esche", "Zeder"), ("ash", "cedar", "unsorted")])
def test_classes_that_nobody_can_tell_are_refused_with_the_names_of_both(tmp_path: Path, own: tuple[str, ...]) -> None:
    with pytest.raises(DatasetError, match=f"the classes are {', '.join(own)}, and the network has ash, birch, cedar"):
        joined(tmp_path, some_data(own, [0, 1, 2]), TREES)


def test_a_person_may_translate_the_names_in_the_networks_order_but_not_change_it(tmp_path: Path) -> None:
    translated = some_data(("Esche", "Birke", "Zeder"), [2, 0])
    assert joined(tmp_path, translated, TREES, is_ordered=True) == ([2, 0], TREES)
    with pytest.raises(DatasetError, match="give --classes in that order, or leave it out"):
        joined(tmp_path, some_data(TREES[::-1], [0, 1, 2]), TREES, is_ordered=True)


def test_a_task_without_names_takes_data_as_they_are(tmp_path: Path) -> None:
    data = some_data(("x", "y"), [0, 1])
    tasks = [(architecture("mlp/1x4x4/3"), TREES), (architecture("mlp/1x4x4/2"), ())]
    assert in_network_classes(data, tasks, []) is data


@pytest.mark.parametrize(
    ("network", "expected"), [(TREES, [0, 1, 2]), (("0", "1", "2"), [0, 1, 2]), (("3", "2", "1"), [2, 1, 0])]
)
def test_labels_may_start_at_1(tmp_path: Path, network: tuple[str, ...], expected: list[int]) -> None:
    assert joined(tmp_path, some_data(numbered_classes(4), [1, 2, 3]), network) == (expected, network)


def test_one_record_does_not_decide_that_labels_start_at_1(tmp_path: Path) -> None:
    train, test = (some_data(numbered_classes(4), labels).train for labels in ([1, 2, 3], [1, 2]))
    with pytest.raises(DatasetError, match="the only record of class 3"):
        joined(tmp_path, Shard(train, test), TREES)
