{{- if and (include "etcdpy.isRelease" .) .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "etcdpy.metadata" (list . "") }}
spec:
  podSelector:
    matchLabels:
      {{ include "etcdpy.selector" . }}
  policyTypes: [Ingress]
  ingress:
  # A member that joins uses the client port too.
  - ports: [{port: 2379}, {port: 2380}]
    from:
    - podSelector:
        matchLabels:
          {{ include "etcdpy.selector" . }}
  {{- /* A rule with an empty list would admit everyone. */}}
  {{- with .Values.networkPolicy.clients }}
  - ports: [{port: 2379}]
    from: {{ toJson . }}
  {{- end }}
  {{- with .Values.networkPolicy.monitors }}
  - ports: [{port: 2381}]
    from: {{ toJson . }}
  {{- end }}
{{- end }}
