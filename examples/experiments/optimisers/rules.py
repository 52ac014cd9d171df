"""Two federated optimisers: FedAvgM changes only the server's step, and SCAFFOLD also the clients' objective."""

import numpy as np
import torch

from bflnode.methods import Method, MethodError, Update, get_tensors, learn, same_for_all

CONTROL = "control."


class FedAvgM(Method):
    """FedAvg with server momentum (Hsu, Qi and Brown 2019): v = momentum * v + mean update, and w = w + v.

    Updates are weighted by their samples. BatchNorm's statistics take no momentum, and get their median.
    """

    name = "fedavgm"
    momentum: float = 0.9
    server_step: float = 1.0

    def aggregate(self, gathered):
        updates = gathered.sent
        mean = np.average([one.delta for one in updates], axis=0, weights=[one.samples for one in updates])
        velocity = gathered.state["velocity"] = self.momentum * gathered.state.get("velocity", 0) + mean
        return same_for_all(gathered, updates[0].with_delta(self.server_step * velocity))


class Scaffold(Method):
    """SCAFFOLD (Karimireddy et al. 2020, algorithm 1 with option II).

    The server's control variate c travels with the model, and each client keeps its own, c_i.
    """

    name = "scaffold"
    server_step: float = 1.0

    def check_training(self, config):
        if config.optimiser != "sgd":
            raise MethodError('SCAFFOLD estimates gradients from plain steps: set training.optimiser = "sgd"')

    def train(self, local):
        model, steps = local.classifier(), 0
        trained = {name: weight for name, weight in model.state_dict(keep_vars=True).items() if weight.requires_grad}
        zeros = {name: np.zeros_like(local.received[name]) for name in trained}
        server = {name: local.received.get(CONTROL + name, zeros[name]) for name in trained}
        own = local.kept or zeros
        shifts = {name: weight.new_tensor(server[name] - own[name]) for name, weight in trained.items()}

        def objective(module, inputs, labels):
            """The second term is 0, and adds c - c_i to the gradient."""
            nonlocal steps
            steps += 1
            correction = sum((shifts[name] * (weight - weight.detach())).sum() for name, weight in trained.items())
            return torch.nn.functional.cross_entropy(module(inputs), labels) + correction

        losses = learn(model, local.shard.train, local.config, objective=objective)
        sent, kept = get_tensors(model), {}
        for name in trained:
            mean_step = (local.received[name] - sent[name]) / (steps * local.config.learning_rate)
            sent[CONTROL + name] = mean_step  # c plus the change of c_i
            kept[name] = own[name] - server[name] + mean_step
        return Update(sent=sent, kept=kept, model=model, loss=losses[-1])

    def aggregate(self, gathered):
        received, model = gathered.sent[0].received, gathered.combined([0] * len(gathered.sent))[0]
        for name in [name for name in model if CONTROL + name in model]:
            for key, step in ((name, self.server_step), (CONTROL + name, len(gathered.sent) / gathered.clients)):
                before = received.get(key, 0)
                model[key] = before + step * (model[key] - before)
        return same_for_all(gathered, model)
