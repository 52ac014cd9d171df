"""The "repeating" archive: the testnet of `bflnode testnet up`, stopped in the middle of its third task.

To keep the archive small, the tasks have a linear model and few rounds. `released.json` has the release's JSON output
for the stopped home of node0.
"""

ROUNDS, TASKS = 4, 3

COMMANDS = (
    *("status", "account --all", "chain head", "journal", "queue", "reward audit", "reputation show", "task list"),
    *(f"task show {task}" for task in range(TASKS)),
    *(f"{command} --task {task}" for command in ("rounds", "clusters", "reward show") for task in range(TASKS)),
    *(f"model eval --task {task}" for task in range(TASKS - 1)),
)
