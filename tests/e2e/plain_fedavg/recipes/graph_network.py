"""A PyTorch Geometric network for graphs of different sizes."""

import torch
from site_samples import FEATURES, SAMPLES, VALUES, log_batch, numbers
from torch import nn
from torch_geometric.data import Batch, Data
from torch_geometric.nn import GCNConv, global_mean_pool


def load_data(path, split):
    return [ring(number) for number in numbers(path, split)]


def ring(number):
    nodes = torch.arange(3 + number % 3)
    edges = torch.stack([nodes, nodes.roll(1)])
    return Data(x=FEATURES[(number + nodes) % SAMPLES], edge_index=edges, y=VALUES[number])


class GraphRegressor(nn.Module):
    def __init__(self):
        super().__init__()
        self.convolution, self.output = GCNConv(4, 8), nn.Linear(8, 1)

    def forward(self, graphs):
        log_batch(self, graphs.x[graphs.ptr[:-1]])
        nodes = self.convolution(graphs.x, graphs.edge_index).tanh()
        return self.output(global_mean_pool(nodes, graphs.batch))[:, 0]


def build_model():
    return GraphRegressor()


def collate(samples):
    return Batch.from_data_list(samples)


def step(model, batch):
    return nn.functional.mse_loss(model(batch), batch.y)
