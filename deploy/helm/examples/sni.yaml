# Clients come from outside, with TLS, through one port of a load balancer. DNS and the certificate need kafka.example
# and *.kafka.example.
replicas: 2
image:
  repository: registry.example/lockstep
service:
  type: LoadBalancer
  loadBalancerSourceRanges: [10.0.0.0/8]
shutdown:
  delaySeconds: 30 # load balancers are slower than kube-proxy
secrets: [kafka-tls]
config:
  listeners:
    - address: 0.0.0.0:9093
      sni: {bootstrap_host: kafka.example, broker_host: "broker-%d.kafka.example", advertised_port: 443}
      tls: {enabled: true, cert_file: /secrets/kafka-tls/tls.crt, key_file: /secrets/kafka-tls/tls.key}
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
