{{- /*
Generates the cluster secret and the data key once. New ones would lock the cluster out of its own data, so:
- an existing Secret is read back and rendered unchanged;
- it is immutable, so the API server refuses the new value of a tool that renders without reading back;
- it outlives `helm uninstall`, as the volumes do;
- none is generated for volumes that already exist.
*/ -}}
{{- $secrets := list
  (dict "value" "clusterSecret" "name" (include "docent.clusterSecretName" .) "key" "secret" "component" "coordinator")
  (dict "value" "dataKey" "name" (include "docent.dataKeyName" .) "key" "data-key" "component" "node")
-}}
{{- range $secret := $secrets }}
{{- if not (get $.Values.secrets $secret.value) }}
{{- $existing := lookup "v1" "Secret" $.Release.Namespace $secret.name }}
{{- $claim := printf "data-%s-0" (include "docent.componentName" (dict "root" $ "component" $secret.component)) }}
{{- if and (not $existing) (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim) }}
  {{- $problem := printf "the Secret %s is missing, but the volume %s was written with it" $secret.name $claim }}
  {{- fail (printf "%s; put your copy into a Secret and name that in secrets.%s" $problem $secret.value) }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret.name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "docent.labels" $ | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
type: Opaque
immutable: true
data:
  {{- if $existing }}
  {{ $secret.key }}: {{ get $existing.data $secret.key | quote }}
  {{- else }}
  {{- /* 32 bytes from the operating system's generator, as 64 hexadecimal digits. */}}
  {{ $secret.key }}: {{ randBytes 32 | b64dec | printf "%x" | b64enc | quote }}
  {{- end }}
{{- end }}
{{- end }}
