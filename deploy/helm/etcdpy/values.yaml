# deploy/helm/README.md has the steps. NAME is the name of the StatefulSet, which the notes of a release show.

image:
  # Required. No registry has the image, so build and push it first.
  repository: ""
  # By default, the chart's version.
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local
# For the pods and all objects of the release, but not the claims.
commonLabels: {}

# The Service NAME-client. Add an outside name or address to tls.extraHosts too.
service:
  # ClusterIP (the default), NodePort or LoadBalancer
  type: ""
  annotations: {}

# The number of members: 1, 3 or 5.
replicaCount: 3
# Set this to the new replicaCount when you have followed the steps for a resize. Tools that only render always need it.
confirmedMembers: 0
# An upgrade restarts only the pods with this number or a higher one.
partition: 0

persistence:
  size: 8Gi
  # By default, the cluster's default class. "-" means no class.
  storageClass: ""

# Avoid a low CPU limit: a throttled member answers late, and needs minutes to join.
resources:
  requests:
    cpu: 250m
    memory: 256Mi

nodeSelector: {}
tolerations: []
affinity: {}
# By default, the pods prefer different nodes. They have the label `app: NAME`.
topologySpreadConstraints: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}
# As in a pod, for example for the CA of an object store. A mount at /tmp replaces the chart's emptyDir.
extraVolumes: []
extraVolumeMounts: []
# An existing account, for example one that may write to the backup's bucket.
serviceAccountName: ""
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 2379
  runAsGroup: 2379
  fsGroup: 2379
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

# The chart generates a CA and certificates, unless you choose certManager or existingSecret.
tls:
  # With false, clients use plain HTTP and need no certificate. Members always use TLS among themselves.
  client: true
  # Any change of this value renews the generated certificates. The CA stays.
  renewal: 0
  # Lets `helm template` generate certificates. Each run makes another CA, so these Secrets are immutable.
  renderOnce: false
  # Further DNS names and IP addresses for the members' certificate.
  extraHosts: []
  certManager:
    enabled: false
    # By default, the release gets its own CA. Every client certificate from the issuer's CA has access.
    # Your issuer is asked only for the full names. For `kubectl port-forward`, add 127.0.0.1 to extraHosts.
    issuerRef: {}
    # Also asks your issuer for NAME-app-cert. It must leave the common name empty.
    appCertificate: false
  # A Secret with tls.crt, tls.key and ca.crt. The certificate needs the usages server auth and client auth, and the
  # names *.NAME.NAMESPACE.svc and NAME-client.NAMESPACE.svc.
  existingSecret: ""
  # The common name of the members' certificate, which no client may have. By default, NAME-member.
  memberCommonName: ""

auth:
  # A Secret with the root password. It enables authentication, also in an existing cluster.
  existingSecret: ""
  existingSecretPasswordKey: password

compaction:
  # periodic or revision
  mode: periodic
  # How much history to keep: a duration, or a number of revisions. 0 turns compaction off.
  retention: 1h

backup:
  # s3://, gs://, az://, or file:///backup with existingClaim. To end a backup, write none.
  url: ""
  # The public age key that encrypts the archive.
  recipient: ""
  # A Secret whose keys become variables, such as the store's credentials. By default, NAME-backup if it exists.
  existingSecret: ""
  # A ReadWriteMany claim, which is mounted at /backup.
  existingClaim: ""

auditLog:
  enabled: false
  # admin, writes or all
  level: writes
  # "-" is the pod's log. A file must be in /var/lib/etcd.
  path: "-"

# Further settings of the members, such as `ETCD_QUOTA_BACKEND_BYTES: 4294967296`. `$(NAME)` is not expanded.
settings: {}

networkPolicy:
  enabled: false
  # Who reaches the client port, besides the members. By default, all pods of the namespace.
  clients:
  - podSelector: {}
  # Who reaches the metrics port. By default, all pods.
  monitors:
  - namespaceSelector: {}

# Both need the Prometheus Operator. The alerts need the PodMonitor.
podMonitor:
  enabled: false
  labels: {}
prometheusRule:
  enabled: false
  labels: {}
