# With one instance, every update refuses connections for a moment.
replicas: 3

image:
  repository: "" # required: where you have pushed the image
  tag: "" # default: the chart's appVersion
  digest: "" # sha256:…, which wins over the tag
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Lockstep's configuration file (docs/reference/config.md). The chart derives the ports of pods, Service and NetworkPolicy from
# the listeners, and sets admin, instance.id, limits.drain_delay and limits.drain_timeout itself.
config:
  listeners:
    # advertised_host defaults to the Service's name inside the cluster.
    - address: 0.0.0.0:9092
      broker_ports: 19100-19109 # broker ids 0 to 9
  # Add the two clusters and one mirror, as in the examples.
  mirrors: []
  log:
    format: json

# At two sites, the name of the cluster next to this release. Install one release at each site, with the same other values.
site: ""

# Names of existing Secrets. Each key becomes the file /secrets/NAME/KEY, for password_file, cert_file, users_file and the like.
# Running pods take the changes of a Secret.
secrets: []

admin:
  port: 9644
  # A Secret with the keys "token" and "read-token". Prometheus gets the second, which can change nothing.
  # If this is empty, the chart makes one and keeps it over upgrades. Set it where `helm template` renders the chart,
  # as in Argo CD, because each rendering would make new tokens.
  existingSecret: ""
  # A port of the Service for a load balancer's checks, which answers only /readyz and /livez. 0: none.
  healthPort: 0

# An instance's id is PREFIX.POD, or SITE.PREFIX.POD with a site. The default prefix is the namespace. Set it if pods of
# several Kubernetes clusters would get the same ids.
instanceIdPrefix: ""

service:
  type: ClusterIP # or LoadBalancer
  brokerIds: [] # publishes only these brokers' ports; default: all of broker_ports
  annotations: {}
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
  externalTrafficPolicy: Cluster
clusterDomain: cluster.local

shutdown:
  # An ending pod accepts connections for this long. Your load balancer must drop the pod sooner.
  delaySeconds: 10
  # Then open requests get this long.
  drainSeconds: 30
minReadySeconds: 5

# These fit 100 MB/s and 1,000 partitions per pod (docs/reference/cost.md), with room for a failed pod's share. The memory also
# covers slow clients that fill limits.proxy_memory. GOMEMLIMIT is nine tenths of the limit.
resources:
  requests:
    cpu: 1
    memory: 1Gi
  limits:
    memory: 1Gi

# /livez doesn't depend on Kafka, so an outage there restarts no pod.
probes:
  startup: {periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 60}
  liveness: {periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
  readiness: {periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 3}

podDisruptionBudget:
  enabled: true
  maxUnavailable: 1

networkPolicy:
  enabled: true
  clients: [] # peers that may reach the listeners; empty: everybody
  admin: # peers that may reach the admin port, besides Lockstep's own pods
    - namespaceSelector: {}
  egress: [] # rules for both clusters' brokers, and for issuers of tokens and tickets; DNS is added. Empty: no restriction

serviceMonitor:
  enabled: false # needs the Prometheus Operator
  interval: 15s
  labels: {}

serviceAccount:
  create: true
  name: ""
  annotations: {}

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

fullnameOverride: ""
commonLabels: {}
podLabels: {}
podAnnotations: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
affinity: {}
topologySpreadConstraints: [] # default: spread over zones and nodes where that is possible
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
