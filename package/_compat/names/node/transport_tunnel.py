"""Retired names of `bflnode.node.p2p.transport.tunnel`."""

import re

STATUS_LINE = re.compile(rb"HTTP/1\.[01] (\d{3})\b")
