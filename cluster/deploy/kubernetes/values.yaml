# These values say how the pods run, and contain no secrets.
# The nodes, their settings and their keys come from the folder of `balsa init --kubernetes`.

# Never set this in a values file. Pass it as --set-file folder=production/helm.json,
# or keep the one that the cluster has with --set folder=installed.
folder: ""

# Required, such as registry.example.com/balsa:0.5.0. Give each build a tag of its own.
image: ""
imagePullSecrets: []

# Each node's volume. Kubernetes does not let Helm change these later; the guide shows how.
storage:
  size: 10Gi
  # Empty for the default class. It must be a block device or a local disk, and not NFS.
  className: ""

# A memory limit would kill the whole node instead of only the query that exceeds it.
resources:
  requests: { cpu: 500m, memory: 1Gi }

# Whether each node needs a machine of its own. Turn it off only to try Balsa on one machine.
spread: true
nodeSelector: {}
tolerations: []
priorityClassName: ""
# For the nodes' pods. Any change restarts the nodes one at a time.
podAnnotations: {}

# Whether Kubernetes refuses `kubectl rollout restart` and `kubectl set`, which stop all nodes at once.
# Turn it off only if Helm's account may not manage a ValidatingAdmissionPolicy.
admissionPolicy: true

# For the accounts balsa and balsa-check, for example to give them an IAM role for the bucket.
serviceAccountAnnotations: {}

# If this lists any peers, as in a NetworkPolicy's `from`, only they can reach the nodes.
# Example: [{ podSelector: { matchLabels: { app: shop } } }]
allowedClients: []

# How long a rollout waits for a node that is making no progress. Helm gives up after five minutes.
patienceSeconds: 240

# Flags for a rebuild that is refused without them: --allow-other-engine or --accept-fork.
rebuildFlags: []

# For the Prometheus Operator.
prometheus:
  # Whether to create a PrometheusRule with Balsa's alerts.
  rules: false
  # The name of a Secret whose key `token` has a token with the role read. It adds a PodMonitor.
  tokenSecret: ""
  # The labels by which your Prometheus selects both.
  labels: {}
