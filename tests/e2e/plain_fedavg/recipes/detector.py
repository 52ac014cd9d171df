"""torchvision's RetinaNet, which returns its losses only in training mode."""

import torch
from site_samples import IMAGES, log_batch, numbers
from torch import nn
from torchvision.models.detection import RetinaNet
from torchvision.models.detection.rpn import AnchorGenerator


def load_data(path, split):
    return [(IMAGES[number], annotation(number)) for number in numbers(path, split)]


def annotation(number):
    return {"boxes": torch.tensor([[2.0, 2, 10, 10]]) + number % 5, "labels": torch.tensor([number % 2])}


def build_model():
    backbone = nn.Sequential(nn.Conv2d(3, 4, 4, stride=4), nn.Tanh())
    backbone.out_channels = 4
    model = RetinaNet(backbone, 2, min_size=16, max_size=16, anchor_generator=AnchorGenerator(((8,),), ((1.0,),)))
    for layer in model.modules():
        if isinstance(layer, nn.Conv2d):
            nn.init.kaiming_normal_(layer.weight)  # with torchvision's small weights, so few channels get no gradient
    return model


def collate(samples):
    return tuple(zip(*samples, strict=True))


def step(model, batch):
    log_batch(model, batch[0])
    return sum(model(*batch).values())


def optimiser(parameters, config):
    return torch.optim.SGD(parameters, config.learning_rate, momentum=0.9)


def evaluate(model, data, config):
    return {"boxes": sum(len(model([image])[0]["boxes"]) for image, _ in data)}
