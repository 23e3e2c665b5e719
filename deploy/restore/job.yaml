# Restores the member etcd-0 of ../kubernetes/etcd.yaml from its continuous backup. The other pods join it.
# Prefer recover.py, which deletes no data. For this Job, scale the StatefulSet to 0, and delete the other
# pods' claims before you scale up.
#
# Generated from deploy/helm/etcdpy by `python -m tests.deploy.generate`.
# The claim is the one that the StatefulSet creates. It is repeated here in case it was lost.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-etcd-0
  namespace: etcd
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 8Gi
---
apiVersion: batch/v1
kind: Job
metadata:
  name: etcd-restore
  namespace: etcd
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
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
      containers:
      - name: restore
        image: etcdpy
        imagePullPolicy: IfNotPresent
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        command:
        - sh
        - -euc
        - |
          cd /var/lib/etcd
          claims=.
          name=etcd-0
          set -- "$@" "$ETCD_BACKUP_URL" "--choose=$ETCD_BACKUP_URL"
          home=${claims%% *}
          if [ -f /etc/etcd/key.txt ]; then set -- "$@" --identity=/etc/etcd/key.txt; fi
          TMPDIR=$PWD/$home etcdpyutl recover "$@" --data-dir="$home/data" --in-place --name="$name" \
            --initial-advertise-peer-urls="https://$name.etcd.etcd.svc:2380" --resume-command="its Job, again"
          case " $* " in *" --dry-run"*) echo "The job fails on purpose, because nothing was recovered."; exit 1; esac
        - restore
        # The newest state. For an earlier one: [--timeline=ID, "--time=2026-12-24T10:00:00Z"]
        args: [--timeline=latest]
        envFrom:
        - secretRef:
            name: etcd-backup
        volumeMounts:
        - {name: data, mountPath: /var/lib/etcd}
        - name: identity
          mountPath: /etc/etcd
          readOnly: true
      volumes:
      - {name: data, persistentVolumeClaim: {claimName: data-etcd-0}}
      - name: identity
        secret:
          secretName: etcd-backup-identity
          optional: true
          defaultMode: 0440
