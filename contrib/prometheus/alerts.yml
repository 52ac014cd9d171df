# What wakes an operator. `runbook` is the place in bflnode's documentation that says what to do.
# `severity: critical` costs money or stops learning now, `warning` will if nobody looks within a day.
groups:
  - name: bflnode
    rules:
      - alert: BflnodeDown
        expr: up{job="bflnode"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the node doesn't answer"
          description: It has ended, its machine is away, or the network between is. A validator that stays away is jailed.
          runbook: docs/how-to/operations.md#a-node-is-down

      - alert: BflnodeRestarts
        expr: changes(process_start_time_seconds{job="bflnode"}[1h]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the node started {{ $value }} times within an hour"
          description: Something ends it again and again. The end of its log says what.
          runbook: docs/how-to/operations.md#a-node-is-down

      - alert: BflnodeProblem
        expr: bflnode_problem{cause!="syncing"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.cause }}"
          description: "The node's page and `bflnode health` say in a sentence what is wrong, whose it is and what to do."
          runbook: docs/how-to/operations.md#what-a-node-says-is-wrong

      - alert: BflnodeSyncing
        expr: bflnode_syncing == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: still catching up with its peers after half an hour"
          description: It takes part in nothing until it has. A long chain comes quicker from a snapshot or an archive.
          runbook: docs/how-to/operations.md#what-a-node-says-is-wrong

      - alert: BflnodeFewValidators
        # Without blocks, which BflnodeProblem says, nobody counts who is away.
        expr: bflnode_stake_away_ratio > 0.2 unless on (instance) bflnode_problem{cause="no-quorum"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: validators with {{ $value | humanizePercentage }} of the stake are away"
          description: With a third away no block comes. `bflnode validator list` says who it is.
          runbook: docs/how-to/operations.md#missed-commits-and-jail

      - alert: BflnodeNearJail
        expr: >-
          bflnode_missed_commits > 0.5 * bflnode_missed_commits_to_jail
          and bflnode_absent_seconds > 0.2 * bflnode_absent_seconds_to_jail
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} commits without this validator, which leads to jail"
          description: The node runs, but its votes are in no block.
          runbook: docs/how-to/operations.md#missed-commits-and-jail

      - alert: BflnodeJailed
        expr: bflnode_standing{standing="jailed"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: this validator is jailed"
          description: It was away for too long. It votes and earns as a validator again after `bflnode validator unjail`.
          runbook: docs/how-to/operations.md#missed-commits-and-jail

      - alert: BflnodeSlashed
        expr: delta(bflnode_slashed_microtokens[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanize }} micro-tokens of stake are lost"
          description: Its key signed two messages for one slot, mostly since two nodes have it, or it aggregated wrongly.
          runbook: docs/how-to/operations.md#lost-stake

      - alert: BflnodeClock
        expr: abs(bflnode_clock_offset_seconds) > 0.5 * bflnode_clock_tolerance_seconds
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: this machine's clock is off by {{ $value | humanizeDuration }}"
          description: Beyond what the chain tolerates, the node refuses right blocks, and others refuse its own.
          runbook: docs/how-to/operations.md#a-wrong-clock

      - alert: BflnodeDiskLow
        expr: bflnode_disk_free_bytes < 2e9
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: only {{ $value | humanize1024 }}B of disk are free"
          description: A node that can't write stops.
          runbook: docs/how-to/operations.md#disk-space

      - alert: BflnodeDiskFills
        expr: predict_linear(bflnode_disk_free_bytes[6h], 3 * 86400) < 0 and bflnode_disk_free_bytes offset 6h
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the disk is full within three days, if it goes on like this"
          description: "`bflnode_home_bytes` says which part of the home grows. If none does, something else fills the disk."
          runbook: docs/how-to/operations.md#disk-space

      - alert: BflnodeMemoryLow
        expr: bflnode_memory_available_bytes / bflnode_memory_size_bytes < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of the memory are left"
          description: The system ends the largest process when none is left, which is a node or its trainer.
          runbook: docs/how-to/operations.md#memory

      - alert: BflnodeLeftOut
        expr: bflnode_recent_learning_rounds{outcome="left_out"} >= 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} of the last ten learning rounds went on without this node's model"
          description: They paid it nothing.
          runbook: docs/how-to/operations.md#left-out-of-learning-rounds

      - alert: BflnodeVoidRounds
        expr: bflnode_recent_learning_rounds{outcome="void"} >= 2
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} of the last ten learning rounds were void for all"
          description: Too few clients had a model in time, or nobody aggregated them.
          runbook: docs/how-to/operations.md#left-out-of-learning-rounds
