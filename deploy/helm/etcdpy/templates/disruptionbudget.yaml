# Allows only one eviction at a time, so that draining nodes keeps the quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "etcdpy.metadata" (list . "") }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{ include "etcdpy.selector" . }}
