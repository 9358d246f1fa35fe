{{- $member := dict "root" . "component" "coordinator" -}}
{{- $values := .Values.coordinator -}}
{{- $settings := include "docent.coordinatorSettings" . | fromYaml -}}
{{- $nodeDomain := include "docent.componentDomain" (dict "root" . "component" "node") -}}
{{- $servicePort := .Values.service.port -}}
{{- $tls := .Values.tls -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "docent.componentName" $member }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "docent.componentLabels" $member | nindent 4 }}
spec:
  {{- include "docent.statefulSetSpec" $member | nindent 2 }}
  template:
    metadata: {{- include "docent.podMetadata" $member | nindent 6 }}
    spec:
      {{- include "docent.podSpec" $member | nindent 6 }}
      containers:
        - name: coordinator
          {{- include "docent.container" . | nindent 10 }}
          command: [docent, coordinator]
          env:
            {{- include "docent.memberEnv" (merge (dict "chartSettings" $settings) $member) | nindent 12 }}
            {{- if $tls.secretName }}
            # For docent-admin.
            - name: DOCENT_NODES
              value: https://{{ $tls.serverName }}:{{ $servicePort }}
            - name: DOCENT_CA_FILE
              value: {{ if $tls.caKey }}/etc/docent/tls/ca.crt{{ else }}/etc/ssl/certs/ca-certificates.crt{{ end }}
            {{- else }}
            # For docent-admin. The second address also reaches nodes that are not ready.
            - name: DOCENT_NODES
              value: https://{{ include "docent.serviceHost" . }}:{{ $servicePort }},https://{{ $nodeDomain }}:7501
            {{- end }}
            {{- with $values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with $values.extraEnvFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - {name: coordinator, containerPort: 7401}
          {{- include "docent.probes" "coordinator" | nindent 10 }}
          resources: {{- toYaml $values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/docent}
            - {name: tmp, mountPath: /tmp}
            - {name: cluster-secret, mountPath: /etc/docent/cluster-secret, readOnly: true}
            {{- if and $tls.secretName $tls.caKey }}
            - {name: tls, mountPath: /etc/docent/tls, readOnly: true}
            {{- end }}
            {{- with $values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: {}
        - name: cluster-secret
          secret: {secretName: {{ include "docent.clusterSecretName" . | quote }}, defaultMode: 0440}
        {{- if and $tls.secretName $tls.caKey }}
        - name: tls
          secret:
            secretName: {{ quote $tls.secretName }}
            defaultMode: 0440
            items: [{key: {{ quote $tls.caKey }}, path: ca.crt}]
        {{- end }}
        {{- with $values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
