# An example. `lockstep init` writes one for your clusters. Every key: docs/reference/config.md.
listeners:
  - address: 127.0.0.1:19092
    broker_ports: 19100-19149      # broker id n is at port 19100+n

clusters:
  - name: primary                  # it has the clients at the beginning
    bootstrap: ["127.0.0.1:9192"]
  - name: standby
    bootstrap: ["127.0.0.1:9092"]
    # client_logins: swap          # if its logins differ: docs/how-to/logins.md
# users_file: /etc/lockstep/users/*.yaml

mirrors:
  - name: dc1
    topics:
      include: [".*"]              # whole names
      exclude:                     # each cluster's own topics
        - "__(consumer_offsets|transaction_state|share_group_state|remote_log_metadata|lockstep|mirror_state|amazon_msk_canary|auto_balancer_metrics|confluent|internal_confluent|strimzi|CruiseControlMetrics|KafkaCruiseControl).*"
      on_exclude: hold             # a topic that you exclude later stays read-only

admin:
  address: 127.0.0.1:9644          # the status page, /metrics and the commands
