# The example configuration of release 0.1, without its comments.
listeners:
  - address: 127.0.0.1:19092
    broker_ports: 19100-19149

destination:
  bootstrap: ["127.0.0.1:9092"]

mirrors:
  - name: dc1
    source:
      bootstrap: ["127.0.0.1:9192"]
    topics:
      include: [".*"]

admin:
  address: 127.0.0.1:9644

