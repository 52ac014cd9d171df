# Alert rules for operators. `runbook` names the troubleshooting steps in bflnode's documentation. `runbook_url` links
# to them under the external label `bflnode_docs`, the URL at which you serve the manual; else under `make serve-site`.
# `critical` alerts already cost tokens or stop training; `warning` alerts need attention within a day.
groups:
  - name: bflnode
    rules:
      - alert: BflnodeDown
        expr: up{job="bflnode"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the node is not responding"
          description: The process has exited, its host is down or unreachable, or it refuses Prometheus' token. A validator that stays offline is jailed.
          runbook: docs/how-to/troubleshooting.md#a-node-is-down
          runbook_url: '{{ or $externalLabels.bflnode_docs "http://127.0.0.1:8000" }}/how-to/troubleshooting.html#a-node-is-down'

      - alert: BflnodeRestarts
        expr: changes(process_start_time_seconds{job="bflnode"}[1h]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the node started {{ $value }} times within an hour"
          description: The node keeps restarting. Check the end of its log for the cause.
          runbook: docs/how-to/troubleshooting.md#a-node-is-down
          runbook_url: '{{ or $externalLabels.bflnode_docs "http://127.0.0.1:8000" }}/how-to/troubleshooting.html#a-node-is-down'

      - alert: BflnodeProblem
        # Every cause that has no alert of its own.
        expr: bflnode_problem{cause!~"syncing|duty|training-late|jailed|no-account|removed"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.cause }}"
          description: "The dashboard and `bflnode health` describe the problem, who can fix it and how."
          runbook: docs/how-to/troubleshooting.md#health-check-causes
          runbook_url: '{{ or $externalLabels.bflnode_docs "http://127.0.0.1:8000" }}/how-to/troubleshooting.html#health-check-causes'

      - alert: BflnodeDutyFailing
        expr: bflnode_problem{cause="duty"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a duty keeps failing"
          description: "Run `bflnode health` on the node's machine: it shows the error and the remedy."
          runbook: docs/how-to/troubleshooting.md#failing-duties
          runbook_url: '{{ or $externalLabels.bflnode_docs "http://127.0.0.1:8000" }}/how-to/troubleshooting.html#failing-duties'

      - alert: BflnodeTrainingLate
        expr: bflnode_problem{cause="training-late"} + bflnode_warning{cause="training-late"} > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: training does not finish in time"
          description: "The task needs wait_for_all, a longer times.training or fewer epochs, or this node more training.threads."
          runbook: docs/how-to/troubleshooting.md#training-misses-the-deadline
          runbook_url: '{{ or $externalLabels.bflnode_docs "http://127.0.0.1:8000" }}/how-to/troubleshooting.html#training-misses-the-deadline'

      - alert: BflnodeAccount
        expr: bflnode_problem{cause=~"no-account|removed"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the account cannot take part ({{ $labels.cause }})"
          description: "The account cannot be opened, or a decision removed it. Ask the members to add it, or run `bflnode keys switch` after a key replacement."
          runbook: docs/how-to/troubleshooting.md#health-check-causes
          runbook_url: '{{ or $externalLabels.bflnode_docs "http://127.0.0.1:8000" }}/how-to/troubleshooting.html#health-check-causes'

      - alert: BflnodeTaskCancelled
        expr: bflnode_warning{cause="task-cancelled"} == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a task was cancelled within the last day"
          description: "`bflnode health` names the task and the reason. Its requester can publish it again."
          runbook: docs/how-to/troubleshooting.md#health-check-causes
          runbook_url: '{{ or $externalLabels.bflnode_docs "http://127.0.0.1:8000" }}/how-to/troubleshooting.html#health-check-causes'

      - alert: BflnodeSyncing
        expr: bflnode_syncing == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: still catching up with its peers after half an hour"
          description: The node does not vote or train until it has caught up. A long chain syncs faster from a snapshot or an archive.
          runbook: docs/how-to/troubleshooting.md#health-check-causes
          runbook_url: '{{ or $externalLabels.bflnode_docs "http://127.0.0.1:8000" }}/how-to/troubleshooting.html#health-check-causes'

      - alert: BflnodeFewValidators
        # Once the chain has halted, BflnodeProblem fires instead.
        expr: bflnode_stake_away_ratio > 0.2 unless on (instance) bflnode_problem{cause="no-quorum"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: validators with {{ $value | humanizePercentage }} of the stake are offline"
          description: The chain halts when one third of the stake is offline. `bflnode validator list` shows who is missing.
          runbook: docs/how-to/troubleshooting.md#missed-commits-and-jail
          runbook_url: '{{ or $externalLabels.bflnode_docs "http://127.0.0.1:8000" }}/how-to/troubleshooting.html#missed-commits-and-jail'

      - alert: BflnodeNearJail
        expr: >-
          bflnode_missed_commits > 0.5 * bflnode_missed_commits_to_jail
          and bflnode_absent_seconds > 0.2 * bflnode_absent_seconds_to_jail
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} commits missed; this validator risks being jailed"
          description: The node is running, but its votes are not included in blocks.
          runbook: docs/how-to/troubleshooting.md#missed-commits-and-jail
          runbook_url: '{{ or $externalLabels.bflnode_docs "http://127.0.0.1:8000" }}/how-to/troubleshooting.html#missed-commits-and-jail'

      - alert: BflnodeJailed
        expr: bflnode_standing{standing="jailed"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: this validator is jailed"
          description: It was offline for too long. It unjails itself after the jail period; if it does not, `bflnode health` says why.
          runbook: docs/how-to/troubleshooting.md#missed-commits-and-jail
          runbook_url: '{{ or $externalLabels.bflnode_docs "http://127.0.0.1:8000" }}/how-to/troubleshooting.html#missed-commits-and-jail'

      - alert: BflnodeSlashed
        expr: delta(bflnode_slashed_microtokens[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanize }} micro-tokens of stake were slashed"
          description: The validator double-signed, usually because two nodes share its key, or submitted an invalid aggregation.
          runbook: docs/how-to/troubleshooting.md#slashed-stake
          runbook_url: '{{ or $externalLabels.bflnode_docs "http://127.0.0.1:8000" }}/how-to/troubleshooting.html#slashed-stake'

      - alert: BflnodeClock
        expr: abs(bflnode_clock_offset_seconds) > 0.5 * bflnode_clock_tolerance_seconds
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: this machine's clock is off by {{ $value | humanizeDuration }}"
          description: If clock skew exceeds the chain's tolerance, the node rejects valid blocks and peers reject its proposals.
          runbook: docs/how-to/troubleshooting.md#clock-skew
          runbook_url: '{{ or $externalLabels.bflnode_docs "http://127.0.0.1:8000" }}/how-to/troubleshooting.html#clock-skew'

      - alert: BflnodeDiskLow
        expr: bflnode_disk_free_bytes < 2e9
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: only {{ $value | humanize1024 }}B of disk are free"
          description: A node that cannot write stops.
          runbook: docs/how-to/troubleshooting.md#disk-full
          runbook_url: '{{ or $externalLabels.bflnode_docs "http://127.0.0.1:8000" }}/how-to/troubleshooting.html#disk-full'

      - alert: BflnodeDiskFills
        expr: predict_linear(bflnode_disk_free_bytes[6h], 3 * 86400) < 0 and bflnode_disk_free_bytes offset 6h
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the disk will be full within three days at the current rate"
          description: "`du` on the node's home says which part of it grows. If none does, something else fills the disk."
          runbook: docs/how-to/troubleshooting.md#disk-full
          runbook_url: '{{ or $externalLabels.bflnode_docs "http://127.0.0.1:8000" }}/how-to/troubleshooting.html#disk-full'

      - alert: BflnodeMemoryLow
        expr: bflnode_memory_available_bytes / bflnode_memory_size_bytes < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of memory is available"
          description: When memory runs out, the kernel kills the largest process, usually the node or its trainer.
          runbook: docs/how-to/troubleshooting.md#out-of-memory
          runbook_url: '{{ or $externalLabels.bflnode_docs "http://127.0.0.1:8000" }}/how-to/troubleshooting.html#out-of-memory'

      - alert: BflnodeLeftOut
        expr: bflnode_recent_learning_rounds{outcome="left_out"} >= 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} of the last ten learning rounds finished without this node's model"
          description: The node earned no reward in those rounds.
          runbook: docs/how-to/troubleshooting.md#excluded-from-learning-rounds
          runbook_url: '{{ or $externalLabels.bflnode_docs "http://127.0.0.1:8000" }}/how-to/troubleshooting.html#excluded-from-learning-rounds'

      - alert: BflnodeVoidRounds
        expr: bflnode_recent_learning_rounds{outcome="void"} >= 2
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} of the last ten attempts at a learning round were void for all clients"
          description: Too few clients submitted a model in time, or no validator aggregated the models.
          runbook: docs/how-to/troubleshooting.md#excluded-from-learning-rounds
          runbook_url: '{{ or $externalLabels.bflnode_docs "http://127.0.0.1:8000" }}/how-to/troubleshooting.html#excluded-from-learning-rounds'
