"""The subcommand that writes files for systemd, Kubernetes, Prometheus and Grafana."""
