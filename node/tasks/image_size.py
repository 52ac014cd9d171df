"""Explains the input size that a drafted task takes from its images."""

import logging
from collections import Counter
from collections.abc import Sequence

from bflnode.fl.data.samples import Shard
from bflnode.fl.images.folder import MODEL_SIDE

_log = logging.getLogger(__name__)


def log_drafted_size(shards: Sequence[Shard], architecture_id: str) -> None:
    """Name the size, the reason and the option, unless all images already have the architecture's input size.

    `shards` are the sites' datasets, read without an input shape. As in `fitting_model`, the most common shape wins.
    """
    cause = next((shard._resize_cause for shard in shards if shard._resize_cause), "")
    sizes = [shard.input_shape[1:] for shard in shards]
    if not cause and len(set(sizes)) == 1:
        return
    (channels, height, width), _ = Counter(shard.input_shape for shard in shards).most_common(1)[0]
    if len(set(sizes)) > 1:
        count = sizes.count((height, width))
        reason = f"the sites' image sizes differ, and {count} of {len(sizes)} sites have this one"
        reason += f" (a site with mixed or large sizes counts as {MODEL_SIDE}x{MODEL_SIDE})" * bool(cause)
    else:
        reason = f"this is the default for mixed or large sizes, and {cause}"
    example = architecture_id.replace(f"/{channels}x{height}x{width}", f"/{channels}xHEIGHTxWIDTH", 1)
    text = "the new task resizes images to %sx%s pixels: %s. For another size, give a testnet --architecture %s"
    _log.warning(text, width, height, reason, example)
