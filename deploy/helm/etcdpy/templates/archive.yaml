{{- /* A member takes a missing archive for an unmounted disk. So a folder in the claim is created once, for a new URL. */}}
{{- $url := .Values.backup.url }}
{{- $isNew := regexMatch "^file:///backup/[^/]" $url }}
{{- range lookup "apps/v1" "StatefulSet" .Release.Namespace (include "etcdpy.name" .) | dig "spec" "template" "spec" "containers" list }}
  {{- $isNew = and $isNew (not (has (dict "name" "ETCD_BACKUP_URL" "value" (replace "$" "$$" $url)) (.env | default list))) }}
{{- end }}
{{- if $isNew }}
apiVersion: batch/v1
kind: Job
{{ include "etcdpy.metadata" (list . "-archive") }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  template:
    spec:
      {{- include "etcdpy.podSettings" . | nindent 6 }}
      restartPolicy: Never
      containers:
      - name: mkdir
        {{- include "etcdpy.containerSettings" . | nindent 8 }}
        command: [mkdir, -p, -m, "700", {{ include "etcdpy.literal" (urlParse $url).path }}]
        resources:
          {{- toYaml .Values.resources | nindent 10 }}
        volumeMounts:
        - name: backup
          mountPath: /backup
      volumes:
      - name: backup
        persistentVolumeClaim:
          claimName: {{ quote .Values.backup.existingClaim }}
{{- end }}
