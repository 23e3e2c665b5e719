# Recovers the cluster of ../kubernetes/etcd.yaml from the data in its claims and from its continuous backup.
# Prefer recover.py, which also works if no node can mount all claims. For this Job, scale the StatefulSet
# to 0, and delete the claims that it does not list before you scale up.
#
# List each claim that exists under `volumeMounts` and `volumes`. The one with the lowest number gets the new
# member. Each keeps its old data as data/member.before-TIME.
#
# Generated from deploy/helm/etcdpy by `python -m tests.deploy.generate`.
apiVersion: batch/v1
kind: Job
metadata:
  name: etcd-recover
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
      - name: recover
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
          cd /claims
          claims=$(echo etcd-*)
          for claim in $claims; do
            name=${name:-$claim}
            # A new volume lacks the directory. One that has a member elsewhere must not pass for empty.
            ls -d "$claim"/*/member >/dev/null 2>&1 || [ -e "$claim/member" ] || mkdir -pm 700 "$claim/data"
            set -- "$@" "--other-member=$claim/data"
            if [ -e "$claim/data/member/wal" ] || [ -e "$claim/data/member/snap/db" ]; then set -- "$@" "$claim/data"; fi
          done
          case ${ETCD_BACKUP_URL:-none} in none) ;; *) set -- "$@" "$ETCD_BACKUP_URL"; esac
          home=${claims%% *}
          if [ -f /etc/etcd/key.txt ]; then set -- "$@" --identity=/etc/etcd/key.txt; fi
          TMPDIR=$PWD/$home etcdpyutl recover "$@" --data-dir="$home/data" --in-place --name="$name" \
            --initial-advertise-peer-urls="https://$name.etcd.etcd.svc:2380" --resume-command="its Job, again"
          case " $* " in *" --dry-run"*) echo "The job fails on purpose, because nothing was recovered."; exit 1; esac
          echo "This job has set the data of its other claims aside. Empty any other claims, and scale the StatefulSet up."
        - recover
        # Further arguments of `etcdpyutl recover`, such as --dry-run, --choose=etcd-1/data or the snapshot etcd-0/backup.db
        args: [--timeline=latest]
        envFrom:
        - secretRef:
            name: etcd-backup
            optional: true
        volumeMounts:
        - {name: etcd-0, mountPath: /claims/etcd-0}
        - {name: etcd-1, mountPath: /claims/etcd-1}
        - {name: etcd-2, mountPath: /claims/etcd-2}
        - name: identity
          mountPath: /etc/etcd
          readOnly: true
      volumes:
      - {name: etcd-0, persistentVolumeClaim: {claimName: data-etcd-0}}
      - {name: etcd-1, persistentVolumeClaim: {claimName: data-etcd-1}}
      - {name: etcd-2, persistentVolumeClaim: {claimName: data-etcd-2}}
      - name: identity
        secret:
          secretName: etcd-backup-identity
          optional: true
          defaultMode: 0440
