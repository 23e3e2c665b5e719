{{/* Refuses combinations of values, for which the schema would give no clear message. */}}
{{- define "etcdpy.checkValues" -}}
{{- $v := .Values }}
{{- if not $v.image.repository }}
  {{- fail "set image.repository. No registry has the image, so build and push it first" }}
{{- end }}
{{- if and (contains ":" (base $v.image.repository)) (or $v.image.tag $v.image.digest) }}
  {{- fail "image.repository already has a tag or digest: remove it there, or remove image.tag and image.digest" }}
{{- end }}
{{- if and $v.tls.existingSecret $v.tls.certManager.enabled }}
  {{- fail "set only one of tls.existingSecret and tls.certManager.enabled" }}
{{- end }}
{{- if and $v.tls.certManager.issuerRef (not $v.tls.certManager.enabled) }}
  {{- fail "tls.certManager.issuerRef needs tls.certManager.enabled=true" }}
{{- end }}
{{- if eq $v.tls.memberCommonName "root" }}
  {{- fail "tls.memberCommonName cannot be root, because clients with that name could act as members" }}
{{- end }}
{{- if and (eq $v.compaction.mode "revision") (regexMatch "[^0-9]" (include "etcdpy.text" $v.compaction.retention)) }}
  {{- fail "with compaction.mode=revision, compaction.retention must be a number of revisions" }}
{{- end }}
{{- if and (hasPrefix "file:" $v.backup.url) (not (and $v.backup.existingClaim (regexMatch "^file:///backup(/|$)" $v.backup.url))) }}
  {{- fail "all members must see the backup's directory: set backup.existingClaim, and backup.url=file:///backup" }}
{{- end }}
{{- if and (or $v.backup.recipient $v.backup.existingClaim) (not (or $v.backup.url $v.backup.existingSecret)) }}
  {{- fail "there would be no backup: set backup.url" }}
{{- end }}
{{- if and $v.prometheusRule.enabled (not $v.podMonitor.enabled) }}
  {{- fail "prometheusRule.enabled needs podMonitor.enabled=true, because the alerts select its job" }}
{{- end }}
{{- range $label, $_ := pick ($v.podLabels | default dict) "app" "app.kubernetes.io/name" "app.kubernetes.io/instance" }}
  {{- fail (printf "podLabels cannot have %s, because the chart sets that label" $label) }}
{{- end }}
{{- range $label, $_ := pick ($v.commonLabels | default dict) "app" "app.kubernetes.io/name" "app.kubernetes.io/instance" "app.kubernetes.io/managed-by" }}
  {{- fail (printf "commonLabels cannot have %s, because the chart sets that label" $label) }}
{{- end }}
{{- if and $v.tls.existingSecret $v.tls.extraHosts }}
  {{- fail "tls.extraHosts cannot change the certificate in tls.existingSecret" }}
{{- end }}
{{- /* The API server accepts a StatefulSet with invalid volumes, and only refuses its pods after one has stopped. */}}
{{- $volumes := list }}
{{- range $v.extraVolumes }}
  {{- if has .name (concat $volumes (list "data" "certificates" "root-password" "backup" "etcdpy-tmp")) }}
    {{- fail (printf "extraVolumes cannot have %s, because that name is in use" .name) }}
  {{- end }}
  {{- $volumes = append $volumes .name }}
{{- end }}
{{- $paths := list "/var/lib/etcd" "/etc/etcd" "/etc/etcd-root" (empty $v.backup.existingClaim | ternary "" "/backup") }}
{{- range $v.extraVolumeMounts }}
  {{- if not (has .name (append $volumes "data")) }}
    {{- fail (printf "extraVolumeMounts has %s, but extraVolumes does not" .name) }}
  {{- end }}
  {{- if or (has (clean .mountPath) $paths) (regexMatch "^/var/lib/etcd/data(/|$)" (clean .mountPath)) }}
    {{- fail (printf "extraVolumeMounts cannot have %s, because that path is in use" .mountPath) }}
  {{- end }}
  {{- $paths = append $paths (clean .mountPath) }}
{{- end }}
{{- end }}

