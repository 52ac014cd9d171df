"""The network: peers, gossip, streams, discovery, limits; the only place that knows libp2p."""

from .transport.name_servers import allow_missing_name_server

allow_missing_name_server()
