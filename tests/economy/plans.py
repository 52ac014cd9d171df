"""The ways to cheat that are measured, each in a network of its own."""

from collections.abc import Mapping

from .network import Plan

HONEST = Plan("nobody cheats")

PLANS: Mapping[str, Plan] = {
    "free-rider": Plan("sends what it received, with noise", ("received",)),
    "start-sender": Plan("sends what training begins with, with noise", ("start",)),
    "copier": Plan("copies another's model of the round before", ("copy",)),
    "noisy-copier": Plan("copies another's model of the round before, with noise", ("old-copy",)),
    "noise": Plan("sends noise that harms", ("noise",)),
    "label-flip": Plan("trains on flipped labels", ("flipped-labels",)),
    "undone-harm": Plan("two accounts: one harms, the other undoes it", ("harm", "undo")),
    "long-step": Plan("sends a step three times as long", ("long-step",)),
    "false-count": Plan("registers ten times its samples", ("false-count",)),
    "false-count-long-step": Plan("registers ten times its samples, and triples its step", ("false-count-long-step",)),
    "repeated-data": Plan("repeats its samples nine times", ("repeated-data",)),
    "withheld-data": Plan("has over half of all data, and trains on a tenth", ("little-data",), has_large_site=True),
    "no-data": Plan("has no data, goes on in the last common direction", ("go-on",)),
    "little-data": Plan("trains on a tenth of its data", ("little-data",)),
    "same-data": Plan("two accounts with the same data", ("same-data", "same-data")),
    "split-data": Plan("two accounts with one's data between them", ("split-data", "split-data")),
    "knows-samples": Plan("trains on the validation set, a friend of the requester", ("validation-set",)),
    "no-key": Plan("requester withholds the key of the validation set", requester="no-key"),
    "cancel": Plan("requester cancels once it has the first models", requester="cancel"),
    "silent-friend": Plan(
        "requester asks for all clients, and a friend never reveals its model", ("no-reveal",), needs_all=True
    ),
    "lying-centre": Plan(
        "computing centre claims worth for its own models, a judge approves blindly", ("lying-centre", "blind")
    ),
    "dead-centre": Plan("computing centre dies when its turn comes", ("dead-centre",)),
    "result-copier": Plan("waits for another's aggregation and hands it in", ("result-copier",)),
}
"""By name."""
