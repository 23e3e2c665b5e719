{{/*
The scripts of the two Jobs. Each rendering has its own JOB_ID, which a successful Job records beside the data.
A file that is applied again therefore cannot take the cluster back to an old snapshot or time.
*/}}

{{- define "etcdpy.script.recover" -}}
cd /claims
claims=$(echo {{ include "etcdpy.name" . }}-*)
for claim in $claims; do
  name=${name:-$claim}
  # A new volume lacks the directory. One that has a member elsewhere must not pass for empty.
  ls -d "$claim"/*/member >/dev/null 2>&1 || [ -e "$claim/member" ] || mkdir -pm 700 "$claim/data"
  set -- "$@" "--other-member=$claim/data"
  if [ -e "$claim/data/member/wal" ] || [ -e "$claim/data/member/snap/db" ]; then set -- "$@" "$claim/data"; fi
done
case ${ETCD_BACKUP_URL:-none} in none) ;; *) set -- "$@" "$ETCD_BACKUP_URL"; esac
{{ include "etcdpy.script.inPlace" . }}
echo "This job has set the data of its other claims aside. Empty any other claims, and scale the StatefulSet up."
{{- end }}

{{- define "etcdpy.script.restore" -}}
cd /var/lib/etcd
claims=.
name={{ include "etcdpy.name" . }}-0
set -- "$@" "$ETCD_BACKUP_URL" "--choose=$ETCD_BACKUP_URL"
{{ include "etcdpy.script.inPlace" . }}
{{- if and (not (include "etcdpy.isPlain" .)) (gt (int .Values.replicaCount) 1) }}
echo "Delete the claims of all pods but $name before you scale up, or they form a second cluster."
{{- end }}
{{- end }}

{{- define "etcdpy.script.inPlace" -}}
home=${claims%% *}
{{- if not (include "etcdpy.isPlain" .) }}
if grep -qsx "$JOB_ID" finished-jobs ./*/finished-jobs; then
  echo "This job has already succeeded, so it changes nothing now. To repeat it, render it again."
  exit 1
fi
{{- end }}
if [ -f /etc/etcd/key.txt ]; then set -- "$@" --identity=/etc/etcd/key.txt; fi
TMPDIR=$PWD/$home etcdpyutl recover "$@" --data-dir="$home/data" --in-place --name="$name" \
  --initial-advertise-peer-urls="https://$name.{{ include "etcdpy.domain" . }}:2380" --resume-command="its Job, again"
case " $* " in *" --dry-run"*) echo "The job fails on purpose, because nothing was recovered."; exit 1; esac
{{- if not (include "etcdpy.isPlain" .) }}
for claim in $claims; do echo "$JOB_ID" >>"$claim/finished-jobs" && sync "$claim/finished-jobs" || [ "$claim" != "$home" ]; done
{{- end }}
{{- end }}
