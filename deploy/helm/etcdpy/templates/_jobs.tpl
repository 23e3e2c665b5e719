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
for claim in {{ $name }}-*/; do name=${claim%/}; break; done
for data in {{ $name }}-*/data {{ $name }}-*/data.moving-*; do
  if [ -e "$data/member/wal" ] || [ -e "$data/member/snap/db" ]; then set -- "$@" "$data"; fi
done
case ${ETCD_BACKUP_URL:-none} in none) ;; *) set -- "$@" "$ETCD_BACKUP_URL"; esac
if [ -f /etc/etcd/key.txt ]; then set -- "$@" --identity=/etc/etcd/key.txt; fi
rm -rf "$name/recovered"
TMPDIR=$PWD/$name etcdpyutl recover "$@" --data-dir="$name/recovered" --name="$name" \
  --initial-advertise-peer-urls="https://$name.{{ include "etcdpy.domain" . }}:2380"
[ -d "$name/recovered" ] || { echo "The job fails on purpose, because nothing was recovered."; exit 1; }
now=`date +%Y%m%d-%H%M%S`
for data in {{ $name }}-*/data; do
  if [ -e "$data" ]; then mv "$data" "$data.moving-$now"; fi
done
sync {{ $name }}-*/
mv "$name/recovered" "$name/data"
sync "$name"
for data in {{ $name }}-*/data.moving-*; do
  if [ -e "$data" ]; then mv "$data" "${data%.moving-*}.before-${data##*.moving-}"; fi
done
{{- if not (include "etcdpy.isPlain" .) }}
for claim in {{ $name }}-*/; do echo "$JOB_ID" >>"$claim/finished-jobs" && sync "$claim/finished-jobs" || true; done
{{- end }}
sync {{ $name }}-*/
echo "This job has moved the data of its claims. Empty any other claims, and scale the StatefulSet up."
{{- end }}

{{- define "etcdpy.script.restore" -}}
{{- $name := include "etcdpy.name" . -}}
if [ -f /etc/etcd/key.txt ]; then set -- "$@" --identity=/etc/etcd/key.txt; fi
cd /var/lib/etcd
{{- if not (include "etcdpy.isPlain" .) }}
{{ include "etcdpy.script.refuseRepetition" "finished-jobs" }}
if [ -f data/member/lock ] && ! flock -ns data/member/lock true; then
  echo "The member is running: scale the StatefulSet to 0 first."
  exit 1
fi
rm -rf restored
{{- end }}
peer=https://{{ $name }}-0.{{ include "etcdpy.domain" . }}:2380
etcdpyutl backup restore "$ETCD_BACKUP_URL" "$@" --data-dir=restored --name={{ $name }}-0 \
  --initial-cluster="{{ $name }}-0=$peer" --initial-advertise-peer-urls="$peer"
if [ -e data ]; then mv data "data.{{ if include "etcdpy.isPlain" . }}before{{ else }}moving{{ end }}-`date +%Y%m%d-%H%M%S`"; fi
mv restored data
{{- if not (include "etcdpy.isPlain" .) }}
for data in data.moving-*; do
  if [ -e "$data" ]; then mv "$data" "data.before-${data#data.moving-}"; fi
done
echo "$JOB_ID" >>finished-jobs
sync finished-jobs
{{- end }}
sync .
{{- if and (not (include "etcdpy.isPlain" .)) (gt (int .Values.replicaCount) 1) }}
echo "Delete the claims of all pods but {{ $name }}-0 before you scale up, or they form a second cluster."
{{- end }}
{{- end }}

{{- define "etcdpy.script.refuseRepetition" -}}
if grep -qsx "$JOB_ID" {{ . }}; then
  echo "This job has already succeeded, so it changes nothing now. To repeat it, render it again."
  exit 1
fi
{{- end }}
