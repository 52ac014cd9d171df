"""PyTorch Geometric's graphs, from a notebook and from `load_data`: `make test-geometric`.

That library needs an earlier torch than the pinned one, so no other test run collects this file.
"""

import pytest
import torch
import torch_geometric as geometric
from torch import nn
from torch.nn import functional

from bflnode.fl.data.sample_trees import decode_sample, encode_sample
from bflnode.fl.data.samples import DatasetError, save_shard
from bflnode.fl.data.user_loaders import own_collate
from bflnode.fl.loaders.memory import load_memory
from bflnode.fl.models import inference
from bflnode.fl.models.batches import to_device
from bflnode.fl.support.devices import Batching, batching
from tests.fl.train.test_own_contract import Task

pytestmark = pytest.mark.filterwarnings("ignore:This DataLoader will create")


@pytest.fixture(autouse=True)
def _restored_determinism(monkeypatch):
    monkeypatch.setattr(inference, "_determinism", "error")


def ring(number):
    nodes, label = torch.arange(3 + number % 4), number % 2
    features = torch.randn(len(nodes), 2, generator=torch.Generator().manual_seed(number)) + 4 * label - 2
    return geometric.data.Data(features, torch.stack([nodes, nodes.roll(1)]), y=torch.tensor([label]))


GRAPHS = [ring(number) for number in range(40)]


class Network(nn.Module):
    def __init__(self):
        super().__init__()
        self.convolution, self.head = geometric.nn.GCNConv(2, 4), nn.Linear(4, 2)

    def forward(self, graphs):
        hidden = self.convolution(graphs.x, graphs.edge_index).tanh()
        return self.head(geometric.nn.global_mean_pool(hidden, graphs.batch))


def test_a_batch_moves_to_a_device_and_the_original_stays():
    graphs = geometric.data.Batch.from_data_list(GRAPHS[:2])

    def devices(batch):
        return {tensor.device.type for tensor in (batch.x, batch.edge_index, batch.batch)}

    moved = to_device(graphs, torch.device("meta"))

    assert (devices(moved), devices(graphs), moved.num_graphs) == ({"meta"}, {"cpu"}, 2)


def test_stored_graphs_keep_their_attributes():
    typed = geometric.data.HeteroData(year=2020)
    typed["author"].num_nodes, typed["author", "cites", "author"].edge_index = 2, torch.tensor([[0], [1]])

    for graph in (GRAPHS[1], typed):
        found = decode_sample(encode_sample(graph), 0)
        assert (type(found), repr(found.to_dict())) == (type(graph), repr(graph.to_dict()))


@pytest.mark.parametrize("code", [{}, {"loss": nn.CrossEntropyLoss()}], ids=["default", "loss"])
@pytest.mark.parametrize("source", ["list", "loaders", "load_data"])
def test_a_graph_classifier_learns(source, code, tmp_path):
    loaders = [geometric.loader.DataLoader(part, 8, follow_batch=["x"]) for part in (GRAPHS[:30], GRAPHS[30:])]
    save_shard(tmp_path / "site.npz", load_memory(GRAPHS if source == "list" else loaders))
    code = code | {"collate": own_collate(loaders[0])} if source == "loaders" else code
    task = Task(tmp_path / "site.npz", Network, loaders[0] if source == "load_data" else None, **code)

    with batching(Batching(loader_workers=source == "load_data")):
        assert task.train()["accuracy"] > 0.85


def test_the_advice_for_a_single_graph_works(tmp_path):
    graph = geometric.data.Batch.from_data_list(GRAPHS)
    is_train = torch.arange(graph.num_nodes) % 3 > 0
    graph = geometric.data.Data(graph.x, graph.edge_index, y=graph.y[graph.batch], train_mask=is_train)
    with pytest.raises(DatasetError, match=r"give \(\[graph\], \[graph\]\)"):
        load_memory(graph)

    def step(model, batch):
        mask = batch.train_mask if model.training else ~batch.train_mask
        return functional.cross_entropy(model(batch.x, batch.edge_index)[mask], batch.y[mask])

    save_shard(tmp_path / "site.npz", load_memory(([graph], [graph])))
    task = Task(tmp_path / "site.npz", lambda: geometric.nn.GCNConv(2, 2), step=step)

    assert task.train()["loss"] > task.train(2)["loss"]
