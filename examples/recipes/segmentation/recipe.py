"""Binary segmentation with a small U-Net. A site's folder has SPLIT/images/NAME.png and SPLIT/masks/NAME.png."""

import numpy as np
import torch
from PIL import Image
from torch import nn
from torch.nn import functional
from torch.utils.data import DataLoader, Dataset

SIZE = 32


def block(inputs, outputs):
    # GroupNorm has no running statistics, which would differ between sites' scanners.
    return nn.Sequential(nn.Conv2d(inputs, outputs, 3, padding=1), nn.GroupNorm(2, outputs), nn.ReLU())


class UNet(nn.Module):
    def __init__(self):
        super().__init__()
        self.down = nn.ModuleList([block(1, 8), block(8, 16)])
        self.bottom = block(16, 32)
        self.up = nn.ModuleList([block(32 + 16, 16), block(16 + 8, 8)])
        self.head = nn.Conv2d(8, 1, 1)

    def forward(self, x):
        skips = []
        for layer in self.down:
            skips.append(layer(x))
            x = functional.max_pool2d(skips[-1], 2)
        x = self.bottom(x)
        for layer in self.up:
            x = layer(torch.cat([functional.interpolate(x, scale_factor=2), skips.pop()], dim=1))
        return self.head(x)


class Scans(Dataset):
    def __init__(self, folder):
        self.folder = folder
        self.names = sorted(path.name for path in (folder / "images").glob("*.png"))

    def __len__(self):
        return len(self.names)

    def __getitem__(self, index):
        image = pixels(self.folder / "images" / self.names[index], Image.Resampling.BILINEAR)
        mask = pixels(self.folder / "masks" / self.names[index], Image.Resampling.NEAREST)
        return image / 255, (mask > 0).float()


def pixels(path, resampling):
    with Image.open(path) as image:
        return torch.from_numpy(np.array(image.convert("L").resize((SIZE, SIZE), resampling)))[None]


def dice(predicted, masks):
    """The Dice coefficient of each image, smoothed so that two empty masks score 1."""
    return (2 * (predicted * masks).sum((1, 2, 3)) + 1) / ((predicted + masks).sum((1, 2, 3)) + 1)


def loss_of(logits, masks):
    return functional.binary_cross_entropy_with_logits(logits, masks) + 1 - dice(logits.sigmoid(), masks).mean()


def build_model():
    return UNet()


def load_data(path, split):
    return Scans(path / split)


def train(model, data, config):
    optimiser = torch.optim.Adam(model.parameters(), lr=config.learning_rate)
    for _ in range(config.epochs):
        for images, masks in DataLoader(data, batch_size=config.batch_size, shuffle=True):
            optimiser.zero_grad()
            loss_of(model(images.to(config.device)), masks.to(config.device)).backward()
            optimiser.step()


def evaluate(model, data, config):
    loss = score = 0
    for images, masks in DataLoader(data, batch_size=config.batch_size):
        logits = model(images.to(config.device)).cpu()
        loss += loss_of(logits, masks) * len(images)
        score += dice((logits > 0).float(), masks).sum()
    return {"loss": loss / len(data), "dice": score / len(data)}
