# A cluster of three members with TLS. deploy/README.md says how to apply it.
#
# Clients use https://etcd-client.etcd.svc:2379 with the certificate in the Secret `etcd-client`.
#
# Generated from deploy/helm/etcdpy by `python -m tests.deploy.generate`.
apiVersion: v1
kind: Service
metadata:
  name: etcd-client
  namespace: etcd
spec:
  selector:
    app: etcd
  ports:
  - name: client
    port: 2379
---
# Gives each member a DNS name, which its peers must be able to resolve before the member is ready.
apiVersion: v1
kind: Service
metadata:
  name: etcd
  namespace: etcd
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: etcd
  ports:
  - name: client
    port: 2379
  - name: peer
    port: 2380
  - name: metrics
    port: 2381
---
# Allows only one eviction at a time, so that draining nodes keeps the quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: etcd
  namespace: etcd
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: etcd
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: etcd
  namespace: etcd
spec:
  serviceName: etcd
  # Keep this equal to the number of members: applying a lower number stops pods that still vote.
  replicas: 3
  # The pods must start together: a new cluster has no ready pod until it has a quorum.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: etcd
  template:
    metadata:
      labels:
        app: etcd
      annotations:
        "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes": "etcdpy-tmp"
    spec:
      automountServiceAccountToken: false
      # Kubernetes' service variables would start with ETCD_, and be mistaken for settings.
      enableServiceLinks: false
      securityContext:
        fsGroup: 2379
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 2379
        runAsNonRoot: true
        runAsUser: 2379
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels:
            app: etcd
      containers:
      - name: etcd
        image: etcdpy
        imagePullPolicy: IfNotPresent
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        # Only the first 3 pods add and replace themselves, because scaling down removes no member. A pod that was
        # added with `etcdctl member add` must start with the URLs of all members. The file `force-new-cluster` sets
        # that flag for one start; `force-new-cluster.once` tells the member that the flag is temporary.
        command:
        - sh
        - -euc
        - |
          case $ETCD_NAME in etcd-[012]) ;; *) unset ETCD_JOIN ETCD_JOIN_OPTIONAL_URLS ETCD_JOIN_PASSWORD; esac
          if rm "$ETCD_DATA_DIR/force-new-cluster" 2>/dev/null; then
            touch "$ETCD_DATA_DIR/force-new-cluster.once" || true
            sync "$ETCD_DATA_DIR"
            export ETCD_FORCE_NEW_CLUSTER=true
          fi
          if ! ls "$ETCD_DATA_DIR"/member/wal/*.wal >/dev/null 2>&1; then
            members=$(ETCDCTL_ENDPOINTS=https://etcd-client.etcd.svc:2379 etcdctl member list || true)
            case $members in *"unstarted, , $ETCD_INITIAL_ADVERTISE_PEER_URLS,"*)
              export ETCD_INITIAL_CLUSTER_STATE=existing
              urls=$(echo "$members" | grep -o 'https://[^,]*:2380')
              export ETCD_INITIAL_CLUSTER=$(echo "$urls" | sed 's|https://\([^.]*\).*|\1=&|' | paste -sd ,)
            esac
          fi
          exec etcd
        # ETCD_BACKUP_URL, ETCD_BACKUP_RECIPIENT and the credentials of the store, if you create this Secret
        # (deploy/README.md).
        envFrom:
        - secretRef:
            name: etcd-backup
            optional: true
        # ETCD_INITIAL_CLUSTER_STATE=existing in a cluster with more than 3 pods (deploy/README.md). The first
        # 3 then never bootstrap an empty cluster, even if they lose their data while the others are down.
        - configMapRef:
            name: etcd-existing
            optional: true
        env:
        - name: ETCD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        # Lets errors and doctor print the commands for this StatefulSet.
        - name: ETCDPY_STATEFUL_SET
          value: etcd/etcd
        - name: ETCD_DATA_DIR
          value: /var/lib/etcd/data
        - name: ETCD_INITIAL_CLUSTER
          value: "etcd-0=https://etcd-0.etcd.etcd.svc:2380,\
            etcd-1=https://etcd-1.etcd.etcd.svc:2380,\
            etcd-2=https://etcd-2.etcd.etcd.svc:2380"
        - name: ETCD_JOIN
          value: "https://etcd-0.etcd.etcd.svc:2379,\
            https://etcd-1.etcd.etcd.svc:2379,\
            https://etcd-2.etcd.etcd.svc:2379"
        # Leads to any pod that is ready, also to a survivor beyond the first 3.
        - name: ETCD_JOIN_OPTIONAL_URLS
          value: https://etcd-client.etcd.svc:2379
        # With authentication, a member needs the root password to replace itself. Create this Secret to provide it.
        - name: ETCD_JOIN_PASSWORD
          valueFrom:
            secretKeyRef:
              name: etcd-join
              key: password
              optional: true
        - name: ETCD_INITIAL_ADVERTISE_PEER_URLS
          value: https://$(ETCD_NAME).etcd.etcd.svc:2380
        - name: ETCD_ADVERTISE_CLIENT_URLS
          value: https://$(ETCD_NAME).etcd.etcd.svc:2379
        - name: ETCD_LISTEN_PEER_URLS
          value: https://0.0.0.0:2380
        - name: ETCD_LISTEN_CLIENT_URLS
          value: https://0.0.0.0:2379
        - name: ETCD_LISTEN_METRICS_URLS
          value: http://0.0.0.0:2381
        - name: ETCD_CERT_FILE
          value: /etc/etcd/tls.crt
        - name: ETCD_KEY_FILE
          value: /etc/etcd/tls.key
        - name: ETCD_TRUSTED_CA_FILE
          value: /etc/etcd/ca.crt
        - name: ETCD_CLIENT_CERT_AUTH
          value: "true"
        - name: ETCD_PEER_CERT_FILE
          value: /etc/etcd/tls.crt
        - name: ETCD_PEER_KEY_FILE
          value: /etc/etcd/tls.key
        - name: ETCD_PEER_TRUSTED_CA_FILE
          value: /etc/etcd/ca.crt
        - name: ETCD_PEER_CLIENT_CERT_AUTH
          value: "true"
        # Client certificates come from the same CA, so the peer port accepts only the members' common name. The
        # alternative is a reverse DNS lookup for each connection.
        - name: ETCD_PEER_CERT_ALLOWED_CN
          value: "etcd-member"
        - name: ETCD_PEER_SKIP_CLIENT_SAN_VERIFICATION
          value: "true"
        # For `kubectl exec etcd-0 -- etcdctl ...`. The Service would lead to no pod while there is no quorum.
        - name: ETCDCTL_ENDPOINTS
          value: https://$(ETCD_NAME).etcd.etcd.svc:2379
        - name: ETCDCTL_CACERT
          value: /etc/etcd/ca.crt
        - name: ETCDCTL_CERT
          value: /etc/etcd/tls.crt
        - name: ETCDCTL_KEY
          value: /etc/etcd/tls.key
        # Without compaction, the history would fill the quota in the end. This keeps it for as long as it fits.
        - name: ETCD_COMPACT_ON_QUOTA
          value: "true"
        ports:
        - name: client
          containerPort: 2379
        - name: peer
          containerPort: 2380
        - name: metrics
          containerPort: 2381
        startupProbe:
          httpGet:
            path: /livez
            port: metrics
          periodSeconds: 1
          failureThreshold: 600
        livenessProbe:
          httpGet:
            path: /livez
            port: metrics
          timeoutSeconds: 15
          failureThreshold: 8
        # A restarted pod has a new address, which its peers may not resolve for 30 s because of DNS caching. A rollout
        # that stopped the next pod sooner would lose the quorum. With `rollout`, a pod that starts beside a quorum is
        # ready once all voters have connected to it. `minReadySeconds` is no alternative: Kubernetes 1.37 stops all old
        # pods at once that have been ready for a shorter time.
        readinessProbe:
          httpGet:
            path: /readyz?rollout
            port: metrics
          periodSeconds: 2
          timeoutSeconds: 15
        resources:
          requests:
            cpu: 250m
            memory: 256Mi
        volumeMounts:
        - name: data
          mountPath: /var/lib/etcd
        - name: certificates
          mountPath: /etc/etcd
          readOnly: true
        - name: etcdpy-tmp
          mountPath: /tmp
      volumes:
      - name: certificates
        secret:
          secretName: etcd-member
          defaultMode: 0440
      - name: etcdpy-tmp
        emptyDir: {}
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests:
          storage: 8Gi
