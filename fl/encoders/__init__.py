"""Frozen pretrained encoders, which turn images or text into embeddings.

Only `fetch_encoder` uses the network. Importing this package imports neither torch nor transformers.
"""

from .catalogue import BUILT_IN
from .checkpoint import EncoderError
from .encoder import Encoder, load_encoder
from .fetching import fetch_encoder
from .store import STORE_VARIABLE, installed_encoders, resolve_encoder

__all__ = [
    "BUILT_IN",
    "STORE_VARIABLE",
    "Encoder",
    "EncoderError",
    "fetch_encoder",
    "installed_encoders",
    "load_encoder",
    "resolve_encoder",
]
