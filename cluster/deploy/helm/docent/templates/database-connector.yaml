{{- $values := .Values.databaseConnector | default dict -}}
{{- if $values.enabled }}
{{- $member := dict "root" . "component" "connector" }}
{{- $secretName := required "databaseConnector.secretName must name a Secret; see values.yaml" $values.secretName }}
{{- $host := .Values.tls.serverName | default (include "docent.serviceHost" .) }}
{{- $queries := dict "items" $values.itemsQuery "events" $values.eventsQuery "users" $values.usersQuery }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "docent.componentName" $member }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "docent.componentLabels" $member | nindent 4 }}
spec:
  replicas: 1
  # Two connectors could store the states of a line out of order.
  strategy:
    type: Recreate
  selector:
    matchLabels: {{- include "docent.selectorLabels" $member | nindent 6 }}
  template:
    metadata:
      labels: {{- include "docent.selectorLabels" $member | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: connector
          {{- include "docent.container" . | nindent 10 }}
          command: [docent, connect, database]
          args:
            - --node=https://{{ $host }}:{{ .Values.service.port }}
            - --ca-file=/etc/docent/connector/ca.pem
            {{- range $kind, $query := $queries }}
            {{- if $query }}
            {{- /* Kubernetes would expand $(NAME), and turn $$ into $. */}}
            - {{ printf "--%s-query=%s" $kind $query | replace "$" "$$" | quote }}
            {{- end }}
            {{- end }}
            {{- range $values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: DOCENT_DATABASE_URL
              valueFrom:
                secretKeyRef: {name: {{ quote $secretName }}, key: url}
            - name: DOCENT_KEY
              valueFrom:
                secretKeyRef: {name: {{ quote $secretName }}, key: key}
          resources: {{- toYaml $values.resources | nindent 12 }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: secret, mountPath: /etc/docent/connector, readOnly: true}
      volumes:
        - name: tmp
          emptyDir: {}
        - name: secret
          secret: {secretName: {{ quote $secretName }}, defaultMode: 0440}
{{- end }}
