"""Worker processes give the same batches as the training process."""

import os
import socket
from pathlib import Path

import pytest
import torch

from bflnode.fl.support import loader_workers
from bflnode.fl.support.loader_workers import read_by_workers

pytestmark = pytest.mark.filterwarnings("ignore:This DataLoader will create")


class Tagged(torch.Tensor):
    pass


def test_workers_do_not_move_the_position_of_a_file_that_the_parent_has_opened(tmp_path):
    (tmp_path / "records").write_bytes(bytes(range(100)))
    with (tmp_path / "records").open("rb", buffering=0) as file:
        file.read(10)
        read = list(read_by_workers(lambda _: (file.read(1)[0], os.getpid()), range(4), 2, pins=False))

        assert ([value for value, _ in read], file.tell()) == ([10, 10, 11, 11], 10)
    assert os.getpid() not in {process for _, process in read}


def test_a_dataset_with_a_connection_is_read_by_the_parent_in_order_with_a_warning(caplog):
    loader_workers._warn_of_failure.cache_clear()
    client, server = socket.socketpair()
    with client, server:
        server.sendall(bytes(range(6)))
        read = list(read_by_workers(lambda _: (client.recv(1)[0], os.getpid()), range(6), 2, pins=False))

    assert read == [(value, os.getpid()) for value in range(6)]
    assert caplog.text.count("training.loader_workers") == 1


def test_the_dataset_s_own_error_is_raised():
    with pytest.raises(ZeroDivisionError):
        list(read_by_workers(lambda index: 1 / index, range(2), 1, pins=False))


def test_batches_hold_no_file_descriptors():
    def read(index):
        return [torch.tensor([index]).as_subclass(kind) for kind in (torch.Tensor, Tagged) * 100]

    before = len(list(Path("/dev/fd").iterdir()))
    kept = list(read_by_workers(read, range(4), 2, pins=False))

    assert len(list(Path("/dev/fd").iterdir())) < before + 20
    assert [sum(map(int, batch)) for batch in kept] == [0, 200, 400, 600]


def test_tensors_keep_their_values_types_and_memory_layout():
    tagged = torch.ones(3, dtype=torch.bfloat16).as_subclass(Tagged)
    tagged.origin = "scan 7"
    batch = {
        "odd size": torch.tensor([True, False, True]),
        "view": torch.arange(24).reshape(4, 6)[1:, ::2],
        "channels last": torch.rand(2, 3, 2, 2).contiguous(memory_format=torch.channels_last),
        "scalar": torch.tensor(1 + 2j, dtype=torch.complex128),
        "empty": torch.zeros(0, 4),
        "gradient": torch.ones(2, requires_grad=True),
        "sparse": torch.eye(2).to_sparse(),
        "subclass": tagged,
    }
    found, nothing = read_by_workers([batch, ["text"]].__getitem__, range(2), 1, pins=False)

    assert (repr(found), nothing) == (repr(batch), ["text"])
    assert (found["channels last"].stride(), found["subclass"].origin) == (batch["channels last"].stride(), "scan 7")
    assert found["odd size"] is not batch["odd size"]
