apiVersion: v2
name: lockstep
description: Kafka proxy that mirrors a cluster and keeps its offsets
type: application
# `make packages` sets both versions.
version: 0.0.0-dev
appVersion: 0.0.0-dev
kubeVersion: ">=1.27.0-0"
home: https://github.com/lockstep-kafka/lockstep
keywords: [kafka, mirror, disaster-recovery, migration]
