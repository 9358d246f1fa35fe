{{/*
Names, labels and the parts that coordinators and nodes share. A template that differs by kind of member takes
(dict "root" $ "component" "node"), where the component is also the key of that kind's values.
*/}}

{{/* The prefix of all names. A StatefulSet's name may have 52 characters, of which "-coordinator" takes 12. */}}
{{- define "docent.fullname" -}}
{{- $name := ternary .Release.Name (printf "%s-docent" .Release.Name) (contains "docent" .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | replace "." "-" | trunc 40 | trimSuffix "-" -}}
{{- end }}

{{/* The name of a kind's StatefulSet, and of its headless Service. */}}
{{- define "docent.componentName" -}}
{{ include "docent.fullname" .root }}-{{ .component }}
{{- end }}

{{/* The domain under which each pod of a kind has its name. */}}
{{- define "docent.componentDomain" -}}
{{ include "docent.componentName" . }}.{{ .root.Release.Namespace }}.svc.{{ .root.Values.clusterDomain }}
{{- end }}

{{/* The host name of the Service for clients. */}}
{{- define "docent.serviceHost" -}}
{{ include "docent.fullname" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "docent.releaseLabels" -}}
app.kubernetes.io/name: docent
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "docent.labels" -}}
{{ include "docent.releaseLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* The labels that select the pods of a kind. They hold no version, because selectors cannot change. */}}
{{- define "docent.selectorLabels" -}}
{{ include "docent.releaseLabels" .root }}
app.kubernetes.io/component: {{ .component }}
{{- end }}

{{- define "docent.componentLabels" -}}
{{ include "docent.labels" .root }}
app.kubernetes.io/component: {{ .component }}
{{- end }}

{{- define "docent.clusterSecretName" -}}
{{ .Values.secrets.clusterSecret | default (printf "%s-cluster-secret" (include "docent.fullname" .)) }}
{{- end }}

{{- define "docent.dataKeyName" -}}
{{ .Values.secrets.dataKey | default (printf "%s-data-key" (include "docent.fullname" .)) }}
{{- end }}

{{- define "docent.serviceAccountName" -}}
{{ .Values.serviceAccount.name | default (printf "%s-node" (include "docent.fullname" .)) }}
{{- end }}

{{/* The addresses of all coordinators in the order of their ids, as a JSON list. */}}
{{- define "docent.coordinatorAddresses" -}}
{{- $member := dict "root" . "component" "coordinator" -}}
{{- $name := include "docent.componentName" $member -}}
{{- $domain := include "docent.componentDomain" $member -}}
{{- $addresses := list -}}
{{- range $ordinal := until (int .Values.coordinator.replicas) -}}
  {{- $addresses = append $addresses (printf "%s-%d.%s:7401" $name $ordinal $domain) -}}
{{- end -}}
{{- toJson $addresses -}}
{{- end }}

{{/* The fields that every container has. */}}
{{- define "docent.container" -}}
{{- $image := .Values.image -}}
{{- if $image.digest -}}
image: {{ printf "%s@%s" $image.repository $image.digest | quote }}
{{- else -}}
image: {{ printf "%s:%s" $image.repository ($image.tag | default .Chart.AppVersion | toString) | quote }}
{{- end }}
imagePullPolicy: {{ $image.pullPolicy }}
securityContext: {{- toYaml .Values.containerSecurityContext | nindent 2 }}
# A member that cannot start says why in its last lines, which `kubectl describe pod` then shows.
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/*
The probes of a member, on the port with the given name. /healthz answers from the start, also while a node replays
its journal or waits for others, so no probe ends a long recovery.
*/}}
{{- define "docent.probes" -}}
startupProbe:
  httpGet: {path: /healthz, port: {{ . }}}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 300
readinessProbe:
  httpGet: {path: /readyz, port: {{ . }}}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 3
livenessProbe:
  httpGet: {path: /healthz, port: {{ . }}}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
{{- end }}

{{/* The fields of a StatefulSet's spec, apart from the pod template. */}}
{{- define "docent.statefulSetSpec" -}}
{{- $values := get .root.Values .component -}}
replicas: {{ int $values.replicas }}
serviceName: {{ include "docent.componentName" . }}
# No member becomes ready without the others, so they must not start one by one. Updates still go one by one.
podManagementPolicy: Parallel
updateStrategy:
  type: RollingUpdate
# Gives the other members time to resolve a restarted pod's new address before the next pod stops.
minReadySeconds: 10
selector:
  matchLabels: {{- include "docent.selectorLabels" . | nindent 4 }}
volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      {{- with $values.storage.className }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources:
        requests:
          storage: {{ quote $values.storage.size }}
{{- end }}

{{- define "docent.podMetadata" -}}
{{- $values := get .root.Values .component -}}
labels: {{- merge (include "docent.selectorLabels" . | fromYaml) $values.podLabels | toYaml | nindent 2 }}
annotations:
  {{- merge (dict "kubectl.kubernetes.io/default-container" .component) $values.podAnnotations | toYaml | nindent 2 }}
{{- end }}

{{/*
The user's affinity, and a preference for machines without a pod of the same kind. The preferred spread constraints are
not enough, because the scheduler ignores all of them on a machine that lacks the label of one, such as a zone.
*/}}
{{- define "docent.affinity" -}}
{{- $affinity := (get .root.Values .component).affinity | default dict | deepCopy -}}
{{- if eq .root.Values.spread.machines "preferred" -}}
  {{- $selector := dict "matchLabels" (include "docent.selectorLabels" . | fromYaml) -}}
  {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector -}}
  {{- $field := "preferredDuringSchedulingIgnoredDuringExecution" -}}
  {{- $antiAffinity := $affinity.podAntiAffinity | default dict -}}
  {{- $preferences := append (get $antiAffinity $field | default list) (dict "weight" 100 "podAffinityTerm" $term) -}}
  {{- $_ := set $affinity "podAntiAffinity" (set $antiAffinity $field $preferences) -}}
{{- end -}}
{{- toYaml $affinity -}}
{{- end }}

{{/* The fields of a pod's spec, apart from its containers and volumes. */}}
{{- define "docent.podSpec" -}}
{{- $values := get .root.Values .component -}}
automountServiceAccountToken: false
# The variables for a Service named docent would begin with DOCENT_, like the settings.
enableServiceLinks: false
terminationGracePeriodSeconds: 60
securityContext: {{- toYaml .root.Values.podSecurityContext | nindent 2 }}
{{- with .root.Values.image.pullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- range $field := list "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $values $field }}
{{ $field }}: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
affinity: {{- include "docent.affinity" . | nindent 2 }}
{{- $topologyKeys := dict "zones" "topology.kubernetes.io/zone" "machines" "kubernetes.io/hostname" }}
topologySpreadConstraints:
  {{- range $level, $strictness := .root.Values.spread }}
  {{- if ne $strictness "none" }}
  - topologyKey: {{ get $topologyKeys $level }}
    maxSkew: 1
    whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" (eq $strictness "required") }}
    # Otherwise machines that no pod may use, such as those of the control plane, would count as empty ones.
    nodeTaintsPolicy: Honor
    labelSelector:
      matchLabels: {{- include "docent.selectorLabels" $ | nindent 8 }}
  {{- end }}
  {{- end }}
{{- end }}
