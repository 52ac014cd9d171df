"""The "reachable" archive: a testnet that guests can join, and the home of a guest who has joined it.

The host runs `testnet up lab --data patients.csv --unit patient --address 127.0.0.1`, so the release divides one table
among three nodes, and trains on it with differential privacy. Version 0.10.0 divides it by a seeded shuffle, under
which one person moves other persons to another node. The guest alice joins by invitation with a table of her own, and
the task is done. Bob's invitation is unused.

`lab/` is the testnet, `alice/` the guest's home, and `sites/` has the sources and the invitations. `released.json` has
the release's JSON output for the stopped homes of node0 and alice.
"""

NODES, HOST, GUEST = 3, "lab/node0", "alice"
