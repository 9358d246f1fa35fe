{{- /* files/alerts.yml and files/dashboard.json are symbolic links into cluster/deploy/monitoring. */ -}}
{{- $labels := include "docent.labels" . | fromYaml -}}

{{- if .Values.serviceMonitor.enabled }}
{{- $monitor := .Values.serviceMonitor }}
{{- /* Prometheus calls pods by address. Every certificate from the cluster's own CA is valid for localhost. */}}
{{- $queryServerName := ternary "localhost" .Values.tls.serverName (empty .Values.tls.secretName) }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "docent.fullname" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- merge (dict) $labels $monitor.labels | toYaml | nindent 4 }}
spec:
  # The headless Services, which also list the pods that are not ready.
  selector:
    matchLabels: {{- include "docent.releaseLabels" . | nindent 6 }}
    matchExpressions:
      - {key: app.kubernetes.io/component, operator: In, values: [coordinator, node]}
  endpoints:
    {{- range $port, $serverName := dict "coordinator" "localhost" "query" $queryServerName }}
    - port: {{ $port }}
      path: /metrics
      scheme: https
      interval: {{ $monitor.interval }}
      authorization:
        credentials: {name: {{ quote $monitor.secretName }}, key: key}
      tlsConfig:
        serverName: {{ quote $serverName }}
        ca:
          secret: {name: {{ quote $monitor.secretName }}, key: ca.pem}
      relabelings:
        # A pod keeps its name and not its address, so its series continue after a restart.
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
        - {action: replace, replacement: docent, targetLabel: job}
        - {action: replace, replacement: "{{ $.Release.Namespace }}/{{ $.Release.Name }}", targetLabel: cluster}
    {{- end }}
{{- end }}

{{- if .Values.prometheusRule.enabled }}
{{- $rules := .Files.Get "files/alerts.yml" }}
{{- with .Values.prometheusRule.runbookUrl }}
  {{- $rules = replace "docs/runbooks.md#" (print . "#") $rules }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "docent.fullname" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- merge (dict) $labels .Values.prometheusRule.labels | toYaml | nindent 4 }}
spec: {{- $rules | fromYaml | toYaml | nindent 2 }}
{{- end }}

{{- if .Values.grafanaDashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "docent.fullname" . }}-dashboard
  namespace: {{ quote .Release.Namespace }}
  labels: {{- merge (dict) $labels .Values.grafanaDashboard.labels | toYaml | nindent 4 }}
data:
  docent.json: {{ .Files.Get "files/dashboard.json" | quote }}
{{- end }}
