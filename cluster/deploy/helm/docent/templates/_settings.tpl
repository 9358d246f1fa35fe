{{/* Turns the settings of a member into environment variables, such as DOCENT_NODE__RAFT__HEARTBEAT_INTERVAL_MS. */}}

{{/*
The `env` entries of a member. `chartSettings` are the settings that the chart derives, with tables as nested maps.
The user's settings may not repeat them, because the Services, probes and volumes depend on them.
*/}}
{{- define "docent.memberEnv" -}}
{{- $values := get .root.Values .component -}}
{{- $chartSettings := include "docent.flattenSettings" (dict "prefix" "" "settings" .chartSettings) | fromYaml -}}
{{- $userSettings := include "docent.flattenSettings" (dict "prefix" "" "settings" $values.settings) | fromYaml -}}
{{- range $key := keys $userSettings -}}
  {{- if hasKey $chartSettings $key -}}
    {{- fail (printf "%s.settings.%s is set by the chart; remove it, and see values.yaml" $.component $key) -}}
  {{- end -}}
{{- end -}}
- name: POD_NAME
  valueFrom:
    fieldRef: {fieldPath: metadata.name}
- name: MACHINE_NAME
  valueFrom:
    fieldRef: {fieldPath: spec.nodeName}
{{- range $key, $value := merge $chartSettings $userSettings }}
- name: DOCENT_{{ upper $.component }}__{{ $key | replace "." "__" | upper }}
  value: {{ quote $value }}
{{- end }}
{{- end }}

{{/* Nested settings as a YAML map from dotted keys to text. A list is joined with commas, and null is left out. */}}
{{- define "docent.flattenSettings" -}}
{{- range $name, $value := .settings -}}
{{- $key := print $.prefix $name -}}
{{- if kindIs "map" $value }}
{{ include "docent.flattenSettings" (dict "prefix" (print $key ".") "settings" $value) }}
{{- else if hasPrefix "[{" (toJson $value) }}
{{ quote $key }}: {{ include "docent.inlineTables" $value | quote }}
{{- else if kindIs "slice" $value }}
{{ quote $key }}: {{ join "," $value | quote }}
{{- else if kindIs "string" $value }}
{{ quote $key }}: {{ quote $value }}
{{- else if not (kindIs "invalid" $value) }}
{{- /* Helm reads numbers as floats, and anything but toJson would print 268435456 as 2.68435456e+08. */}}
{{ quote $key }}: {{ toJson $value | quote }}
{{- end }}
{{- end }}
{{- end }}

{{/* A list of maps, such as gateway.oidc.grants, as TOML on one line. */}}
{{- define "docent.inlineTables" -}}
{{- $tables := list -}}
{{- range $table := . -}}
  {{- $pairs := list -}}
  {{- range $name, $value := $table -}}
    {{- $pairs = append $pairs (printf "%s = %s" $name (toJson $value)) -}}
  {{- end -}}
  {{- $tables = append $tables (printf "{%s}" (join ", " $pairs)) -}}
{{- end -}}
[{{ join ", " $tables }}]
{{- end }}

{{- define "docent.coordinatorSettings" -}}
{{- $replication := .Values.coordinator.settings.replication | default 3 -}}
pod_name: $(POD_NAME)
machine: $(MACHINE_NAME)
listen: 0.0.0.0:7401
coordinators: {{ include "docent.coordinatorAddresses" . }}
data_dir: /var/lib/docent/coordinator
secret_file: /etc/docent/cluster-secret/secret
{{- /* Not the number of nodes, or adding one would restart the coordinators. Shards move to later nodes. */}}
expect_nodes: {{ min .Values.node.replicas $replication }}
{{- if .Values.backup.enabled }}
backup_interval_s: {{ int64 .Values.backup.intervalSeconds }}
backup_retention_s: {{ int64 .Values.backup.retentionSeconds }}
{{- end }}
{{- end }}

{{- define "docent.nodeSettings" -}}
{{- $domain := include "docent.componentDomain" (dict "root" . "component" "node") -}}
{{- $service := include "docent.fullname" . -}}
name: $(POD_NAME)
machine: $(MACHINE_NAME)
internal_listen: 0.0.0.0:7601
query_listen: 0.0.0.0:7501
advertise_internal: $(POD_NAME).{{ $domain }}:7601
advertise_query: $(POD_NAME).{{ $domain }}:7501
coordinators: {{ include "docent.coordinatorAddresses" . }}
data_dir: /var/lib/docent/node
data_key_file: /etc/docent/data-key/data-key
token_file: /etc/docent/join-token/token
{{- if ne .Values.node.zoneSource "machineLabel" }}
zone: $(ZONE)
{{- else }}
{{- /* An empty variable counts as unset, so the file that the init container writes applies. */}}
zone: ""
{{- end }}
{{- if .Values.backup.enabled }}
backup_dir: {{ .Values.backup.url | default "/var/backups/docent" | quote }}
{{- end }}
gateway:
  allowed_hosts:
    - {{ quote $service }}
    - {{ $service }}.{{ .Release.Namespace }}
    - {{ $service }}.{{ .Release.Namespace }}.svc
    - {{ include "docent.serviceHost" . }}
    - {{ $domain }}
    {{- range .Values.tls.extraHosts }}
    - {{ quote . }}
    {{- end }}
  {{- if .Values.tls.secretName }}
  tls_certificate_file: /etc/docent/tls/tls.crt
  tls_key_file: /etc/docent/tls/tls.key
  {{- end }}
{{- end }}
