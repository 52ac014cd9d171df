"""The output of `data check`."""

from bflnode.node.cli.datasets.text_check import class_counts


def test_a_class_name_never_reads_as_part_of_its_count() -> None:
    assert class_counts({"-1": 2, "0": 37, "ill": 5}) == "2 of class -1, 37 of class 0, 5 ill"
