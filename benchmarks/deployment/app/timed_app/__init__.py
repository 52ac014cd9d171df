"""Image classification on 8x8 digits as a Flower app that records when it works."""
