# The values have the same names as in Bitnami's etcd chart, so values files for that chart work
# here. Setting a value that is not listed in this file fails with an error that names the value.

# Override the names of the generated objects.
nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local
commonLabels: {}
commonAnnotations: {}
# Any further objects, as templates.
extraDeploy: []

image:
  registry: ""
  repository: stele
  tag: latest
  # Overrides the tag.
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Raising this number adds members. Lowering it removes the members with the highest ordinals.
# 0 stops all pods and removes no member.
replicaCount: 1
# Recommended: auto. A member that has lost its volume or its log then replaces itself, and a cluster
# is founded only if all pods are empty. If empty, a script adds each empty pod with etcdctl.
initialClusterState: ""
updateStrategy:
  type: RollingUpdate
podManagementPolicy: Parallel
# With Delete, `kubectl scale` to zero (whenScaled) or an uninstall (whenDeleted) deletes all data.
persistentVolumeClaimRetentionPolicy:
  enabled: true
  whenScaled: Retain
  whenDeleted: Retain
  # Without this, whenScaled is always Retain. Chart 0.4.0 lacks this value and has the default
  # Delete, which `helm upgrade --reuse-values` carries over as if it had been chosen.
  honorWhenScaled: true

auth:
  rbac:
    # Create the user root and turn authentication on at the first start.
    create: true
    allowNoneAuthentication: true
    # If empty, a password is generated at the first installation. Like the volumes, its secret
    # outlasts an uninstall.
    rootPassword: ""
    existingSecret: ""
    existingSecretPasswordKey: ""
  token:
    enabled: true
    # simple or jwt
    type: jwt
    privateKey:
      filename: jwt-token.pem
      # If empty, a key is generated at the first installation.
      existingSecret: ""
    signMethod: RS256
    ttl: 10m
  # TLS for clients, from a secret with these files.
  client:
    secureTransport: false
    # In place of existingSecret, generate a CA and a certificate.
    useAutoTLS: false
    existingSecret: ""
    # Whether clients need a certificate.
    enableAuthentication: false
    certFilename: cert.pem
    certKeyFilename: key.pem
    caFilename: ""
  # TLS between members; see docs/operate/helm-security.md.
  peer:
    # true or false. If empty, a new release gets TLS, and an existing one stays as it is.
    secureTransport: ""
    # Each member makes its own certificate, and admits any caller.
    useAutoTLS: false
    # If empty, a CA and a certificate are generated, and members always verify each other. The
    # values below are then ignored.
    existingSecret: ""
    enableAuthentication: true
    certFilename: cert.pem
    certKeyFilename: key.pem
    caFilename: ""

autoCompactionMode: ""
autoCompactionRetention: ""
initialClusterToken: etcd-cluster-k8s
logLevel: info

# These can set any server flag. For example, ETCD_CFG_QUOTA_BACKEND_BYTES sets
# --quota-backend-bytes.
extraEnvVars: []
extraEnvVarsCM: ""
extraEnvVarsSecret: ""
command: []
args: []

# A continuous backup; see docs/operate/archive.md. The secrets must exist.
archive:
  # Such as s3://BUCKET/PREFIX. Empty: no archive.
  url: ""
  retention: 7d
  # Its keys become variables, such as AWS_ACCESS_KEY_ID. Not needed with a workload identity.
  credentialsSecret: ""
  # Its entry `key` encrypts the archive.
  keySecret: ""
  # If all pods are empty, restore the archive's newest state. Needs initialClusterState=auto. The
  # users are restored too, so a new installation needs root's old password in auth.rbac.
  restore: false

# A member without data starts from this snapshot file. The restore raises the revision by a
# billion, and drops the history.
startFromSnapshot:
  enabled: false
  existingClaim: ""
  snapshotFilename: ""

containerPorts:
  client: 2379
  peer: 2380
service:
  type: ClusterIP
  ports:
    client: 2379
    # Ignored. Only the headless Service has the peer port.
    peer: 2380
  nodePorts:
    client: ""
  annotations: {}
  headless:
    annotations: {}

# Opens the peer port only to the members' pods.
networkPolicy:
  enabled: true
  # true opens all other ports to everyone, whatever other policies say. false leaves them to your own
  # policies. Empty means true, but is an error if another NetworkPolicy selects the pods.
  allowExternal: ""

persistence:
  enabled: true
  storageClass: ""
  accessModes: [ReadWriteOnce]
  size: 8Gi
  annotations: {}
  labels: {}
  selector: {}

resources: {}
# The liveness and startup probes only check that the member listens. The readiness probe needs a
# majority. A damaged member passes all three, because it may have the only copy of the data. A full
# store passes too, because it still serves reads and deletions.
livenessProbe:
  enabled: true
  initialDelaySeconds: 10
  periodSeconds: 30
  timeoutSeconds: 5
  successThreshold: 1
  failureThreshold: 5
readinessProbe:
  enabled: true
  # With several pods, initialDelaySeconds is 30 by default. A rolling update must not stop the next pod
  # while the cluster's DNS cache still has this pod's old address. Without such a cache, set it to 0.
  # Beside successThreshold, as in a copy of an earlier chart's values, 0 means that default.
  periodSeconds: 5
  timeoutSeconds: 5
  failureThreshold: 5
startupProbe:
  enabled: false
  initialDelaySeconds: 0
  periodSeconds: 10
  timeoutSeconds: 5
  successThreshold: 1
  failureThreshold: 60

podSecurityContext:
  enabled: true
  fsGroup: 1001
  fsGroupChangePolicy: OnRootMismatch
containerSecurityContext:
  enabled: true
  runAsUser: 1001
  runAsGroup: 1001
  runAsNonRoot: true
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
  seccompProfile:
    type: RuntimeDefault

# soft, hard or empty: whether members should be on different nodes.
podAntiAffinityPreset: soft
affinity: {}
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
# Handing over leadership, draining and the last flush take well under a second.
terminationGracePeriodSeconds: 30
podAnnotations: {}
podLabels: {}
extraVolumes: []
extraVolumeMounts: []
initContainers: []
sidecars: []

serviceAccount:
  create: true
  name: ""
  automountServiceAccountToken: false
  annotations: {}
# By default, evictions must leave a majority. Fewer than three pods then get no budget, because it
# would allow no eviction.
pdb:
  create: true
  minAvailable: ""
  maxUnavailable: ""

metrics:
  enabled: false
  podMonitor:
    enabled: false
    namespace: ""
    interval: 30s
    scrapeTimeout: 30s
    additionalLabels: {}
