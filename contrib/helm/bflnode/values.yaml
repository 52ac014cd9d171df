# One release is one node. See docs/how-to/deployment.md#kubernetes.

image:
  # Required: the image that you built from contrib/docker/Dockerfile and pushed.
  repository: ""
  # Default: the chart's appVersion. A digest ("sha256:...") takes precedence.
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# Run an idle container instead of the node, to found a network, accept an admission or restore a backup
# with `kubectl exec`.
maintenance: false

# Creates the home at the first start, to join an existing network. A home that exists is kept.
# The node of a private network cannot start before `bflnode keys accept`, so install it with maintenance=true.
init:
  # A ConfigMap with the key genesis.json.
  genesisConfigMap: ""
  # "manual" or "automatic" approval of published tasks.
  approval: manual
  # Further arguments of `bflnode init`, such as ["--data", "/data/patients.csv"].
  args: []

# Settings of docs/reference/configuration.md, by section. They override config.toml. Put no secrets here.
#   settings: {log_level: debug, storage: {blob_quota: 15GiB}}
settings: {}

secrets:
  # A Secret whose keys appear as files in /run/secrets/bflnode, for the settings that name a file.
  files: ""
  # The key of that Secret with the account key's passphrase. The account key is then stored encrypted.
  passphraseKey: ""
  # A Secret whose keys become environment variables, such as BFLNODE_P2P__PROXY with a password.
  environment: ""

p2p:
  # The DNS name or IP address at which peers reach the Service. Leave it empty to accept no inbound connections.
  externalHost: ""
  # The port that peers dial. Default: the Service's port, or its nodePort.
  externalPort: null
  service:
    # ClusterIP, NodePort or LoadBalancer.
    type: ClusterIP
    port: 26656
    # Required with NodePort, because the node advertises it.
    nodePort: null
    annotations: {}

# The dashboard and JSON-RPC, at the root of a host name.
ingress:
  enabled: false
  host: ""
  className: ""
  # Empty for the controller's default certificate.
  tlsSecret: ""
  annotations: {}

networkPolicy:
  enabled: true
  # The NetworkPolicy peers that may reach the RPC port, such as the ingress controller and Prometheus.
  #   rpcFrom: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
  rpcFrom: []

# The volume with all state. It outlives `helm uninstall`, and Kubernetes refuses later changes of these values.
persistence:
  size: 20Gi
  storageClass: ""
  # ReadWriteOncePod also keeps a second pod from mounting the keys, if the storage driver supports it.
  accessMode: ReadWriteOnce
  existingClaim: ""

gpu:
  # With a GPU, training.device defaults to "cuda", so that the node does not fall back to the CPU.
  count: 0
  resource: nvidia.com/gpu
  runtimeClassName: ""

# Lets the recipe sandbox start; without it, the node refuses to run recipes. The pod then has its own user namespace,
# an unmasked /proc and no AppArmor profile. That needs Kubernetes 1.33, volumes with ID-mapped mounts (not NFS), and a
# namespace whose Pod Security level is "privileged".
sandbox:
  enabled: false
  # The path of contrib/docker/seccomp.json in the kubelet's seccomp folder. Empty for no system call filter.
  seccompProfile: ""

resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 8Gi}

# The node reads all stored blocks before it answers. It is restarted if that takes longer than this.
startupSeconds: 3600

# Where the cluster assigns the ids, as OpenShift does, set all three to null.
user:
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000

# For datasets, for example.
extraVolumes: []
extraVolumeMounts: []

podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
