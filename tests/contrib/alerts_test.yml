# `promtool test rules`: what has to wake somebody does, and a node that starts doesn't.
rule_files:
  - ../../contrib/prometheus/alerts.yml
evaluation_interval: 15s
tests:
  - interval: 15s
    input_series:
      - series: up{job="bflnode", instance="a:1"}
        values: 1x4 0x20
      - series: up{job="bflnode", instance="b:1"}
        values: 0x2 1x20
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples:
          - {labels: 'ALERTS{alertname="BflnodeDown", alertstate="firing", instance="a:1", job="bflnode", severity="critical"}', value: 1}

  - interval: 1m
    input_series:
      - series: bflnode_problem{cause="no-vote", instance="a:1"}
        values: 0 0 1x10
      - series: bflnode_problem{cause="syncing", instance="a:1"}
        values: 1x10
      - series: bflnode_missed_commits{instance="a:1"}
        values: 0+10x10
      - series: bflnode_missed_commits_to_jail{instance="a:1"}
        values: 95x10
      - series: bflnode_absent_seconds{instance="a:1"}
        values: 0+60x10
      - series: bflnode_absent_seconds_to_jail{instance="a:1"}
        values: 600x10
      - series: bflnode_slashed_microtokens{instance="a:1"}
        values: 0x6 5000000x4
    promql_expr_test:
      - expr: count by (alertname, cause) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="BflnodeProblem", cause="no-vote"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="BflnodeProblem"}', value: 1}
          - {labels: '{alertname="BflnodeNearJail"}', value: 1}
          - {labels: '{alertname="BflnodeSlashed"}', value: 1}

  - interval: 1m
    input_series:
      - series: bflnode_problem{cause="no-quorum", instance="a:1"}
        values: 1x10
      - series: bflnode_problem{cause="no-quorum", instance="b:1"}
        values: 0x10
      - series: bflnode_stake_away_ratio{instance="a:1"}
        values: 0.5x10
      - series: bflnode_stake_away_ratio{instance="b:1"}
        values: 0.25x10
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="BflnodeProblem", instance="a:1"}', value: 1}
          - {labels: '{alertname="BflnodeFewValidators", instance="b:1"}', value: 1}

  - interval: 4m
    input_series:
      - series: bflnode_disk_free_bytes{instance="a:1"}
        values: 100e9-0.4e9x150
      - series: bflnode_disk_free_bytes{instance="b:1"}
        values: 100e9x150
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 8h
        exp_samples:
          - {labels: '{alertname="BflnodeDiskFills", instance="a:1"}', value: 1}
