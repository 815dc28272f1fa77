# All secrets exist already, only named peers get in and out, and the Prometheus Operator scrapes.
replicas: 5
image:
  repository: registry.example/lockstep
imagePullSecrets: [{name: registry}]
instanceIdPrefix: dc2
admin:
  existingSecret: lockstep-token
secrets: [kafka-login]
service:
  brokerIds: [1, 2, 3]
resources:
  requests: {cpu: 2, memory: 2Gi}
  limits: {memory: 2Gi}
nodeSelector: {kubernetes.io/os: linux}
serviceMonitor:
  enabled: true
  labels: {release: prometheus}
networkPolicy:
  clients:
    - namespaceSelector: {matchLabels: {kafka-client: "true"}}
  admin:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
  egress:
    - to: [{ipBlock: {cidr: 10.0.0.0/8}}]
      ports: [{port: 9093}]
config:
  clusters:
    - name: old
      bootstrap: ["source.example:9093"]
      tls: {enabled: true, ca_file: /secrets/kafka-login/ca.crt}
      sasl: {mechanism: SCRAM-SHA-512, username: lockstep, password_file: /secrets/kafka-login/source}
    - name: new
      bootstrap: ["destination.example:9093"]
      tls: {enabled: true, ca_file: /secrets/kafka-login/ca.crt}
      sasl: {mechanism: SCRAM-SHA-512, username: lockstep, password_file: /secrets/kafka-login/destination}
  mirrors:
    - name: dc1
      topics:
        include: [".*"]
        exclude: ["__(consumer_offsets|transaction_state|share_group_state|remote_log_metadata|lockstep|mirror_state|amazon_msk_canary|auto_balancer_metrics|confluent|internal_confluent|strimzi|CruiseControlMetrics|KafkaCruiseControl).*"]
        on_exclude: hold
  limits:
    proxy_memory: 1GiB
    max_connection_age: 30m
