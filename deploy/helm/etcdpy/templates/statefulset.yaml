{{- $name := include "etcdpy.name" . }}
{{- $domain := include "etcdpy.domain" . }}
{{- $isRelease := include "etcdpy.isRelease" . }}
{{- $count := int .Values.replicaCount }}
{{- $scheme := ternary "https" "http" .Values.tls.client }}

{{- /* Every pod is an initial member, so a new cluster starts only if all of them report that they are empty. */}}
{{- $peers := list }}
{{- $clientUrls := list }}
{{- $separator := ",\\\n            " }}
{{- range until $count }}
  {{- $peers = append $peers (printf "%s-%d=https://%s-%d.%s:2380" $name . $name . $domain) }}
  {{- $clientUrls = append $clientUrls (printf "%s://%s-%d.%s:2379" $scheme $name . $domain) }}
{{- end }}

{{- $settings := deepCopy (.Values.settings | default dict) }}
{{- if .Values.compaction.retention }}
  {{- $_ := set $settings "ETCD_AUTO_COMPACTION_MODE" .Values.compaction.mode }}
  {{- $_ := set $settings "ETCD_AUTO_COMPACTION_RETENTION" .Values.compaction.retention }}
{{- end }}
{{- if .Values.auditLog.enabled }}
  {{- $_ := set $settings "ETCD_AUDIT_LOG_PATH" .Values.auditLog.path }}
  {{- $_ := set $settings "ETCD_AUDIT_LOG_LEVEL" .Values.auditLog.level }}
{{- end }}
{{- with .Values.backup.url }}
  {{- $_ := set $settings "ETCD_BACKUP_URL" . }}
{{- end }}
{{- with .Values.backup.recipient }}
  {{- $_ := set $settings "ETCD_BACKUP_RECIPIENT" . }}
{{- end }}

{{- /* Some WebSocket clients send the name that they dial as their Origin. With TLS, the certificate vouches for it. */}}
{{- $cors := include "etcdpy.text" ($settings.ETCD_CORS | default "") }}
{{- $listsOrigins := and (not .Values.tls.client) (ne $cors "*") }}
{{- $ownOrigins := list (replace "$" "$$" $cors) | compact }}
{{- if $listsOrigins }}
  {{- $_ := unset $settings "ETCD_CORS" }}
{{- end }}

{{- $needsTmp := true }}
{{- range .Values.extraVolumeMounts }}
  {{- $needsTmp = and $needsTmp (ne (clean .mountPath) "/tmp") }}
{{- end }}
{{- /* The cluster autoscaler never removes a node whose pods have an emptyDir, unless they allow it. */}}
{{- $annotations := dict "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" "etcdpy-tmp" }}
apiVersion: apps/v1
kind: StatefulSet
{{ include "etcdpy.metadata" (list . "") }}
  {{- if $isRelease }}
  annotations:
    {{- include "etcdpy.fixed" . | nindent 4 }}
  {{- end }}
