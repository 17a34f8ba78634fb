# Scrapes a cluster of three nodes. Each node only has its own figures, so all nodes are targets.
global:
  scrape_interval: 15s
  # With the default of a minute, an alert for an outage can take more than two.
  evaluation_interval: 15s

rule_files:
  - prometheus-alerts.yml

scrape_configs:
  # A cluster with other credentials needs a job of its own. The alerts require that its name begins with "hraft".
  - job_name: hraft
    metrics_path: /metrics
    static_configs:
      # One item for each cluster. The alerts use the label `cluster`: without it, a healthy cluster can hide the failure of another.
      - targets: ["node0.example:11000", "node1.example:11000", "node2.example:11000"]
        labels: {cluster: main}
    # With HTTPS:
    # scheme: https
    # tls_config: {ca_file: /etc/hraft/ca.pem}
    # With authentication, a user who cannot read your keys (`hraft users add prometheus --role read --read nothing/`):
    # basic_auth: {username: prometheus, password_file: /etc/prometheus/hraft.password}
