{{- if .Values.tls.certManager.enabled }}
{{- $name := include "etcdpy.name" . }}
{{- $isPlain := include "etcdpy.isPlain" . }}
{{- $selfSigned := empty $isPlain | ternary (printf "%s-self-signed" $name) "self-signed" }}
{{- $issuer := .Values.tls.certManager.issuerRef | default (dict "name" (printf "%s-ca" $name)) }}
{{- if $isPlain }}
apiVersion: v1
kind: Namespace
metadata:
  name: {{ toYaml .Release.Namespace }}
{{- end }}
{{- if not .Values.tls.certManager.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
{{- if $isPlain }}
metadata:
  name: {{ $selfSigned }}
  namespace: {{ toYaml .Release.Namespace }}
{{- else }}
{{ include "etcdpy.metadata" (list . "-self-signed") }}
{{- end }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "etcdpy.metadata" (list . "-ca") }}
  {{- if not $isPlain }}
  annotations:
    helm.sh/resource-policy: keep
  {{- end }}
spec:
  secretName: {{ $name }}-ca
  issuerRef:
    name: {{ $selfSigned }}
  isCA: true
  commonName: {{ $name }}-ca
  # Rotating the CA takes several steps (docs/operate/tls.md).
  duration: 87600h
  privateKey:
    {{- if not $isPlain }}
    rotationPolicy: Never
    {{- end }}
    algorithm: ECDSA
    size: 256
---
apiVersion: cert-manager.io/v1
kind: Issuer
{{ include "etcdpy.metadata" (list . "-ca") }}
spec:
  ca:
    secretName: {{ $name }}-ca
{{- end }}
---
# All members share this certificate. A member is a client of the other members, so it needs both usages.
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "etcdpy.metadata" (list . "-member") }}
spec:
  secretName: {{ $name }}-member
  issuerRef:
    {{- toYaml $issuer | nindent 4 }}
  commonName: {{ include "etcdpy.memberCommonName" . | quote }}
  usages: [digital signature, server auth, client auth]
  {{- include "etcdpy.hosts" . | nindent 2 }}
  privateKey:
    algorithm: ECDSA
    size: 256
{{- if .Values.tls.client }}
---
# For clients. With authentication enabled, the common name is the name of the user.
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "etcdpy.metadata" (list . "-client") }}
spec:
  secretName: {{ $name }}-client
  issuerRef:
    {{- toYaml $issuer | nindent 4 }}
  commonName: root
  usages: [digital signature, client auth]
  privateKey:
    algorithm: ECDSA
    size: 256
{{- end }}
{{- if include "etcdpy.hasAppCertificate" . }}
---
# For applications that log in with a password. It has no common name, so it stands for no user.
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "etcdpy.metadata" (list . "-app-cert") }}
spec:
  secretName: {{ $name }}-app-cert
  issuerRef:
    {{- toYaml $issuer | nindent 4 }}
  dnsNames: [{{ include "etcdpy.appHost" . }}]
  usages: [digital signature, client auth]
  privateKey:
    algorithm: ECDSA
    size: 256
{{- end }}
{{- end }}