{{- define "etcdpy.checkSettings" -}}
{{- $reserved := dict
  "AUTO_COMPACTION_.*" "use the values under `compaction`"
  "AUDIT_LOG_(PATH|LEVEL)" "use the values under `auditLog`"
  "BACKUP_(URL|RECIPIENT)" "use the values under `backup`"
  "(ROOT|JOIN)_PASSWORD(_FILE)?" "use auth.existingSecret"
  "(PEER_)?((CLIENT_)?(CERT|KEY)_FILE|TRUSTED_CA_FILE|CLIENT_CERT_AUTH|AUTO_TLS)" "use the values under `tls`"
  "PEER_(CERT_ALLOWED_.*|SKIP_CLIENT_SAN_VERIFICATION)" "use tls.memberCommonName"
  "NAME|INITIAL_CLUSTER|JOIN|.*_URLS|DISCOVERY.*" "the chart sets the members' names and addresses"
  "(DATA|WAL)_DIR" "the start script and the Jobs expect all data in /var/lib/etcd/data"
  "CONFIG_FILE" "the members would ignore all settings of the chart"
  "FORCE_NEW_CLUSTER" "each pod would become a cluster of its own. Run deploy/restore/recover.py"
  "LEARNER_SERVES_CLIENTS" "all pods are voters"
}}
{{- $known := regexFindAll "ETCD_\\w+" (.Files.Get "files/settings.txt") -1 }}
{{- range $variable, $value := .Values.settings }}
  {{- range $pattern, $reason := $reserved }}
    {{- if regexMatch (printf "^ETCD_(%s)$" $pattern) $variable }}
      {{- fail (printf "settings.%s is not allowed: %s" $variable $reason) }}
    {{- end }}
  {{- end }}
  {{- if not (has $variable $known) }}
    {{- fail (printf "settings.%s is unknown. The chart's files/settings.txt lists the variables" $variable) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Without an API server, the values must stand in for what the chart would look up. */}}
{{- define "etcdpy.checkRendering" -}}
{{- $needs := list }}
{{- if not .Values.confirmedMembers }}
  {{- $needs = append $needs "- It cannot notice a resize. Set confirmedMembers to the number of members that the cluster has, or for a new one to replicaCount." }}
{{- end }}
{{- if and (eq (include "etcdpy.tlsSource" .) "generated") (not .Values.tls.renderOnce) }}
  {{- $needs = append $needs "- It would make another CA each time. Set tls.certManager.enabled=true or tls.existingSecret, or tls.renderOnce=true for output that is applied only once." }}
{{- end }}
{{- if $needs }}
  {{- fail (printf "the chart cannot look at the cluster, as with `helm template` or Argo CD.\n%s\nFor a preview, use --dry-run=server." (join "\n" $needs)) }}
{{- end }}
{{- end }}

