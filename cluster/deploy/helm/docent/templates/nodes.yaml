{{- $member := dict "root" . "component" "node" -}}
{{- $values := .Values.node -}}
{{- $settings := include "docent.nodeSettings" . | fromYaml -}}
{{- $makesJoinToken := not .Values.secrets.joinToken -}}
{{- $looksUpZone := eq $values.zoneSource "machineLabel" -}}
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
      serviceAccountName: {{ include "docent.serviceAccountName" . | quote }}
      initContainers:
        {{- if $makesJoinToken }}
        # Helm cannot compute a join token. Only this container mounts the cluster secret, and the node never sees it.
        # The token is reusable and does not expire, because a container may restart on an empty volume at any time.
        - name: join-token
          {{- include "docent.container" . | nindent 10 }}
          command:
            - sh
            - -euc
            - |
              cd /etc/docent
              umask 077
              docent token create --secret-file cluster-secret/secret --reusable --no-expiry > join-token/token
          resources: {{- toYaml $values.resources | nindent 12 }}
          volumeMounts:
            - {name: cluster-secret, mountPath: /etc/docent/cluster-secret, readOnly: true}
            - {name: join-token, mountPath: /etc/docent/join-token}
        {{- end }}
        {{- if $looksUpZone }}
        - name: zone
          {{- include "docent.container" . | nindent 10 }}
          command: [sh, -euc, {{ .Files.Get "files/look-up-zone.sh" | quote }}]
          env:
            - name: MACHINE
              valueFrom:
                fieldRef: {fieldPath: spec.nodeName}
          resources: {{- toYaml $values.resources | nindent 12 }}
          volumeMounts:
            - {name: kubernetes-api, mountPath: /etc/docent/kubernetes-api, readOnly: true}
            - {name: zone, mountPath: /etc/docent/zone}
        {{- end }}
      containers:
        - name: node
          {{- include "docent.container" . | nindent 10 }}
          command: [docent, node{{ if $looksUpZone }}, --config, /etc/docent/zone/node.toml{{ end }}]
          env:
            {{- if eq $values.zoneSource "podLabel" }}
            - name: ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
            {{- else if eq $values.zoneSource "machineName" }}
            - name: ZONE
              valueFrom:
                fieldRef: {fieldPath: spec.nodeName}
            {{- end }}
            {{- include "docent.memberEnv" (merge (dict "chartSettings" $settings) $member) | nindent 12 }}
            {{- with $values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          envFrom:
            {{- with .Values.backup.credentialsSecret }}
            - secretRef: {name: {{ quote . }}}
            {{- end }}
            {{- with $values.extraEnvFrom }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: query, containerPort: 7501}
            - {name: internal, containerPort: 7601}
          {{- include "docent.probes" "internal" | nindent 10 }}
          lifecycle:
            # The Service still sends new connections for a moment after a pod is deleted.
            preStop:
              exec:
                command: [sleep, "5"]
          resources: {{- toYaml $values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/docent}
            - {name: tmp, mountPath: /tmp}
            - {name: data-key, mountPath: /etc/docent/data-key, readOnly: true}
            - {name: join-token, mountPath: /etc/docent/join-token, readOnly: true}
            {{- if $looksUpZone }}
            - {name: zone, mountPath: /etc/docent/zone, readOnly: true}
            {{- end }}
            {{- if .Values.tls.secretName }}
            - {name: tls, mountPath: /etc/docent/tls, readOnly: true}
            {{- end }}
            {{- if .Values.backup.claimName }}
            - {name: backups, mountPath: /var/backups/docent}
            {{- end }}
            {{- with $values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: {}
        - name: data-key
          secret: {secretName: {{ include "docent.dataKeyName" . | quote }}, defaultMode: 0440}
        {{- if $makesJoinToken }}
        - name: cluster-secret
          secret: {secretName: {{ include "docent.clusterSecretName" . | quote }}, defaultMode: 0440}
        - name: join-token
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        {{- else }}
        - name: join-token
          secret: {secretName: {{ quote .Values.secrets.joinToken }}, defaultMode: 0440}
        {{- end }}
        {{- if $looksUpZone }}
        - name: zone
          emptyDir: {}
        - name: kubernetes-api
          projected:
            defaultMode: 0440
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 600}
              - configMap: {name: kube-root-ca.crt}
        {{- end }}
        {{- with .Values.tls.secretName }}
        - name: tls
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
        {{- with .Values.backup.claimName }}
        - name: backups
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
        {{- with $values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
