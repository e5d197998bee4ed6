# Scrapes `dcnr up --http --metrics 127.0.0.1:9470`, which has one orchestrator and two PNodes.
# Start it with `prometheus --config.file prometheus.yml --web.listen-address 127.0.0.1:9090`.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

# A process that other machines reach needs a key. Add to its job:
#   authorization:
#     credentials_file: FILE_WITH_ONE_KEY
scrape_configs:
  - job_name: dcnr-orchestrator
    static_configs:
      - targets: ["127.0.0.1:9470"]
  - job_name: dcnr-pnode
    static_configs:
      - targets: ["127.0.0.1:9471", "127.0.0.1:9472"]
  - job_name: dcnr-gateway
    # In a community, the gateway needs an API key on loopback too:
    # authorization: { credentials_file: /etc/prometheus/dcnr-api-key }
    static_configs:
      - targets: ["127.0.0.1:8000"]
