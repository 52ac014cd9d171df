"""A testnet's file for `docker compose`: each home in a container of its own.

What belongs here: the file. The image is `contrib/docker/Dockerfile`'s.
"""

import json
import os
from pathlib import Path

from .folder import Testnet

FILE = "compose.yml"

TEMPLATE = """\
# Runs the nodes in containers: use `docker compose up -d` here instead of `bflnode testnet up`, never both at once.
# They use the host's network, because their peers have loopback addresses, and run as the owner of the homes.
name: {project}
x-node: &node
  image: bflnode
  command: start
  user: "{user}"
  network_mode: host
  restart: unless-stopped
  stop_grace_period: 60s
  init: true
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  # The last three let the recipe sandbox create its namespaces and its /proc, as it can under `bflnode testnet up`.
  security_opt: ["no-new-privileges:true", "seccomp=unconfined", "apparmor=unconfined", "systempaths=unconfined"]
services:
"""

SERVICE = """\
  {name}:
    <<: *node
    volumes: [{volume}]
"""


def write_compose_file(testnet: Testnet) -> Path:
    """Write it into the testnet's folder."""
    project = "".join(letter if letter.isascii() and letter.isalnum() else "-" for letter in testnet.directory.name)
    head = TEMPLATE.format(project=f"bflnode-{project}".lower(), user=f"{os.getuid()}:{os.getgid()}")
    services = [
        SERVICE.format(name=json.dumps(name), volume=json.dumps(f"./{name}:/home/node/bflnode"))
        for name in testnet.nodes
    ]
    path = testnet.directory / FILE
    path.write_text(head + "".join(services), encoding="utf-8")
    return path
