{{- if and (include "etcdpy.isRelease" .) .Values.podMonitor.enabled }}
{{- $name := include "etcdpy.name" . }}
{{- $job := printf "etcdpy/%s/%s" .Release.Namespace $name }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
{{ include "etcdpy.metadata" (list . "" .Values.podMonitor.labels) }}
spec:
  selector:
    matchLabels:
      {{ include "etcdpy.selector" . }}
  podMetricsEndpoints:
  - port: metrics
    relabelings:
    - {action: replace, targetLabel: job, replacement: {{ quote $job }}}
    # A pod's address changes when it is replaced.
    - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- if .Values.prometheusRule.enabled }}
{{- /* Each metric is limited to this release. Otherwise every release would raise the alerts of all others. */}}
{{- $alerts := .Files.Get "files/alerts.yml" | fromYaml }}
{{- $metric := `\b(up|(?:etcd|etcdpy|grpc_server|process)_\w+)\b(?:\{([^}]*)\})?` }}
{{- range $alerts.groups }}
  {{- range .rules }}
    {{- $query := .expr | replace `job=~".*etcd.*"` "" }}
    {{- $query = regexReplaceAll $metric $query (printf "${1}{job=%q,${2}}" $job) | replace ",}" "}" }}
    {{- $_ := set . "expr" ($query | replace `name=~"etcd.*"` (printf `name=~"%s-(ca|member|client)"` $name)) }}
  {{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "etcdpy.metadata" (list . "" .Values.prometheusRule.labels) }}
spec:
  {{- toYaml $alerts | nindent 2 }}
{{- end }}
{{- end }}
