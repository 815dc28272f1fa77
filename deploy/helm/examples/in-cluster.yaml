# Clients run in the same Kubernetes cluster, and each broker has a port of the Service.
image:
  repository: registry.example/lockstep
config:
  destination:
    bootstrap: ["destination.example:9092"]
  mirrors:
    - name: dc1
      source:
        bootstrap: ["source.example:9092"]
      topics:
        include: [".*"]
        on_exclude: hold
