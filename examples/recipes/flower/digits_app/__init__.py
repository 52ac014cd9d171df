"""Softmax regression on 8x8 digits as a Flower app."""
