# A scrape job to start from. Off loopback, admin.address needs a token (admin.token_file).
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: lockstep
    static_configs:
      - targets: ["127.0.0.1:9644"]
    # authorization:
    #   credentials_file: /etc/prometheus/lockstep-token
