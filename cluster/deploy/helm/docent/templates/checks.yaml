{{- /*
Renders nothing. It refuses the values that values.schema.json cannot judge, or only with an unhelpful message.
`lookup` finds nothing under `helm template`, so the checks against the running release are skipped there.
*/ -}}

{{- $backup := .Values.backup -}}
{{- if and $backup.enabled (eq (empty $backup.url) (empty $backup.claimName)) -}}
  {{- fail "backup.enabled needs one place for the backups: set either backup.url or backup.claimName" -}}
{{- end -}}
{{- if and (not $backup.enabled) (or $backup.url $backup.claimName) -}}
  {{- fail "backup.url or backup.claimName is set, but no backup would be made; set backup.enabled to true" -}}
{{- end -}}

{{- if and .Values.serviceMonitor.enabled (not .Values.serviceMonitor.secretName) -}}
  {{- fail "serviceMonitor.enabled needs serviceMonitor.secretName, because metrics need TLS and an API key" -}}
{{- end -}}

{{- if and .Values.tls.secretName (not .Values.tls.serverName) -}}
  {{- fail "tls.secretName needs tls.serverName: a name of that certificate under which pods reach the Service" -}}
{{- end -}}

{{- $ingress := .Values.ingress | default dict -}}
{{- if and $ingress.enabled (not (and $ingress.host $ingress.tlsSecretName)) -}}
  {{- fail "ingress.enabled needs ingress.host, and its certificate in ingress.tlsSecretName" -}}
{{- end -}}
{{- $hasPrivateCa := or (not .Values.tls.secretName) .Values.tls.caKey -}}
{{- if and $ingress.enabled $hasPrivateCa (not $ingress.caSecretName) -}}
  {{- fail "ingress.enabled needs ingress.caSecretName, with which Traefik verifies the nodes" -}}
{{- end -}}

{{- $coordinatorsName := include "docent.componentName" (dict "root" . "component" "coordinator") -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $coordinatorsName -}}
  {{- $current := int .spec.replicas -}}
  {{- $wanted := int $.Values.coordinator.replicas -}}
  {{- $growsFromOneToThree := and (eq $current 1) (eq $wanted 3) -}}
  {{- /* An operator may have scaled the StatefulSet to 0 in order to stop the cluster. */ -}}
  {{- if not (or (eq $current $wanted) (eq $current 0) $growsFromOneToThree) -}}
    {{- fail (printf "coordinator.replicas can change only from 1 to 3; set it to %d again" $current) -}}
  {{- end -}}
{{- end -}}

{{- $nodesName := include "docent.componentName" (dict "root" . "component" "node") -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $nodesName -}}
  {{- if lt (add1 $.Values.node.replicas) (int64 .spec.replicas) -}}
    {{- $problem := printf "node.replicas falls from %d to %d" (int .spec.replicas) (int $.Values.node.replicas) -}}
    {{- fail (print $problem ", which could stop a majority of a shard; drain and remove one node at a time") -}}
  {{- end -}}
{{- end -}}