{{- define "etcdpy.recordedMembers" -}}
{{ lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-members" (include "etcdpy.name" .)) | dig "data" "members" "0" }}
{{- end }}

{{- define "etcdpy.checkMembers" -}}
{{- $name := include "etcdpy.name" . }}
{{- $wanted := int .Values.replicaCount }}
{{- $confirmed := int .Values.confirmedMembers }}
{{- $steps := printf "A resize can lose the quorum: follow \"Resize\" in deploy/helm/README.md, and then set confirmedMembers=%d" $wanted }}
{{- $recorded := include "etcdpy.recordedMembers" . | int }}
{{- if $confirmed }}
  {{- if ne $confirmed $wanted }}
    {{- fail (printf "replicaCount is %d, but confirmedMembers is %d. %s" $wanted $confirmed $steps) }}
  {{- end }}
{{- else if $recorded }}
  {{- if ne $recorded $wanted }}
    {{- fail (printf "replicaCount is %d, but the cluster has %d members. %s. If you have deleted all its claims, delete the ConfigMap %s-members too" $wanted $recorded $steps $name) }}
  {{- end }}
{{- else }}
  {{- range until 5 }}
    {{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name .) }}
      {{- fail (printf "the claim data-%s-%d exists, but the ConfigMap %s-members does not. If the claim is from another chart, choose another name. If it is empty or from an etcdpy cluster of %d, set confirmedMembers=%d" $name . $name $wanted $wanted) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/*
An outdated file of values may confirm an earlier size. A removed member exits, so a ready pod still votes.
That shows nothing while the cluster is down, so the pods that stay must be ready.
*/}}
{{- define "etcdpy.checkLeavingPods" -}}
{{- $name := include "etcdpy.name" . }}
{{- $wanted := int .Values.replicaCount }}
{{- $recorded := include "etcdpy.recordedMembers" . | int }}
{{- range $number := reverse (until 6) }}
  {{- $pod := printf "%s-%d" $name $number }}
  {{- $isReady := false }}
  {{- range lookup "v1" "Pod" $.Release.Namespace $pod | dig "status" "conditions" list }}
    {{- $isReady = or $isReady (and (eq .type "Ready") (eq .status "True")) }}
  {{- end }}
  {{- if and (ge $number $wanted) $isReady }}
    {{- fail (printf "replicaCount=%d would stop %s, which is still a member. Run `etcdctl member remove` first, and wait until the pod is not ready" $wanted $pod) }}
  {{- else if and (lt $number $wanted) (lt $wanted $recorded) (not $isReady) }}
    {{- fail (printf "the cluster cannot shrink from %d to %d members while %s is not ready. Start or recover it with replicaCount=%d first. If the other members have been removed and their claims deleted, delete the ConfigMap %s-members" $recorded $wanted $pod $recorded $name) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* A release would start the pods while a Job moves their data. */}}
{{- define "etcdpy.checkRecovery" -}}
{{- $name := include "etcdpy.name" . }}
{{- $phase := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-recovery" $name) | dig "data" "phase" "" }}
{{- if eq $phase "set-aside" }}
  {{- fail (printf "an upgrade would start the pods during a recovery. Run deploy/restore/recover.py again to finish it. If you have deleted all claims, delete the ConfigMap %s-recovery too" $name) }}
{{- end }}
{{- end }}

{{/* The StatefulSet's annotations: what an upgrade cannot change, as the values have spelled it. */}}
{{- define "etcdpy.fixed" -}}
{{- $tls := list (include "etcdpy.tlsSource" .) (.Values.tls.certManager.issuerRef).name (include "etcdpy.memberCommonName" .) -}}
etcdpy/chart: {{ dir .Template.BasePath | quote }}
etcdpy/persistence: {{ list .Values.persistence.size .Values.persistence.storageClass | compact | join ", " | quote }}
etcdpy/tls: {{ compact $tls | join ", " | quote }}
{{- end }}

{{/* Refuses before Helm has changed anything. The API server would refuse halfway through, or not at all. */}}
{{- define "etcdpy.checkUpgrade" -}}
{{- $name := include "etcdpy.name" . }}
{{- $new := include "etcdpy.fixed" . | fromYaml }}
{{- $remedies := dict
  "persistence" (printf "Expand or replace the claims yourself, run `kubectl -n %s delete statefulset %s --cascade=orphan`, and upgrade again" .Release.Namespace $name)
  "tls" "Old and new pods would not trust each other. Uninstall, which keeps the data, and install with the new values"
}}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
  {{- $old := .metadata.annotations | default dict }}
  {{- $isOfChart := or (not (include "etcdpy.isSubchart" $)) (eq (get $old "etcdpy/chart") (get $new "etcdpy/chart")) }}
  {{- if and $isOfChart (eq (get $old "meta.helm.sh/release-name") $.Release.Name) }}
    {{- if not (hasKey $old "etcdpy/chart") }}
      {{- fail (printf "the StatefulSet %s is from another chart. Install a new release, and move the data by a snapshot" .metadata.name) }}
    {{- end }}
    {{- if and (contains "/charts/" (get $old "etcdpy/chart")) (not (include "etcdpy.isSubchart" $)) }}
      {{- fail (printf "the release %s has etcdpy as a subchart, and this upgrade would delete all its other parts. Upgrade it with its own chart" $.Release.Name) }}
    {{- end }}
    {{- if ne .metadata.name $name }}
      {{- fail (printf "the name cannot change from %s to %s, because that would start an empty cluster. Set fullnameOverride=%s" .metadata.name $name .metadata.name) }}
    {{- end }}
    {{- range $value, $remedy := $remedies }}
      {{- $key := printf "etcdpy/%s" $value }}
      {{- if ne (get $old $key) (get $new $key) }}
        {{- fail (printf "an upgrade cannot change %s from %q to %q. %s" $value (get $old $key) (get $new $key) $remedy) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
