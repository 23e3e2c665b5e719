apiVersion: v1
kind: Service
{{ include "etcdpy.metadata" (list . "-client") }}
  {{- with (.Values.service).annotations }}
  annotations:
    {{- include "etcdpy.textMap" . | trim | nindent 4 }}
  {{- end }}
spec:
  {{- with (.Values.service).type }}
  type: {{ . }}
  {{- end }}
  selector:
    {{ include "etcdpy.selector" . }}
  ports:
  - name: client
    port: 2379
---
# Gives each member a DNS name, which its peers must be able to resolve before the member is ready.
apiVersion: v1
kind: Service
{{ include "etcdpy.metadata" (list . "") }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{ include "etcdpy.selector" . }}
  ports:
  - name: client
    port: 2379
  - name: peer
    port: 2380
  - name: metrics
    port: 2381
