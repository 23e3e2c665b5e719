{{/*
The plain manifests of deploy/ are no release. `--api-versions` selects them, because only `helm template` has that
flag. A value could be stored in a release.
*/}}
{{- define "etcdpy.isPlain" -}}
{{- if .Capabilities.APIVersions.Has "etcdpy/plain" }}true{{ end }}
{{- end }}

{{- define "etcdpy.isRelease" -}}
{{- if not (include "etcdpy.isPlain" .) }}true{{ end }}
{{- end }}

{{/* An API server answers with a list object even if the namespace is empty or missing. */}}
{{- define "etcdpy.canLookUp" -}}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}true{{ end }}
{{- end }}

{{- define "etcdpy.isSubchart" -}}
{{- if contains "/charts/" .Template.BasePath }}true{{ end }}
{{- end }}

{{/*
The name of the StatefulSet, and the prefix of all other names. It names the claims, so this rule must never change.
A Service's name starts with a letter and has no dot, and a StatefulSet with over 52 characters creates no pods.
A hash keeps the names apart that have to be changed for that.
*/}}
{{- define "etcdpy.name" -}}
{{- $name := printf "%s-%s" .Release.Name (.Values.nameOverride | default .Chart.Name) }}
{{- if and (contains (.Values.nameOverride | default "etcd") .Release.Name) (not (include "etcdpy.isSubchart" .)) }}
  {{- $name = .Release.Name }}
{{- end }}
{{- $name = .Values.fullnameOverride | default $name }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,50}[a-z0-9])?$" $name) }}
  {{- $valid := regexReplaceAll "[^a-z0-9]+" (lower $name) "-" }}
  {{- $valid = regexReplaceAll "^[^a-z]" $valid "etcd-${0}" }}
  {{- $name = printf "%s-%s" ($valid | trunc 45 | trimSuffix "-") (sha256sum $name | trunc 6) }}
{{- end }}
{{- $name }}
{{- end }}

{{/* What follows a pod's name in its DNS name. */}}
{{- define "etcdpy.domain" -}}
{{ include "etcdpy.name" . }}.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "etcdpy.clientHost" -}}
{{ include "etcdpy.name" . }}-client.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "etcdpy.clientUrl" -}}
{{ ternary "https" "http" .Values.tls.client }}://{{ include "etcdpy.clientHost" . }}:2379
{{- end }}

{{/* A JSON list of the plain HTTP origins of both Services and of the pod. A name without a dot needs no entry. */}}
{{- define "etcdpy.origins" -}}
{{- $name := include "etcdpy.name" . }}
{{- $pod := printf "$(ETCD_NAME).%s" $name }}
{{- $origins := list (printf "http://%s:2379" $pod) }}
{{- range list (printf "%s-client" $name) $name $pod }}
  {{- $host := printf "%s.%s" . $.Release.Namespace }}
  {{- range list $host (printf "%s.svc" $host) (printf "%s.svc.%s" $host $.Values.clusterDomain) }}
    {{- $origins = append $origins (printf "http://%s:2379" .) }}
  {{- end }}
{{- end }}
{{- toJson $origins }}
{{- end }}

{{/* The names and addresses in the members' certificate, as fields of cert-manager's Certificate. */}}
{{- define "etcdpy.hosts" -}}
{{- $name := include "etcdpy.name" . }}
{{- $domain := include "etcdpy.domain" . }}
{{- $hosts := list }}
{{- range list (printf "*.%s" $domain) (include "etcdpy.clientHost" .) }}
  {{- $hosts = concat $hosts (list . (printf "%s.%s" . $.Values.clusterDomain)) }}
{{- end }}
{{- /* The policy of an outside issuer may forbid further names, and it would then stop renewing the certificate. */}}
{{- if not .Values.tls.certManager.issuerRef }}
  {{- range list (printf "%s-client" $name) $name }}
    {{- $hosts = concat $hosts (list . (printf "%s.%s" . $.Release.Namespace)) }}
  {{- end }}
  {{- $hosts = concat $hosts (list $domain (printf "%s.%s" $domain .Values.clusterDomain) "localhost" "127.0.0.1" "::1") }}
{{- end }}
{{- $fields := dict }}
{{- range concat $hosts (.Values.tls.extraHosts | default list) | uniq }}
  {{- $field := regexMatch "^[0-9.]+$|:" . | ternary "ipAddresses" "dnsNames" }}
  {{- $_ := set $fields $field (append (dig $field list $fields) .) }}
{{- end }}
{{- toYaml $fields }}
{{- end }}

{{- define "etcdpy.hasAppCertificate" -}}
{{- $tls := .Values.tls }}
{{- if and $tls.client (not $tls.existingSecret) (or (not $tls.certManager.issuerRef) $tls.certManager.appCertificate) }}true{{ end }}
{{- end }}

{{/* A certificate without a subject must have another name (RFC 5280, 4.1.2.6). No host has this one. */}}
{{- define "etcdpy.appHost" -}}
{{ include "etcdpy.name" . }}-app.invalid
{{- end }}

{{- define "etcdpy.memberCommonName" -}}
{{ .Values.tls.memberCommonName | default (printf "%s-member" (include "etcdpy.name" .)) }}
{{- end }}

{{- define "etcdpy.tlsSource" -}}
{{- if .Values.tls.existingSecret }}existingSecret
{{- else if .Values.tls.certManager.enabled }}certManager
{{- else }}generated
{{- end }}
{{- end }}

{{- define "etcdpy.selector" -}}
app: {{ include "etcdpy.name" . | toYaml }}
{{- end }}

{{/* No label has a version, so a new chart alone restarts no pod. */}}
{{- define "etcdpy.labels" -}}
app.kubernetes.io/name: {{ .Chart.Name | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Takes a list: the context, the suffix of the object's name, and optionally a map of further labels. */}}
{{- define "etcdpy.metadata" -}}
{{- $root := first . -}}
metadata:
  name: {{ printf "%s%s" (include "etcdpy.name" $root) (index . 1) | toYaml }}
  namespace: {{ toYaml $root.Release.Namespace }}
  {{- if include "etcdpy.isRelease" $root }}
  {{- $labels := merge (include "etcdpy.labels" $root | fromYaml) ($root.Values.commonLabels | default dict) }}
  {{- $_ := set $labels "app.kubernetes.io/managed-by" $root.Release.Service }}
  labels:
    {{- include "etcdpy.textMap" (mergeOverwrite $labels (index (append . dict) 2 | default dict)) | trim | nindent 4 }}
  {{- end }}
{{- end }}

{{/* Helm reads numbers as floats, which only JSON prints without an exponent. */}}
{{- define "etcdpy.text" -}}
{{- if kindIs "string" . }}{{ . }}{{ else }}{{ toJson . }}{{ end }}
{{- end }}

{{- define "etcdpy.textMap" -}}
{{- range $key, $value := . }}
{{- if not (kindIs "invalid" $value) }}
{{ quote $key }}: {{ include "etcdpy.text" $value | quote }}
{{- end }}
{{- end }}
{{- end }}

{{/* A variable's value or an argument. The kubelet expands $(NAME) there, and turns $$ into $. */}}
{{- define "etcdpy.literal" -}}
{{ include "etcdpy.text" . | replace "$" "$$" | quote }}
{{- end }}
