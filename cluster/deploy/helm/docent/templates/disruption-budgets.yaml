{{- if .Values.disruptionBudget.enabled }}
{{- range $component := list "coordinator" "node" }}
{{- $member := dict "root" $ "component" $component }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "docent.componentName" $member }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "docent.componentLabels" $member | nindent 4 }}
spec:
  # However many nodes there are, any two of them may hold two of a shard's three replicas.
  maxUnavailable: 1
  # A pod that is not ready may still vote for its shards, so it is evicted only while all the others are ready.
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels: {{- include "docent.selectorLabels" $member | nindent 6 }}
{{- end }}
{{- end }}
