# A primary and its standby. Install this at both sites, with --set site=primary and --set site=standby.
# At each site, kafka.example must lead to that site's Service, and to the other one's while port 9645 doesn't answer /readyz.
image:
  repository: registry.example/lockstep
config:
  listeners:
    - address: 0.0.0.0:9092
      advertised_host: kafka.example
      broker_ports: 9100-9109
  clusters:
    - name: primary
      bootstrap: ["primary.example:9092"]
    - name: standby
      bootstrap: ["standby.example:9092"]
  mirrors:
    - name: dc1
      topics:
        include: [".*"]
        exclude: ["__(consumer_offsets|transaction_state|share_group_state|remote_log_metadata|lockstep|mirror_state|amazon_msk_canary|auto_balancer_metrics|confluent|internal_confluent|strimzi|CruiseControlMetrics|KafkaCruiseControl).*"]
        on_exclude: hold
admin:
  healthPort: 9645
service:
  type: LoadBalancer
