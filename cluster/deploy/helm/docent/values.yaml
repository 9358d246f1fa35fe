# The values of Docent's chart. The guide is docs/kubernetes.md. "Node" means a node of Docent, and "machine" a node of
# Kubernetes.

image:
  # No image is published. Build cluster/deploy/container/Containerfile, and push it to your own registry.
  repository: docent
  # By default the chart's appVersion.
  tag: ""
  # A digest such as sha256:..., which replaces the tag.
  digest: ""
  pullPolicy: IfNotPresent
  # Such as [{name: my-registry}].
  pullSecrets: []

# The prefix of all names, by default the release's name with "-docent" unless it contains that word. Members know each
# other by host name, so neither this nor clusterDomain can change after the installation.
fullnameOverride: ""
clusterDomain: cluster.local

# Names of your own Secrets. Set the first two if you deploy with `helm template` or Argo CD, which cannot read back
# what the chart has generated.
secrets:
  # A Secret whose key `secret` is from `docent secret create`. By default the chart generates it once.
  clusterSecret: ""
  # A Secret whose key `data-key` is from `docent data-key create`. By default the chart generates it once.
  dataKey: ""
  # A Secret whose key `token` is from `docent token create --reusable --no-expiry`. By default an init container of
  # each node makes a token, for which it mounts the cluster secret.
  joinToken: ""

# Coordinators hold the cluster metadata, and are not involved in events or queries.
coordinator:
  # 1, 3 or 5. The only possible change is from 1 to 3.
  replicas: 3
  # Any key of docs/reference/coordinator-settings.md that the chart does not set itself, with tables as nested maps.
  # The first three apply only when the cluster is created.
  settings:
    replication: 3
    # 0 chooses by the number of nodes.
    user_shards: 0
    item_shards: 4
    telemetry:
      format: json
  storage:
    # Kubernetes allows no change of these two after the installation. The guide shows how to enlarge volumes.
    size: 4Gi
    className: ""
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 1Gi}
  extraEnv: []
  extraEnvFrom: []
  extraVolumes: []
  extraVolumeMounts: []
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""

# Nodes store the data, train models and serve clients.
node:
  # Drain a node before you lower this.
  replicas: 3
  # Any key of docs/reference/node-settings.md that the chart does not set itself, with tables as nested maps.
  # Single sign-on is gateway.oidc (docs/security.md). Mount its ca_file with extraVolumes.
  settings:
    telemetry:
      format: json
  # Where a node learns its zone. The replicas of a shard are spread over zones, or without a zone over machines.
  #   podLabel:     from the pod's label topology.kubernetes.io/zone, which Kubernetes sets from version 1.35 on
  #   machineLabel: an init container reads that label of the machine, for which the chart creates a ClusterRole
  #   machineName:  each machine is a zone of its own
  zoneSource: podLabel
  storage:
    # Kubernetes allows no change of these two after the installation. The guide shows how to enlarge volumes.
    size: 32Gi
    className: ""
  # A node derives its memory budget, for caches and training, from the limit. A limit on the CPU would delay queries.
  resources:
    requests: {cpu: "1", memory: 4Gi}
    limits: {memory: 4Gi}
  extraEnv: []
  extraEnvFrom: []
  extraVolumes: []
  extraVolumeMounts: []
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""

# How strictly the pods of each kind are spread evenly: required, preferred or none. A pod stays where its volume is, so
# choose `required` for production before the first installation. Such pods run only on machines that have the label.
spread:
  zones: preferred
  machines: preferred

# Lets a drain of machines evict one coordinator and one node at a time.
disruptionBudget:
  enabled: true

# The Service for clients, which speak HTTPS or gRPC over TLS.
service:
  type: ClusterIP
  port: 7501
  annotations: {}

tls:
  # Further names for the certificate from the cluster's own CA, such as that of a load balancer.
  extraHosts: []
  # A Secret of the type kubernetes.io/tls, which the query ports then use instead. They reload it when it changes.
  secretName: ""
  # Required with secretName: a name of that certificate under which pods reach the Service, for docent-admin and
  # Prometheus.
  serverName: ""
  # With secretName: the key of that Secret that holds the CA's certificate, such as ca.crt. A public CA needs none.
  caKey: ""

# The public address for web pages, which needs Traefik 3.5 or later. It passes only the requests that pages make, and
# limits each client address. The console and all administrative routes stay private.
ingress:
  enabled: false
  # Such as docent.shop.example.
  host: ""
  # A Secret of the type kubernetes.io/tls, with a certificate for that name which browsers trust.
  tlsSecretName: ""
  # A Secret with the CA of the nodes' certificates as `ca.crt`. Only a certificate of a public CA needs none.
  caSecretName: ""
  entryPoint: websecure
  # The number of proxies before Traefik that add to X-Forwarded-For, such as a CDN. Traefik must trust their headers.
  proxyCount: 0
  # Such as {kubernetes.io/ingress.class: traefik}.
  annotations: {}

# Scheduled backups, which the nodes write. Give either `url` or `claimName`.
backup:
  enabled: false
  intervalSeconds: 86400
  retentionSeconds: 604800
  # Such as s3://bucket/prefix.
  url: ""
  # A Secret whose keys are the AWS_* variables of docs/object-storage.md. A service account with a role needs none.
  credentialsSecret: ""
  # A PersistentVolumeClaim with the access mode ReadWriteMany.
  claimName: ""

# Follows PostgreSQL or MySQL, as docs/databases.md describes.
databaseConnector:
  enabled: false
  # A Secret with the database's URL and password as `url`, an API key of the roles `catalog` and `ingest` as `key`, and
  # the CA of the nodes' certificates as `ca.pem`. All its keys are files in /etc/docent/connector.
  secretName: ""
  itemsQuery: ""
  eventsQuery: ""
  usersQuery: ""
  # Such as [--time-zone=Europe/Berlin].
  extraArgs: []
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 1Gi}

# For the Prometheus Operator.
serviceMonitor:
  enabled: false
  # A Secret with an API key of the role `metrics` as `key`, and the CA certificates of all members as `ca.pem`.
  secretName: ""
  interval: 30s
  labels: {}

# The alerts of cluster/deploy/monitoring. They cover every cluster that a Prometheus scrapes, so enable them once.
prometheusRule:
  enabled: false
  # Where you publish docs/runbooks.md. Each alert links to its section there.
  runbookUrl: ""
  labels: {}

# The board of cluster/deploy/monitoring, as a ConfigMap for Grafana's sidecar.
grafanaDashboard:
  enabled: false
  labels:
    grafana_dashboard: "1"

serviceAccount:
  # The name of your own ServiceAccount for the nodes. By default the chart creates one.
  name: ""
  annotations: {}

# These two meet the Pod Security Standard `restricted`. On OpenShift, set the three ids to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  # Members read their secrets, which have mode 0440, through this group.
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
containerSecurityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
