{{/* Parts of the StatefulSet's pods. */}}

{{- define "etcdpy.podSettings" -}}
automountServiceAccountToken: false
# Kubernetes' service variables would start with ETCD_, and be mistaken for settings.
enableServiceLinks: false
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- range $key, $value := pick .Values "imagePullSecrets" "priorityClassName" "serviceAccountName" "tolerations" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector:
  {{- include "etcdpy.textMap" . | trim | nindent 2 }}
{{- end }}
{{- end }}

{{- define "etcdpy.image" -}}
{{- $image := .Values.image.repository }}
{{- $tag := include "etcdpy.text" .Values.image.tag }}
{{- if $tag }}
  {{- $image = printf "%s:%s" $image $tag }}
{{- else if not (or .Values.image.digest (contains ":" (base $image)) (include "etcdpy.isPlain" .)) }}
  {{- $image = printf "%s:%s" $image .Chart.AppVersion }}
{{- end }}
{{- list $image .Values.image.digest | compact | join "@" }}
{{- end }}

{{- define "etcdpy.containerSettings" -}}
image: {{ include "etcdpy.image" . | toYaml }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{- define "etcdpy.backupSecret" -}}
- secretRef:
    name: {{ .Values.backup.existingSecret | default (printf "%s-backup" (include "etcdpy.name" .)) | toYaml }}
    {{- if not .Values.backup.existingSecret }}
    optional: true
    {{- end }}
{{- end }}

{{- define "etcdpy.claimSpec" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.persistence.storageClass }}
storageClassName: {{ eq . "-" | ternary "" . | quote }}
{{- end }}
resources:
  requests:
    storage: {{ .Values.persistence.size }}
{{- end }}
