# docs/guides/containers.md describes the chart. There is no number of replicas: it runs one daemon.

image:
  # Required: where you have copied the image, such as registry.example.com/distrilock.
  repository: ""
  # Default: the chart's version.
  tag: ""
imagePullSecrets: []

# The secret with ca.pem, cert.pem and key.pem. Default: RELEASE-tls.
tlsSecret: ""

# The access rules (docs/operating/access.md). A change restarts the daemon, which ends all locks.
access: |
  [[rule]]
  who = ["cert:*"]
  may = ["lock"]

  [[rule]]  # kubectl exec RELEASE-0 -- distrilock ...
  who = ["unix:distrilock"]
  may = ["lock", "kick", "admin", "configure"]

# The claim for the lock directory. `helm uninstall` keeps it, so that fences never start over.
storage:
  size: 1Gi
  # Default: the cluster's default class.
  className: ""

# Set /healthz if your network or load balancer resets the connections of a pod that is not ready,
# which would end its holders (docs/operating/monitoring.md).
readinessPath: /readyz

# Further options of distrilockd.
extraArgs: []

# No limits: a daemon that is killed for its memory, or throttled for long, loses all locks.
resources:
  requests: {cpu: 100m, memory: 64Mi}

podAnnotations:
  cluster-autoscaler.kubernetes.io/safe-to-evict: "false"
priorityClassName: ""
nodeSelector: {}
tolerations: []
affinity: {}
