# Clients run in the same Kubernetes cluster, and each broker has a port of the Service.
image:
  repository: registry.example/lockstep
config:
  clusters:
    - name: old
      bootstrap: ["source.example:9092"]
    - name: new
      bootstrap: ["destination.example:9092"]
  mirrors:
    - name: dc1
      topics:
        include: [".*"]
        exclude: ["__(consumer_offsets|transaction_state|share_group_state|remote_log_metadata|lockstep|mirror_state|amazon_msk_canary|auto_balancer_metrics|confluent|internal_confluent|strimzi|CruiseControlMetrics|KafkaCruiseControl).*"]
        on_exclude: hold
