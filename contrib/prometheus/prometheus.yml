# Prometheus for nodes on this machine; add your others to `targets`.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: bflnode
    # A copy of the node's run/metrics.token adds the series about tasks and data: see "Prometheus and Grafana" in
    # docs/how-to/operations.md. Each node has its own token, and then needs its own job_name.
    # authorization: {credentials_file: bflnode.token}
    static_configs:
      - targets: ["127.0.0.1:26657"]
        # The alerts and the dashboard select this label.
        labels: {job: bflnode}
