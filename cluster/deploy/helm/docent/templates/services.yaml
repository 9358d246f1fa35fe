{{- $nodes := dict "root" . "component" "node" -}}
{{- $coordinators := dict "root" . "component" "coordinator" -}}
# For clients. It reaches only the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "docent.fullname" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "docent.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "docent.selectorLabels" $nodes | nindent 4 }}
  ports:
    - {name: query, port: {{ .Values.service.port }}, targetPort: query, appProtocol: tls}
---
# The two headless Services give each pod a host name. Members must reach each other in order to become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "docent.componentName" $nodes }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "docent.componentLabels" $nodes | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "docent.selectorLabels" $nodes | nindent 4 }}
  ports:
    - {name: query, port: 7501, appProtocol: tls}
    - {name: internal, port: 7601, appProtocol: tcp}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "docent.componentName" $coordinators }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "docent.componentLabels" $coordinators | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "docent.selectorLabels" $coordinators | nindent 4 }}
  ports:
    - {name: coordinator, port: 7401, appProtocol: tcp}
