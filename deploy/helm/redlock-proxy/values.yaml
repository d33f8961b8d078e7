# docs/deploying.md explains the chart. Set `dragonfly.enabled`, or name your own primaries in `config`.

image:
  # Push the image that the Dockerfile builds to your registry, and name it here.
  repository: redlock-proxy
  # The default is the chart's appVersion.
  tag: ""
  # sha256:…, which takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The prefix of all names. A change replaces the primaries, and so starts a new set.
fullnameOverride: ""
# Labels of every resource and pod.
commonLabels: {}
# The account of all pods. They do not use the Kubernetes API.
serviceAccount:
  create: false
  name: ""
  annotations: {}

replicas: 2

# The proxy's configuration file, with any key of docs/configuration.md except `listen` and `admin.listen`. It is stored
# in a ConfigMap, so refer to passwords with `password_file` or ${VARIABLE}.
config:
  log:
    format: json

# The existing Secret with the password that clients send. With an empty name, the chart sets no password, and needs
# `byUpstream`, `config.users` or `config.auth.allow_anonymous`.
auth:
  secretName: redlock-proxy
  secretKey: password
  # Confirms that `config.upstream` requires a password, which clients send. The chart cannot check that.
  byUpstream: false
# An existing Secret of type kubernetes.io/tls. If it is set, clients must connect with TLS.
tls:
  secretName: ""
# More existing Secrets. Each key becomes the file /run/secrets/SECRET/KEY, to which `config` can refer.
secrets: []
# Environment variables of the proxy, as in a pod's specification.
env: []

service:
  type: ClusterIP
  annotations: {}

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  # The labels by which your Prometheus selects ServiceMonitors.
  labels: {}
  interval: 15s

# A proxy gets one worker thread for each requested core, rounded up, unless `config` has `worker_threads`.
resources:
  requests: {cpu: 100m, memory: 64Mi}
  limits: {memory: 512Mi}
podAnnotations: {}
nodeSelector: {}
tolerations: []
podLabels: {}
priorityClassName: ""
# It adds to the chart's own anti-affinity.
affinity: {}
topologySpreadConstraints: []
extraVolumes: []
extraVolumeMounts: []
# On OpenShift, set each ID to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  # The group may read the Secrets.
  fsGroup: 65532
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

# Three Dragonfly servers as the primaries.
dragonfly:
  enabled: false
  # It may end in @sha256:….
  image: docker.dragonflydb.io/dragonflydb/dragonfly:v2.2.3
  # The existing Secret with the password that the proxies send to the primaries. It must not end in a newline.
  auth:
    secretName: redlock-proxy
    secretKey: primaries-password
  # `required` never puts two primaries into one topology domain. `preferred` is for trials on fewer than three nodes.
  antiAffinity: required
  # Use topology.kubernetes.io/zone to survive the loss of a zone.
  topologyKey: kubernetes.io/hostname
  # Keep it below the memory limit. Dragonfly needs at least 256mb.
  maxmemory: 512mb
  # A volume for each primary, and `trust_disk` for the proxies: locking resumes seconds after a clean restart of all.
  # To change it in an existing release, follow README.md.
  persistence:
    enabled: false
    size: 1Gi
    # The default is the cluster's.
    storageClassName: ""
  resources:
    requests: {cpu: 100m, memory: 768Mi}
    limits: {memory: 768Mi}
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}
  podLabels: {}
  priorityClassName: ""
  # It adds to the chart's own anti-affinity.
  affinity: {}
  topologySpreadConstraints: []
  extraVolumes: []
  extraVolumeMounts: []
  # On OpenShift, set each ID to null.
  podSecurityContext:
    runAsNonRoot: true
    # The image's user `dfly`.
    runAsUser: 999
    runAsGroup: 999
    seccompProfile: {type: RuntimeDefault}
  securityContext:
    allowPrivilegeEscalation: false
    readOnlyRootFilesystem: true
    capabilities: {drop: [ALL]}
