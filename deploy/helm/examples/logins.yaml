# The clusters have different logins (docs/how-to/logins.md). The Secret kafka-users holds the users file and the passwords
# that it names. Running pods take its changes.
image:
  repository: registry.example/lockstep
secrets: [kafka-tls, kafka-login, kafka-users]
config:
  users_file: /secrets/kafka-users/*.yaml
  listeners:
    - address: 0.0.0.0:9092
      broker_ports: 19100-19109
      tls: {enabled: true, cert_file: /secrets/kafka-tls/tls.crt, key_file: /secrets/kafka-tls/tls.key}
  clusters:
    - name: old
      bootstrap: ["source.example:9093"]
      client_logins: swap
      tls: {enabled: true, ca_file: /secrets/kafka-login/ca.crt}
      sasl: {mechanism: SCRAM-SHA-512, username: lockstep, password_file: /secrets/kafka-login/source}
    - name: new
      bootstrap: ["destination.example:9093"]
      tls: {enabled: true}
      sasl: {mechanism: PLAIN, username: KEY1, password_file: /secrets/kafka-login/destination}
  mirrors:
    - name: dc1
      topics:
        include: [".*"]
        exclude: ["__(consumer_offsets|transaction_state|share_group_state|remote_log_metadata|lockstep|mirror_state|amazon_msk_canary|auto_balancer_metrics|confluent|internal_confluent|strimzi|CruiseControlMetrics|KafkaCruiseControl).*"]
        on_exclude: hold