spec:
  serviceName: {{ toYaml $name }}
  # Keep this equal to the number of members: applying a lower number stops pods that still vote.
  replicas: {{ $count }}
  # The pods must start together: a new cluster has no ready pod until it has a quorum.
  podManagementPolicy: Parallel
  {{- /* Applying the plain manifest must not reset a partition that was set by hand. */}}
  {{- if $isRelease }}
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      partition: {{ int .Values.partition }}
  {{- end }}
  selector:
    matchLabels:
      {{ include "etcdpy.selector" . }}
  template:
    metadata:
      labels:
        {{ include "etcdpy.selector" . }}
        {{- if $isRelease }}
        {{- include "etcdpy.labels" . | nindent 8 }}
        {{- end }}
        {{- with mergeOverwrite (dict) (.Values.commonLabels | default dict) (.Values.podLabels | default dict) }}
        {{- include "etcdpy.textMap" . | trim | nindent 8 }}
        {{- end }}
      annotations:
        {{- include "etcdpy.textMap" (mergeOverwrite $annotations (.Values.podAnnotations | default dict)) | trim | nindent 8 }}
    spec:
      {{- include "etcdpy.podSettings" . | nindent 6 }}
      {{- with .Values.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      topologySpreadConstraints:
      {{- range .Values.topologySpreadConstraints }}
      {{- /* A constraint without a selector would count no pods. */}}
      {{- $selector := .labelSelector | default (dict "matchLabels" (dict "app" $name)) }}
      - {{ set (deepCopy .) "labelSelector" $selector | toJson }}
      {{- else }}
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels:
            {{ include "etcdpy.selector" . }}
      {{- end }}
      containers:
      - name: etcd
        {{- include "etcdpy.containerSettings" . | nindent 8 }}
        # Only the first {{ $count }} pods add and replace themselves, because scaling down removes no member. A pod that was
        # added with `etcdctl member add` must start with the URLs of all members. The file `force-new-cluster` sets
        # that flag for one start; `force-new-cluster.once` tells the member that the flag is temporary.
        command:
        - sh
        - -euc
        - |
          case $ETCD_NAME in {{ $name }}-[{{ until $count | join "" }}]) ;; *) unset ETCD_JOIN ETCD_JOIN_OPTIONAL_URLS ETCD_JOIN_PASSWORD; esac
          if rm "$ETCD_DATA_DIR/force-new-cluster" 2>/dev/null; then
            touch "$ETCD_DATA_DIR/force-new-cluster.once" || true
            sync "$ETCD_DATA_DIR"
            export ETCD_FORCE_NEW_CLUSTER=true
          fi
          if ! ls "$ETCD_DATA_DIR"/member/wal/*.wal >/dev/null 2>&1; then
            members=$(ETCDCTL_ENDPOINTS={{ include "etcdpy.clientUrl" . }} etcdctl member list || true)
            case $members in *"unstarted, , $ETCD_INITIAL_ADVERTISE_PEER_URLS,"*)
              export ETCD_INITIAL_CLUSTER_STATE=existing
              urls=$(echo "$members" | grep -o 'https://[^,]*:2380')
              export ETCD_INITIAL_CLUSTER=$(echo "$urls" | sed 's|https://\([^.]*\).*|\1=&|' | paste -sd ,)
            esac
          fi
          exec etcd
        # ETCD_BACKUP_URL, ETCD_BACKUP_RECIPIENT and the credentials of the store, if you create this Secret
        # (deploy/README.md).
        envFrom:
        {{- include "etcdpy.backupSecret" . | nindent 8 }}
        # ETCD_INITIAL_CLUSTER_STATE=existing in a cluster with more than {{ $count }} pods (deploy/README.md). The first
        # {{ $count }} then never bootstrap an empty cluster, even if they lose their data while the others are down.
        - configMapRef:
            name: {{ $name }}-existing
            optional: true
        env:
        - name: ETCD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        # Lets errors and doctor print the commands for this StatefulSet.
        - name: ETCDPY_STATEFUL_SET
          value: {{ .Release.Namespace }}/{{ $name }}
        - name: ETCD_DATA_DIR
          value: /var/lib/etcd/data
        - name: ETCD_INITIAL_CLUSTER
          value: "{{ join $separator $peers }}"
        - name: ETCD_JOIN
          value: "{{ join $separator $clientUrls }}"
        # Leads to any pod that is ready, also to a survivor beyond the first {{ $count }}.
        - name: ETCD_JOIN_OPTIONAL_URLS
          value: {{ include "etcdpy.clientUrl" . }}
        {{- if .Values.auth.existingSecret }}
        # Unlike a variable, a file may end with a line feed.
        - name: ETCD_ROOT_PASSWORD_FILE
          value: /etc/etcd-root/password
        {{- else }}
        # With authentication, a member needs the root password to replace itself. Create this Secret to provide it.
        - name: ETCD_JOIN_PASSWORD
          valueFrom:
            secretKeyRef:
              name: {{ $name }}-join
              key: password
              optional: true
        {{- end }}
        - name: ETCD_INITIAL_ADVERTISE_PEER_URLS
          value: https://$(ETCD_NAME).{{ $domain }}:2380
        - name: ETCD_ADVERTISE_CLIENT_URLS
          value: {{ $scheme }}://$(ETCD_NAME).{{ $domain }}:2379
        - name: ETCD_LISTEN_PEER_URLS
          value: https://0.0.0.0:2380
        - name: ETCD_LISTEN_CLIENT_URLS
          value: {{ $scheme }}://0.0.0.0:2379
        - name: ETCD_LISTEN_METRICS_URLS
          value: http://0.0.0.0:2381
        {{- if .Values.tls.client }}
        - name: ETCD_CERT_FILE
          value: /etc/etcd/tls.crt
        - name: ETCD_KEY_FILE
          value: /etc/etcd/tls.key
        - name: ETCD_TRUSTED_CA_FILE
          value: /etc/etcd/ca.crt
        - name: ETCD_CLIENT_CERT_AUTH
          value: "true"
        {{- end }}
        - name: ETCD_PEER_CERT_FILE
          value: /etc/etcd/tls.crt
        - name: ETCD_PEER_KEY_FILE
          value: /etc/etcd/tls.key
        - name: ETCD_PEER_TRUSTED_CA_FILE
          value: /etc/etcd/ca.crt
        - name: ETCD_PEER_CLIENT_CERT_AUTH
          value: "true"
        # Client certificates come from the same CA, so the peer port accepts only the members' common name. The
        # alternative is a reverse DNS lookup for each connection.
        - name: ETCD_PEER_CERT_ALLOWED_CN
          value: {{ include "etcdpy.literal" (include "etcdpy.memberCommonName" .) }}
        - name: ETCD_PEER_SKIP_CLIENT_SAN_VERIFICATION
          value: "true"
        # For `kubectl exec {{ $name }}-0 -- etcdctl ...`. The Service would lead to no pod while there is no quorum.
        - name: ETCDCTL_ENDPOINTS
          value: {{ $scheme }}://$(ETCD_NAME).{{ $domain }}:2379
        {{- if .Values.tls.client }}
        - name: ETCDCTL_CACERT
          value: /etc/etcd/ca.crt
        - name: ETCDCTL_CERT
          value: /etc/etcd/tls.crt
        - name: ETCDCTL_KEY
          value: /etc/etcd/tls.key
        {{- end }}
        {{- range $variable, $value := $settings }}
        {{- if not (kindIs "invalid" $value) }}
        - name: {{ $variable }}
          value: {{ include "etcdpy.literal" $value }}
        {{- end }}
        {{- end }}
        {{- if $listsOrigins }}
        - name: ETCD_CORS
          value: {{ concat (include "etcdpy.origins" . | fromJsonArray) $ownOrigins | join "," | quote }}
        {{- end }}
        {{- if not $isRelease }}
        # Without compaction, the history would fill the quota in the end. This keeps it for as long as it fits.
        - name: ETCD_COMPACT_ON_QUOTA
          value: "true"
        {{- end }}
        ports:
        - name: client
          containerPort: 2379
        - name: peer
          containerPort: 2380
        - name: metrics
          containerPort: 2381
        startupProbe:
          httpGet:
            path: /livez
            port: metrics
          periodSeconds: 1
          failureThreshold: 600
        livenessProbe:
          httpGet:
            path: /livez
            port: metrics
          timeoutSeconds: 15
          failureThreshold: 8
        # A restarted pod has a new address, which its peers may not resolve for 30 s because of DNS caching. A rollout
        # that stopped the next pod sooner would lose the quorum. With `rollout`, a pod that starts beside a quorum is
        # ready once all voters have connected to it. `minReadySeconds` is no alternative: Kubernetes 1.37 stops all old
        # pods at once that have been ready for a shorter time.
        readinessProbe:
          httpGet:
            path: /readyz?rollout
            port: metrics
          periodSeconds: 2
          timeoutSeconds: 15
        resources:
          {{- toYaml .Values.resources | nindent 10 }}
        volumeMounts:
        - name: data
          mountPath: /var/lib/etcd
        - name: certificates
          mountPath: /etc/etcd
          readOnly: true
        {{- if .Values.auth.existingSecret }}
        - name: root-password
          mountPath: /etc/etcd-root
          readOnly: true
        {{- end }}
        {{- if .Values.backup.existingClaim }}
        - name: backup
          mountPath: /backup
        {{- end }}
        {{- if $needsTmp }}
        - name: etcdpy-tmp
          mountPath: /tmp
        {{- end }}
        {{- range .Values.extraVolumeMounts }}
        - {{ toJson . }}
        {{- end }}
      volumes:
      - name: certificates
        secret:
          secretName: {{ .Values.tls.existingSecret | default (printf "%s-member" $name) | toYaml }}
          defaultMode: 0440
      {{- with .Values.auth.existingSecret }}
      - name: root-password
        secret:
          secretName: {{ quote . }}
          defaultMode: 0440
          items:
          - key: {{ quote $.Values.auth.existingSecretPasswordKey }}
            path: password
      {{- end }}
      {{- with .Values.backup.existingClaim }}
      - name: backup
        persistentVolumeClaim:
          claimName: {{ quote . }}
      {{- end }}
      {{- if $needsTmp }}
      - name: etcdpy-tmp
        emptyDir: {}
      {{- end }}
      {{- range .Values.extraVolumes }}
      - {{ toJson . }}
      {{- end }}
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      {{- include "etcdpy.claimSpec" . | nindent 6 }}
