"""The "screened" archive: four sites whose private tasks have screened sums, a cancellation and named sites.

Each patient has two rows, and every site imports its table with the unit column `patient`. West has reversed its
outcome.

    task       kind                                                     state
    0          the trial's own, linear; west multiplies its sums        done; every round has left west's sum out
    reversed   `gam` at all sites, published by north                   cancelled by north's node, which named west
    three      the same again, with the other `NAMED_SITES`             done, with final scores
    running    linear, at the `NAMED_SITES`                             stopped in the middle

All tasks have used the dataset `shard`. North also has `later`, with other patients and a budget of its own, which no
task has used. `sites/` has the sources, and `released.json` the release's JSON output for the stopped homes.
"""

SITES = ("east", "north", "south", "west")

NAMED_SITES = SITES[:-1]

PERSONS, TRIAL_ROUNDS, RUNNING_ROUNDS = 500, 2, 8

TASKS = ("0", "reversed", "three", "running")

OF_EVERY_SITE = ("status", "journal", "data list", "data report", "task list", "task show reversed")

COMMANDS = {
    "north": (
        *OF_EVERY_SITE,
        *("chain head", "reward audit", "reputation show", "task show 0", "task show three", "task show running"),
        *("round 1 --task 0", "rounds --task reversed", "round 2 --task three", "model list --scores --task three"),
        "model predict FOLDER/sites/later.csv --task three --which global",
    ),
    "west": (*OF_EVERY_SITE, "data labels", "reward explain --round 1 --task 0"),
}
