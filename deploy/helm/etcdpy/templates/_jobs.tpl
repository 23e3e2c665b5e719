{{/*
The scripts of the two Jobs. Each rendering has its own JOB_ID, which a successful Job records beside the data.
A file that is applied again therefore cannot take the cluster back to an old snapshot or time.
*/}}

{{- define "etcdpy.script.recover" -}}
{{- $name := include "etcdpy.name" . -}}
cd /claims
{{- if not (include "etcdpy.isPlain" .) }}
{{ include "etcdpy.script.refuseRepetition" (printf "%s-*/finished-jobs" $name) }}
{{- end }}
for claim in {{ $name }}-*/; do name=${name:-${claim%/}}; set -- "$@" "--other-member=${claim}data"; done
for data in {{ $name }}-*/data.moving-*; do
  if [ -e "$data" ]; then echo "The Job of an earlier release has stopped halfway. Run that Job again."; exit 1; fi
done
for data in {{ $name }}-*/data; do
  if [ -e "$data/member/wal" ] || [ -e "$data/member/snap/db" ]; then set -- "$@" "$data"; fi
done
case ${ETCD_BACKUP_URL:-none} in none) ;; *) set -- "$@" "$ETCD_BACKUP_URL"; esac
{{ include "etcdpy.script.inPlace" . }}
{{- if not (include "etcdpy.isPlain" .) }}
for claim in {{ $name }}-*/; do echo "$JOB_ID" >>"$claim/finished-jobs" && sync "$claim/finished-jobs" || true; done
{{- end }}
echo "This job has set the data of its other claims aside. Empty any other claims, and scale the StatefulSet up."
{{- end }}

{{- define "etcdpy.script.restore" -}}
{{- $name := include "etcdpy.name" . -}}
cd /var/lib/etcd
{{- if not (include "etcdpy.isPlain" .) }}
{{ include "etcdpy.script.refuseRepetition" "finished-jobs" }}
{{- end }}
name={{ $name }}-0
home=.
set -- "$@" "$ETCD_BACKUP_URL" "--choose=$ETCD_BACKUP_URL"
{{ include "etcdpy.script.inPlace" . }}
{{- if not (include "etcdpy.isPlain" .) }}
echo "$JOB_ID" >>finished-jobs
sync finished-jobs
{{- end }}
{{- if and (not (include "etcdpy.isPlain" .)) (gt (int .Values.replicaCount) 1) }}
echo "Delete the claims of all pods but {{ $name }}-0 before you scale up, or they form a second cluster."
{{- end }}
{{- end }}

{{- define "etcdpy.script.inPlace" -}}
if [ -f /etc/etcd/key.txt ]; then set -- "$@" --identity=/etc/etcd/key.txt; fi
export TMPDIR=$PWD/${home:=$name}
etcdpyutl recover "$@" --data-dir="$home/data" --in-place --name="$name" \
  --initial-advertise-peer-urls="https://$name.{{ include "etcdpy.domain" . }}:2380" --resume-command="its Job, again"
case " $* " in *" --dry-run"*) echo "The job fails on purpose, because nothing was recovered."; exit 1; esac
{{- end }}

{{- define "etcdpy.script.refuseRepetition" -}}
if grep -qsx "$JOB_ID" {{ . }}; then
  echo "This job has already succeeded, so it changes nothing now. To repeat it, render it again."
  exit 1
fi
{{- end }}
