"""Models, datasets and loops as users write them. The nodes get these definitions as recipes."""

import torch
from PIL import Image
from torch import nn
from torch.utils.data import DataLoader, Dataset
from torchvision import datasets, transforms


def normalising(mean=0.45, std=0.1):
    steps = [transforms.Resize(10), transforms.CenterCrop(8), transforms.ToTensor()]
    return transforms.Compose([*steps, transforms.Normalize([mean, 0.5, 0.3], [std, 0.2, 0.25])])


def cnn():
    return nn.Sequential(nn.Conv2d(3, 8, 3), nn.Tanh(), nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(8, 4))


def three_features():
    return nn.Sequential(nn.Linear(3, 8), nn.Tanh(), nn.Linear(8, 4))


def two_columns():
    return nn.Sequential(nn.Flatten(), nn.Linear(2, 8), nn.Tanh(), nn.Linear(8, 4))


def loss(outputs, targets):
    return nn.functional.cross_entropy(outputs, targets)


def load_data(path, split):
    return datasets.ImageFolder(path / split, normalising())


def step(model, batch):
    images, labels = batch
    return nn.functional.cross_entropy(model((images - 0.45) / 0.1), labels)


def collate(samples):
    rows, labels = torch.utils.data.default_collate(samples)
    return rows / 2 - 2, labels


def train(model, data, config):
    optimiser = torch.optim.Adam(model.parameters(), config.learning_rate)
    images, labels = next(iter(DataLoader(data, len(data))))
    for _ in range(config.epochs):
        optimiser.zero_grad()
        nn.functional.cross_entropy(model(images), labels).backward()
        optimiser.step()


def evaluate(model, data, config):
    images, labels = next(iter(DataLoader(data, len(data))))
    logits = model(images)
    accuracy = (logits.argmax(1) == labels).float().mean()
    return {"accuracy": accuracy.item(), "loss": nn.functional.cross_entropy(logits, labels).item()}


def without_head(model):
    return {name: one for name, one in model.named_parameters() if name.startswith("0.")}


class Photos(Dataset):
    """Only divides by 255."""

    def __init__(self, folder):
        self.paths = sorted(folder.rglob("*.jpg"))

    def __len__(self):
        return len(self.paths)

    def __getitem__(self, index):
        path = self.paths[index]
        return transforms.functional.pil_to_tensor(Image.open(path)) / 255, path.parent.name
