{{- if include "etcdpy.isRelease" . }}
# Outlives the release, like the claims whose cluster it describes.
apiVersion: v1
kind: ConfigMap
{{ include "etcdpy.metadata" (list . "-members") }}
  annotations:
    helm.sh/resource-policy: keep
data:
  members: {{ quote .Values.replicaCount }}
{{- end }}
