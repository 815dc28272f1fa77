# Enter your image and your two clusters where it says .example, and follow docs/how-to/kubernetes.md.
# In another namespace than lockstep, change advertised_host too. `make manifests` writes this file from the chart.
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: lockstep
  namespace: "lockstep"
  labels:
    app.kubernetes.io/name: lockstep
    app.kubernetes.io/instance: "lockstep"
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: lockstep
      app.kubernetes.io/instance: "lockstep"
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: 9092
        - port: 19100
        - port: 19101
        - port: 19102
        - port: 19103
        - port: 19104
        - port: 19105
        - port: 19106
        - port: 19107
        - port: 19108
        - port: 19109
    - ports:
        - port: 9644
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: lockstep
              app.kubernetes.io/instance: "lockstep"
        - namespaceSelector: {}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: lockstep
  namespace: "lockstep"
  labels:
    app.kubernetes.io/name: lockstep
    app.kubernetes.io/instance: "lockstep"
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow # an outage of Kafka must not block the draining of nodes
  selector:
    matchLabels:
      app.kubernetes.io/name: lockstep
      app.kubernetes.io/instance: "lockstep"
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: lockstep
  namespace: "lockstep"
  labels:
    app.kubernetes.io/name: lockstep
    app.kubernetes.io/instance: "lockstep"
automountServiceAccountToken: false
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: lockstep
  namespace: "lockstep"
  labels:
    app.kubernetes.io/name: lockstep
    app.kubernetes.io/instance: "lockstep"
data:
  lockstep.yaml: |
    admin:
      address: 0.0.0.0:9644
      read_token_file: /admin/read-token
      token_file: /admin/token
    clusters:
    - bootstrap:
      - source.example:9092
      name: old
    - bootstrap:
      - destination.example:9092
      name: new
    limits:
      drain_delay: 10s
      drain_timeout: 30s
    listeners:
    - address: 0.0.0.0:9092
      advertised_host: lockstep.lockstep.svc.cluster.local
      broker_ports: 19100-19109
    log:
      format: json
    mirrors:
    - name: dc1
      topics:
        exclude:
        - __(consumer_offsets|transaction_state|share_group_state|remote_log_metadata|lockstep|mirror_state|amazon_msk_canary|auto_balancer_metrics|confluent|internal_confluent|strimzi|CruiseControlMetrics|KafkaCruiseControl).*
        include:
        - .*
        on_exclude: hold
---
apiVersion: v1
kind: Service
metadata:
  name: lockstep-admin
  namespace: "lockstep"
  labels:
    app.kubernetes.io/name: lockstep
    app.kubernetes.io/instance: "lockstep"
    app.kubernetes.io/component: admin
spec:
  clusterIP: None
  publishNotReadyAddresses: true # an instance that is not ready can still say why
  selector:
    app.kubernetes.io/name: lockstep
    app.kubernetes.io/instance: "lockstep"
  ports:
    - {name: admin, port: 9644, targetPort: admin, appProtocol: http}
---
apiVersion: v1
kind: Service
metadata:
  name: lockstep
  namespace: "lockstep"
  labels:
    app.kubernetes.io/name: lockstep
    app.kubernetes.io/instance: "lockstep"
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: lockstep
    app.kubernetes.io/instance: "lockstep"
  # The targets are names, so that a port that an update adds leads only to pods that have it.
  ports:
    - {name: tcp-9092, port: 9092, targetPort: kafka-9092}
    - {name: tcp-19100, port: 19100, targetPort: kafka-19100}
    - {name: tcp-19101, port: 19101, targetPort: kafka-19101}
    - {name: tcp-19102, port: 19102, targetPort: kafka-19102}
    - {name: tcp-19103, port: 19103, targetPort: kafka-19103}
    - {name: tcp-19104, port: 19104, targetPort: kafka-19104}
    - {name: tcp-19105, port: 19105, targetPort: kafka-19105}
    - {name: tcp-19106, port: 19106, targetPort: kafka-19106}
    - {name: tcp-19107, port: 19107, targetPort: kafka-19107}
    - {name: tcp-19108, port: 19108, targetPort: kafka-19108}
    - {name: tcp-19109, port: 19109, targetPort: kafka-19109}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: lockstep
  namespace: "lockstep"
  labels:
    app.kubernetes.io/name: lockstep
    app.kubernetes.io/instance: "lockstep"
spec:
  replicas: 3
  serviceName: lockstep-admin
  # Pods start together, so a broken one keeps no other from coming back. Updates still replace one at a time.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: 5
  selector:
    matchLabels:
      app.kubernetes.io/name: lockstep
      app.kubernetes.io/instance: "lockstep"
  template:
    metadata:
      labels:
        app.kubernetes.io/name: lockstep
        app.kubernetes.io/instance: "lockstep"
    spec:
      serviceAccountName: lockstep
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      securityContext:
        fsGroup: 65532
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: lockstep
              app.kubernetes.io/instance: "lockstep"
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: lockstep
              app.kubernetes.io/instance: "lockstep"
      containers:
        - name: lockstep
          image: "registry.example/lockstep:VERSION"
          imagePullPolicy: IfNotPresent
          args: [serve, --config, /etc/lockstep/lockstep.yaml]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: LOCKSTEP_INSTANCE_ID
              value: "$(POD_NAMESPACE).$(POD_NAME)"
            - name: GOMEMLIMIT
              value: 921MiB
          ports:
            - {name: admin, containerPort: 9644}
            - {name: kafka-9092, containerPort: 9092}
            - {name: kafka-19100, containerPort: 19100}
            - {name: kafka-19101, containerPort: 19101}
            - {name: kafka-19102, containerPort: 19102}
            - {name: kafka-19103, containerPort: 19103}
            - {name: kafka-19104, containerPort: 19104}
            - {name: kafka-19105, containerPort: 19105}
            - {name: kafka-19106, containerPort: 19106}
            - {name: kafka-19107, containerPort: 19107}
            - {name: kafka-19108, containerPort: 19108}
            - {name: kafka-19109, containerPort: 19109}
          livenessProbe:
            httpGet: {path: /livez, port: admin}
            failureThreshold: 6
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            failureThreshold: 3
            periodSeconds: 2
            timeoutSeconds: 2
          startupProbe:
            httpGet: {path: /livez, port: admin}
            failureThreshold: 60
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 1
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: config, mountPath: /etc/lockstep, readOnly: true}
            - {name: admin, mountPath: /admin, readOnly: true}
      volumes:
        - name: config
          configMap: {name: lockstep}
        - name: admin
          secret: {secretName: "lockstep-admin", defaultMode: 288} # 0440
