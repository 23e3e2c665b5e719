{{- $job := include "etcdpy.job" . }}
{{- if $job }}
{{- $name := include "etcdpy.name" . }}
{{- $claims := .Values.recover.claims | default (until (int .Values.replicaCount)) }}
{{- if eq $job "restore" }}
# The claim is the one that the StatefulSet creates. It is repeated here in case it was lost.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-0
  namespace: {{ toYaml .Release.Namespace }}
spec:
  {{- include "etcdpy.claimSpec" . | nindent 2 }}
---
{{- end }}
apiVersion: batch/v1
kind: Job
{{ include "etcdpy.metadata" (list . (printf "-%s" $job)) }}
spec:
  backoffLimit: 0
  template:
    {{- if or .Values.podLabels .Values.podAnnotations }}
    metadata:
      labels:
        {{- include "etcdpy.textMap" .Values.podLabels | trim | nindent 8 }}
      annotations:
        {{- include "etcdpy.textMap" .Values.podAnnotations | trim | nindent 8 }}
    {{- end }}
    spec:
      restartPolicy: Never
      {{- include "etcdpy.podSettings" . | nindent 6 }}
      {{- with (.Values.affinity).nodeAffinity }}
      affinity:
        nodeAffinity: {{ toJson . }}
      {{- end }}
      containers:
      - name: {{ $job }}
        {{- include "etcdpy.containerSettings" . | nindent 8 }}
        command:
        - sh
        - -euc
        - |
          {{- include (printf "etcdpy.script.%s" $job) . | nindent 10 }}
        - {{ $job }}
        {{- if eq $job "recover" }}
        # Further arguments of `etcdpyutl recover`, such as --dry-run, --choose={{ $name }}-1/data or the snapshot {{ $name }}-0/backup.db
        {{- else }}
        # The newest state. For an earlier one: [--timeline=ID, "--time=2026-12-24T10:00:00Z"]
        {{- end }}
        args: [--timeline=latest{{ range .Values.recover.args }}, {{ include "etcdpy.literal" . }}{{ end }}]
        envFrom:
        {{- include "etcdpy.backupSecret" . | nindent 8 }}
        {{- if not (include "etcdpy.isPlain" .) }}
        env:
        - name: JOB_ID
          value: {{ quote uuidv4 }}
        {{- with .Values.backup.url }}
        - name: ETCD_BACKUP_URL
          value: {{ include "etcdpy.literal" . }}
        {{- end }}
        resources:
          {{- toYaml .Values.resources | nindent 10 }}
        {{- end }}
        volumeMounts:
        {{- if eq $job "recover" }}
        {{- range $claims }}
        - {name: {{ $name }}-{{ . }}, mountPath: /claims/{{ $name }}-{{ . }}}
        {{- end }}
        {{- else }}
        - {name: data, mountPath: /var/lib/etcd}
        {{- end }}
        {{- if .Values.backup.existingClaim }}
        - {name: backup, mountPath: /backup}
        {{- end }}
        - name: identity
          mountPath: /etc/etcd
          readOnly: true
      volumes:
      {{- if eq $job "recover" }}
      {{- range $claims }}
      - {name: {{ $name }}-{{ . }}, persistentVolumeClaim: {claimName: data-{{ $name }}-{{ . }}}}
      {{- end }}
      {{- else }}
      - {name: data, persistentVolumeClaim: {claimName: data-{{ $name }}-0}}
      {{- end }}
      {{- with .Values.backup.existingClaim }}
      - {name: backup, persistentVolumeClaim: {claimName: {{ quote . }}}}
      {{- end }}
      - name: identity
        secret:
          secretName: {{ $name }}-backup-identity
          optional: true
          defaultMode: 0440
{{- end }}
